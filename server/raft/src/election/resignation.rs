//! Discards commands that did not reach a majority before an outage.
//!
//! A leader that has lost its followers keeps appending commands until it notices the loss. The
//! clients of those commands time out and resubmit them as new commands. In plain Raft, both copies
//! would be committed when the followers return.
//!
//! To prevent this, a leader that steps down for lack of a majority appends a *resignation*, an
//! entry that records the index of its last committed entry. A new leader whose log ends with the
//! resignation drops everything after that index:
//!
//! ```text
//! log index                7           8         9         10
//! at the end of term 3     committed   command   command   resignation (keeps 7)
//! at the start of term 4   committed   no-op
//! ```
//!
//! **No committed entry is dropped.** The resigning leader committed none of the dropped entries,
//! and commits nothing afterwards. A later leader can commit them only together with an entry of
//! its own term. By leader completeness, the new leader would have that entry, so its log would not
//! end with the resignation.
//!
//! Entries of earlier terms are kept, because earlier leaders may have committed them. Membership
//! entries are also kept, because they take effect before they are committed. No replica retracts a
//! vote or an acknowledgement: as always, entries are only replaced by those of a later leader.
//!
//! A follower that has the commands but not the resignation may still win the election. The outcome
//! of the commands is therefore unknown until an entry of a later term is committed.

use crate::interface::types::{Body, Payload};
use crate::node::{Node, Role};

impl<P: Payload> Node<P> {
    /// Steps down for lack of a majority, first appending a resignation if there are entries to
    /// discard.
    pub(crate) fn resign(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        // Keep the committed entries, those of earlier terms, and all memberships.
        let keeps = self.commit.max(leader.first_own_index).max(self.memberships.index());
        let newest = self.log.newest_command().filter(|_| keeps < self.log.last().index);
        if let Some(resignation) = newest.and_then(|command| command.resignation(keeps)) {
            self.append_own(Body::Command(resignation));
            // Replicate the resignation, because a follower that is still reachable also has the
            // commands and may become the next leader.
            self.replicate();
        }
        self.become_follower(self.term());
    }

    /// If the log ends with a resignation, truncates the entries that it discards. Called after
    /// winning an election.
    pub(crate) fn drop_resigned(&mut self) {
        if let Some(Body::Command(last)) = self.log.newest().map(|entry| &entry.body)
            && let Some(keeps) = last.resignation_keeps()
            && (self.commit..self.log.last().index).contains(&keeps)
        {
            self.truncate_log(keeps + 1);
        }
    }
}
