//! Parses the options of `SHUTDOWN`.

use base::os::shutdown::{self, FinalSave};
use model::commands::{MEMORY_ONLY, SYNTAX_ERROR, unsupported_option};
use model::transaction::Reply;

/// Parses `[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`. The data is already durable, so a shutdown
/// neither waits for replicas nor is blocked by a failed save. `NOW` and `FORCE` therefore have no
/// effect, and `ABORT` never finds a shutdown to cancel.
pub(super) fn parse(options: &[&[u8]]) -> Result<FinalSave, Reply> {
    if !options.is_empty() && options.iter().all(|it| it.eq_ignore_ascii_case(b"abort")) {
        return Err(Reply::static_error("ERR No shutdown in progress."));
    }
    options.iter().try_fold(FinalSave::Usual, |save, option| match &option.to_ascii_lowercase()[..]
    {
        b"save" if !shutdown::can_save() => Err(MEMORY_ONLY),
        b"save" if save != FinalSave::Never => Ok(FinalSave::Always),
        b"nosave" if save != FinalSave::Always => Ok(FinalSave::Never),
        b"now" | b"force" => Ok(save),
        b"safe" | b"failover" => Err(unsupported_option(
            "SHUTDOWN SAFE or FAILOVER",
            "leave it out, because a leader that stops always hands over to another server",
        )),
        _ => Err(SYNTAX_ERROR),
    })
}
