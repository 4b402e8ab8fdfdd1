//! Takes over a log whose newest entry is *outdated*, that is, older than [`OLDEST_PEER`].
//!
//! Such a log comes from a release before 1.1.0, or from a leader of 1.1.0 that never heard from
//! all members. Every server applies its entries by their own rules, but runs commands only by
//! today's. A leader therefore first moves the state to a current format with one entry, and a
//! follower forwards its reads until it has applied that entry.
//!
//! That entry locks out every member that runs an older release, and no such release can open the
//! directory afterward. A server with an outdated log therefore exits when it meets such a member.

use cluster::control::MemberRecord;
use model::item::Stamp;
use model::version::OLDEST_PEER;
use raft::NodeId;
use state::command::Action;
use state::keystore::Keystore;

use super::cluster::records;
use super::state::newest_stamp;
use super::{LocalState, Node, Now};

/// Returns whether `stamp` belongs to an outdated entry. A new cluster has no time yet. It holds
/// nothing that old rules could apply to, and gets a current format with its first entry.
#[inline]
fn is_outdated(stamp: Stamp) -> bool {
    stamp.version < OLDEST_PEER && stamp.clock_ms > 0
}

/// Returns the other members if the log is outdated. They may still run the release that wrote it.
pub fn possibly_outdated_members(node: &Node, keystore: &Keystore) -> Vec<MemberRecord> {
    let is_outdated = is_outdated(newest_stamp(node, keystore));
    let mut members = records(node.membership());
    members.retain(|member| is_outdated && member.id.0 != node.id().0);
    members
}

/// Returns the message with which a server exits after meeting a member of an old release.
pub fn outdated_member_message(name: &str) -> String {
    format!(
        "{name} runs a release before 1.1.0, which cannot share a cluster with this one. Start \
         this server with release 1.1.0 and upgrade all other nodes to 1.1.0 first, or stop all \
         nodes and then start them with this release"
    )
}

impl LocalState {
    /// Returns whether this server must not serve yet, because its state is outdated.
    #[inline]
    pub(crate) fn awaits_current_format(&self) -> bool {
        is_outdated(self.keystore.stamp())
    }

    /// Proposes the entry that moves an outdated state to a current format, unless the log has it.
    #[inline]
    pub(crate) fn leave_outdated_format(&mut self, now: Now) {
        if self.awaits_current_format() && self.node.is_leader() && is_outdated(self.newest_stamp())
        {
            self.propose_internal(now, Action::Clock);
        }
    }

    /// Records that `peer` runs an old release, and returns why this server must exit. Returns
    /// `None` if the log has a current format already, so that only an upgrade can help `peer`.
    pub(crate) fn note_outdated_member(&mut self, peer: NodeId) -> Option<String> {
        let member = self.roster().member_info(peer)?;
        self.has_outdated_member |= self.newest_stamp().version < OLDEST_PEER;
        self.has_outdated_member.then(|| outdated_member_message(&member.name))
    }
}
