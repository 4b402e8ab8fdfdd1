//! Classifies the last entries in the log of a stopped server.
//!
//! A server records its commit index in the log a little after it has acknowledged a write. After a
//! kill, the entries after the recorded index can therefore hold acknowledged writes. If the server
//! is the only voter, nobody can replace those entries, and its next start commits them. Otherwise
//! its files cannot tell which of them a majority has.

use std::path::Path;

use cluster::ids::ServerId;
use raft::{Body, Index, NodeId};
use state::command::{Action, Command, Payload};
use storage::keystore_file;
use storage::log_file::{LogError, open_read_only};
use storage::replay::for_each_entry;

/// Describes which of the last entries of a log are committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogTail {
    /// The index up to which entries are certain to stay in the cluster's history.
    pub committed: Index,
    /// The index of the last entry in the log.
    pub last: Index,
    /// Whether an entry after `committed` may change items or settings.
    pub has_uncommitted_writes: bool,
}

impl LogTail {
    /// Examines the files of the stopped server with the id `own`.
    ///
    /// # Errors
    /// The log is missing or damaged.
    pub fn of(keystore: &Path, log: &Path, own: Option<ServerId>) -> Result<LogTail, LogError> {
        let (reader, recorded) = open_read_only(log)?;
        let (first, last) = reader.range();

        // Everything in a checkpoint is committed. Ignore one that does not connect to the log.
        let checkpoint = keystore_file::read_meta(keystore).filter(|meta| meta.index + 1 >= first);
        let from = checkpoint.as_ref().map_or(first, |meta| meta.index + 1);
        let committed = recorded.max(from.saturating_sub(1)).min(last);
        let complete = LogTail { committed: last, last, has_uncommitted_writes: false };
        if committed == last {
            return Ok(complete);
        }

        // Scan the entries after the checkpoint for the latest membership and for writes that are
        // not known to be committed.
        let mut membership = checkpoint.map(|meta| meta.membership);
        let mut has_uncommitted_writes = false;
        for_each_entry(&reader, from, last, |entry| {
            match &entry.body {
                Body::Membership(newer) => membership = Some(newer.clone()),
                Body::Command(payload) if entry.index > committed => {
                    has_uncommitted_writes |= may_be_write(payload);
                }
                Body::Command(_) | Body::Noop => {}
            }
            Ok::<_, LogError>(())
        })?;

        // The only voter will commit these writes when it next starts.
        let is_only_voter =
            membership.zip(own).is_some_and(|(all, own)| all.voters().eq([NodeId(own.0)]));
        if is_only_voter && has_uncommitted_writes {
            return Ok(complete);
        }
        Ok(LogTail { committed, last, has_uncommitted_writes })
    }
}

/// Returns whether a client may have received a reply for this entry. An entry that cannot be
/// decoded is assumed to be such a write.
fn may_be_write(payload: &Payload) -> bool {
    Command::decode(&payload.0).ok().is_none_or(|command| {
        command.may_change_items() || matches!(command.action, Action::Configure { .. })
    })
}
