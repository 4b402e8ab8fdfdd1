//! Parses the options of `SHUTDOWN`.

use base::os::shutdown::{self, FinalSave};
use model::commands::{MEMORY_ONLY, SYNTAX_ERROR};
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
        _ => Err(SYNTAX_ERROR),
    })
}
