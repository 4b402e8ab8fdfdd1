//! Applies a log during a restore, and verifies that the result is the requested state.
//!
//! A restore succeeds only if it can prove that no requested entry is missing. With `--until TIME`,
//! it must have seen an entry from after that time, or know that nothing was written between its
//! last entry and that time. Without `--until`, it must have reached the last entry that it knows
//! of. Otherwise it fails, unless `--allow-older` is given.

use std::path::Path;

use cluster::control::MemberInfo;
use cluster::ids::ClusterId;
use host::output::{CommandResult, Failure, complain, say, time};
use storage::identity::ServerDir;
use storage::keystore_file::KeystoreFileError;
use storage::log_file::LogArchive;
use storage::replay::ReplayedState;
use tools::backup::repository::{self, StoredLog};
use tools::backup::restore::{self, ReplayTarget};

use crate::command_line::RestoreArgs;
use crate::commands::server_files::ServerFiles;

/// Advice for a restore that used only the backup location and no server's log.
pub(super) const SERVER_LOG_ADVICE: &str =
    "add --log with the directory of a server, such as store-data/srv-1, which may be running";

/// The outcome of replaying a log.
pub(super) struct Outcome {
    /// Whether the replay reached `--until`, in which case missing entries do not matter.
    pub(super) reached_target: bool,
    /// The reasons why a later state may have existed, such as gaps or damage in the log.
    pub(super) gaps: Vec<String>,
}

impl Outcome {
    /// Returns the outcome of a replay that produced `state` from a log whose last entry is `last`.
    fn of(state: &ReplayedState, last: u64, until: Option<ReplayTarget>) -> Outcome {
        let reached_target = match until {
            None => false,
            Some(ReplayTarget::Index(index)) => state.meta.index == index,
            Some(ReplayTarget::ClockMs(clock_ms)) => {
                // If the replay stopped before the end of the log, it met an entry from after the
                // requested time.
                state.meta.index < last || state.keystore.stamp().unix_ms() >= clock_ms
            }
        };
        Outcome { reached_target, gaps: Vec::new() }
    }

    /// Fails if `state` may be older than the requested one, unless `--allow-older` is given.
    pub(super) fn ensure_complete(
        mut self,
        state: &ReplayedState,
        args: &RestoreArgs,
    ) -> CommandResult {
        let index = state.meta.index;
        if self.reached_target || (self.gaps.is_empty() && args.until.is_none()) {
            return Ok(());
        }
        let wanted = match args.until {
            None => "the newest state".to_owned(),
            Some(ReplayTarget::Index(index)) => format!("entry {index}"),
            Some(ReplayTarget::ClockMs(clock_ms)) => time::format_unix_ms(clock_ms),
        };

        // Nothing is known to be missing, but the log ends before `--until`.
        if self.gaps.is_empty() {
            self.gaps.push(match args.until {
                Some(ReplayTarget::Index(asked)) => format!(
                    "there is no log after entry {index} (write @{asked} if this was meant \
                         as a time)"
                ),
                _ => format!("there is no log after entry {index}, so later writes are unknown"),
            });
        }
        let reasons = self.gaps.join("; ");
        let state_time = time::format_unix_ms(state.keystore.stamp().unix_ms());
        if args.allow_older {
            complain!("store: this is older than {wanted}, as --allow-older permits: {reasons}");
            return Ok(());
        }
        let advice = match args.log {
            None => format!("For the missing entries, {SERVER_LOG_ADVICE}"),
            Some(_) => "The log of another server may contain later entries".to_owned(),
        };
        Err(Failure::refused(format!(
            "cannot restore {wanted}: {reasons}. Nothing was restored. {advice}. With --allow-older you \
             get the state as of entry {index} ({state_time}), which has {} items",
            state.keystore.len()
        )))
    }
}

/// Returns `until`, or `None` if it is an index beyond both `state` and the log's `last` entry.
fn reachable_target(
    until: Option<ReplayTarget>,
    state: &ReplayedState,
    last: u64,
) -> Option<ReplayTarget> {
    match until {
        Some(ReplayTarget::Index(index)) if index > last.max(state.meta.index) => None,
        until => until,
    }
}

/// Applies the log that is stored with the scheduled backups.
pub(super) fn apply_repository_log(
    state: &mut ReplayedState,
    log: &StoredLog<'_>,
    until: Option<ReplayTarget>,
) -> CommandResult<Outcome> {
    let begin = state.meta.index;
    let outcome =
        match restore::replay_stored_log(state, log, reachable_target(until, state, log.last())) {
            Ok(_) => {
                let gap = log.first_after_gap().map(|first| {
                    format!(
                        "the log beside the backups lacks entries {} to {}",
                        log.last() + 1,
                        first - 1
                    )
                });
                Outcome { gaps: gap.into_iter().collect(), ..Outcome::of(state, log.last(), until) }
            }
            Err(error) => match error.downcast_ref::<KeystoreFileError>() {
                // Keep the entries that were applied before the damage, and record the damage as a
                // gap.
                Some(error) if repository::is_damage(error) => {
                    state.keystore.settle();
                    Outcome { gaps: vec![error.to_string()], ..Outcome::of(state, 0, until) }
                }
                Some(error) => return Err(unreadable_file_failure(error)),
                None => return Err(error.into()),
            },
        };
    if state.meta.index > begin {
        say!("{} entries from the log beside it were applied on top.", state.meta.index - begin);
    }
    Ok(outcome)
}

/// Returns the failure for a required file that could not be read but may be intact. No option
/// skips such a file.
pub(super) fn unreadable_file_failure(error: &KeystoreFileError) -> Failure {
    Failure::refused(format!(
        "{error}. That does not mean that it is damaged, so nothing was restored: try again when it \
         can be read"
    ))
}

/// Applies the log of the server in `dir` to a backup of `cluster`.
pub(super) fn apply_server_log(
    state: &mut ReplayedState,
    cluster: Option<ClusterId>,
    dir: &Path,
    args: &RestoreArgs,
) -> CommandResult<Outcome> {
    let files = ServerFiles::find(dir, "restore --log")?;
    let end = files.last_index_to_read(args.uncommitted);
    let archive = LogArchive::open_up_to(&files.log, end).map_err(anyhow::Error::from)?;
    let (first, last) = archive.range();
    // Skip the check if the log begins after the backup's last entry. A cluster that was restored
    // from this backup has such a log: its id differs, but its entries do continue the backup.
    if !args.allow_other_log && first <= state.meta.index {
        reject_foreign_log(state, cluster, &files)?;
    }
    let until = reachable_target(args.until, state, last);
    let replayed = restore::replay_archive(state, &archive, &files.log, until)?;
    say!("{replayed} entries from {} were applied on top.", files.log.display());
    // The `archive` subdirectory holds old segments. Damage there precedes the entries that were
    // applied, so it does not matter. Damage elsewhere may hide later entries.
    let damage = archive
        .damage()
        .iter()
        .filter(|damage| !damage.file.starts_with(files.log.join("archive")));
    let lacks =
        damage.map(|damage| format!("{} is damaged: {}", damage.file.display(), damage.what));
    Ok(Outcome { gaps: lacks.collect(), ..Outcome::of(state, last, args.until) })
}

/// Rejects a log that belongs to a different cluster than the backup. This compares ids, because
/// terms cannot tell clusters apart: two unrelated clusters both count their terms from 1.
fn reject_foreign_log(
    state: &ReplayedState,
    cluster: Option<ClusterId>,
    files: &ServerFiles,
) -> CommandResult {
    let Ok(Some(identity)) = ServerDir::read_identity(&files.node.dir) else { return Ok(()) };
    let (Some(of_backup), Some(of_log)) = (cluster, identity.cluster) else { return Ok(()) };
    // After `store recover`, a former member continues its log under a new cluster id.
    let was_member = state.meta.membership.members.values().any(|member| {
        serde_json::from_slice::<MemberInfo>(&member.info)
            .is_ok_and(|info| info.folder == identity.folder)
    });
    if of_backup == of_log || was_member {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "{} is the log of another cluster: it belongs to {of_log}, but the backup belongs \
             to {of_backup}. Give a server of that cluster, or --allow-other-log if this one \
             was recovered from it",
        files.log.display()
    )))
}
