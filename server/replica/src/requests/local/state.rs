//! The local state, and the entries that it proposes without a client.

use bytes::BytesMut;
use cluster::control::{HandOver, Trouble};
use model::operation::Stamp;
use model::settings::SINCE_VERSION;
use model::transaction::KillSwitch;
use model::version::LONG_WORK;
use raft::{Entry, Index, NodeId, Term, TransferError};
use state::command::{Action, Command, Payload};
use state::keystore::{Keystore, KeystoreLimits};

use super::cluster::{Roster, Versions};
use super::health::{Obstacles, Progress};
use super::integrity::{DigestReport, Integrity, IntegrityOptions};
use super::telemetry::{ProcessInfo, Telemetry};
use super::time::{Clock, Context};
use super::{Node, Now};

/// The budget of a turn for expiry, eviction, freeing and listings: a few milliseconds.
const TURN_SLOTS: usize = 32 * 1024;

/// The replicated state machine at this server, which all requests read or write.
pub struct LocalState {
    pub(in crate::requests) node: Node,
    pub(crate) committed: Committed,
    pub(in crate::requests) keystore: Keystore,
    /// The keystore is empty, because its state made room for that of a snapshot.
    pub awaits_state: bool,
    pub(in crate::requests) write_lock: Option<WriteLock>,
    /// That of the script which holds the lock.
    pub(in crate::requests) running_script: Option<KillSwitch>,
    pub(in crate::requests) integrity: Integrity,
    pub(in crate::requests) clock: Clock,
    pub(crate) versions: Versions,
    pub(crate) obstacles: Obstacles,
    pub(crate) progress: Progress,
    pub(crate) telemetry: Telemetry,
    pub(in crate::requests) process: ProcessInfo,
}

/// A long transaction's hold on the log. No other entry may change an item or move the clock.
pub(crate) struct WriteLock {
    pub(crate) term: Term,
    pub(crate) stamp: Stamp,
    /// Whether it is still running. After that, no entry at all may come between its own.
    pub(crate) is_running: bool,
}

impl LocalState {
    pub(crate) fn new(node: Node, mut keystore: Keystore, process: ProcessInfo) -> Self {
        keystore.limit_work(TURN_SLOTS);
        LocalState {
            node,
            committed: Committed::default(),
            telemetry: Telemetry::new(&keystore),
            keystore,
            awaits_state: false,
            write_lock: None,
            running_script: None,
            integrity: Integrity::default(),
            clock: Clock::default(),
            versions: Versions::new(process.newest),
            obstacles: Obstacles::default(),
            progress: Progress::default(),
            process,
        }
    }

    /// The leader, if that is another server.
    #[inline]
    pub(crate) fn other_leader(&self) -> Option<NodeId> {
        self.node.leader().filter(|leader| *leader != self.node.id())
    }

    /// Whether this server can serve reads soon. Without a writable log, no new term becomes
    /// durable, so no read can be confirmed in it. A snapshot may take minutes to arrive.
    pub(crate) fn can_read(&self) -> bool {
        self.obstacles.to_writes().is_none() && !self.node.awaits_snapshot()
    }

    /// Whether other writes, evictions and the clock have to wait.
    #[inline]
    pub(crate) fn blocks_writes(&self) -> bool {
        self.write_lock.is_some() || self.keystore.is_half_applied()
    }

    /// Whether committed entries are left for the next turn.
    pub(crate) fn has_more_to_apply(&self) -> bool {
        self.committed.len() > 0 || self.keystore.is_half_applied()
    }

    /// The current trouble of this server.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        let repairs = || self.node.status().floor.is_some().then_some(Trouble::Repairing);
        self.obstacles.trouble.or_else(repairs)
    }

    /// The stamp of the newest entry in this server's log, applied or not.
    #[inline]
    pub(crate) fn newest_stamp(&self) -> Stamp {
        let newest = self.node.newest_command().and_then(|it| Command::stamp_of(&it.0).ok());
        newest.unwrap_or_else(|| self.keystore.stamp())
    }

    /// The clock, with the state that it depends on.
    #[inline]
    pub(crate) fn clock(&mut self) -> (&mut Clock, Context<'_>) {
        let newest = self.newest_stamp();
        let settings = self.keystore.settings();
        (&mut self.clock, Context { node: &self.node, versions: &self.versions, newest, settings })
    }

    /// The stamp for entries that are proposed now. `None`: this server does not lead, or does not
    /// know the time yet.
    #[inline]
    pub(crate) fn stamp(&mut self, now: Now) -> Option<Stamp> {
        let (clock, context) = self.clock();
        let Context { node, versions, newest, .. } = context;
        let clock_ms = clock.time_ms(now, context)?;
        Some(Stamp { clock_ms, version: versions.to_write(node, newest), ..newest })
    }

    /// The stamp for a transaction without a client, if this leader can write now.
    pub(crate) fn stamp_for_own_transaction(&mut self, now: Now) -> Option<Stamp> {
        let obstacle = self.obstacles.to_writes().or(self.obstacles.to_all());
        if obstacle.is_some() || self.blocks_writes() { None } else { self.stamp(now) }
    }

    /// Proposes a command without a client. If the core refuses it now, the next such command makes
    /// up for it. Returns whether the core has taken it.
    pub(crate) fn propose_own(&mut self, now: Now, action: Action<'_>) -> bool {
        let stamp = self.stamp(now).unwrap_or_else(|| self.newest_stamp());
        self.propose_stamped(now, stamp, action)
    }

    /// Like [`LocalState::propose_own`], with this stamp or that of the [`WriteLock`].
    pub(crate) fn propose_stamped(&mut self, now: Now, stamp: Stamp, action: Action<'_>) -> bool {
        let changes_no_item = matches!(
            action,
            Action::Check { .. } | Action::Verdict { .. } | Action::Configure { .. }
        );
        let stamp = match &self.write_lock {
            None => stamp,
            Some(lock) if !lock.is_running || lock.term != self.node.term() => return false,
            Some(lock) if changes_no_item => lock.stamp,
            Some(_) => return false,
        };
        let mut bytes = BytesMut::new();
        Command::new(stamp, None, action).encode(&mut bytes);
        let proposed = self.node.propose(now.mono_us, Payload(bytes.freeze()));
        if let Err(error) = &proposed {
            tracing::debug!(?error, "an entry of the cluster's own is not proposed");
        }
        proposed.is_ok()
    }

    /// Notes that long work is under way, for which requests may have to wait.
    pub(crate) fn note_progress(&mut self, now: Now) {
        self.progress.note(now, &self.node);
    }

    /// The newest version that all members speak: see `cluster.rs`.
    pub fn version(&self) -> u32 {
        self.versions.to_write(&self.node, self.newest_stamp())
    }

    /// The members, with their names and addresses.
    pub(crate) fn roster(&self) -> Roster<'_> {
        Roster { node: &self.node }
    }

    /// Takes a peer's digest from an integrity check.
    pub(crate) fn handle_digest(&mut self, now: Now, from: NodeId, report: DigestReport) {
        if let Some(verdict) = self.integrity.reported(&self.node, from, report) {
            self.propose_own(now, verdict);
        }
    }

    /// Hands leadership over to `to`, by default to the voter that is furthest along.
    ///
    /// # Errors
    /// The core's reason.
    pub fn transfer(
        &mut self,
        now: Now,
        to: Option<NodeId>,
        why: HandOver,
    ) -> Result<(), TransferError> {
        self.node.transfer(now.mono_us, to)?;
        self.telemetry.succession.hand_over(self.node.term(), why);
        Ok(())
    }

    /// The members that this server tells of progress: none, unless it leads.
    pub(crate) fn followers_to_tell(&self) -> impl Iterator<Item = NodeId> {
        let members = self.node.membership().members.keys().copied();
        members.filter(|peer| self.node.is_leader() && self.shares_long_work(*peer))
    }

    /// Whether this program and that of a peer know progress and long frames.
    pub(crate) fn shares_long_work(&self, peer: NodeId) -> bool {
        self.versions.shares(peer, LONG_WORK)
    }

    /// Whether both are known to move leadership to the host that sentinels name.
    pub(crate) fn shares_colocation(&self, peer: NodeId) -> bool {
        self.versions.shares(peer, model::version::COLOCATION)
    }

    /// Whether this program and that of a member are known to keep a list of load balancers.
    pub(crate) fn shares_lb_list(&self, peer: NodeId) -> bool {
        self.versions.shares(peer, model::version::LB_LIST)
    }

    /// Obeys these settings from now on.
    pub(crate) fn set_rules(&mut self, limits: KeystoreLimits, lease_reads: bool) {
        self.keystore.set_limits(limits);
        self.node.set_lease_reads(lease_reads);
    }

    /// Notes a link to a peer whose program speaks versions up to `newest`.
    pub(crate) fn meet(&mut self, peer: NodeId, newest: u32) {
        self.versions.set(peer, newest);
        self.clock.meet(peer);
    }

    /// Whether a member is known to have a program without settings.
    pub(crate) fn lacks_settings(&self, peer: NodeId) -> bool {
        !self.versions.may_share(peer, SINCE_VERSION)
    }

    /// Sets the intervals of integrity checks.
    pub fn set_integrity(&mut self, options: IntegrityOptions) {
        self.integrity.options = options;
    }

    /// Replaces the keystore by `state`, a snapshot at `index`, and leaves the old one in its place.
    pub(crate) fn install(&mut self, index: Index, state: &mut Keystore) {
        self.committed.skip(index);
        state.set_limits(self.keystore.limits());
        if let Err(why) = state.succeed(&mut self.keystore) {
            let why = format!("the state machine refuses the leader's snapshot at {index}: {why}");
            self.committed.end(why);
        }
        std::mem::swap(&mut self.keystore, state);
        self.awaits_state = false;
        self.integrity.restart();
    }

    /// Gives up the keystore, to make room for that of a snapshot.
    pub(crate) fn release(&mut self) -> Option<Keystore> {
        let mut empty = Keystore::new(self.keystore.limits());
        // A program keeps its own state until it gets that of the snapshot.
        empty.succeed(&mut self.keystore).ok()?;
        self.committed.skip(Index::MAX);
        self.awaits_state = true;
        Some(std::mem::replace(&mut self.keystore, empty))
    }
}

/// The entries in their order. After one that this server cannot read, none follows: without it, the
/// data would differ from those of servers that can read it.
#[derive(Default)]
pub(crate) struct Committed {
    entries: Vec<Entry<Payload>>,
    unreadable: Option<String>,
}

impl Committed {
    /// Adds newly committed entries.
    pub(crate) fn append(&mut self, entries: &mut Vec<Entry<Payload>>) {
        match self.entries.is_empty() {
            true => std::mem::swap(&mut self.entries, entries),
            false => self.entries.append(entries),
        }
    }

    /// The number of entries that can be applied.
    pub(crate) fn len(&self) -> usize {
        if self.unreadable.is_some() { 0 } else { self.entries.len() }
    }

    /// The entry at `index`, if it is among them.
    pub(crate) fn get(&self, index: Index) -> Option<&Entry<Payload>> {
        self.entries.get(usize::try_from(index.checked_sub(self.entries.first()?.index)?).ok()?)
    }

    /// Whether the first entry is of this term.
    pub(crate) fn begins_in(&self, term: Term) -> bool {
        self.entries.first().is_some_and(|first| first.term == term)
    }

    /// Takes the first entries, to apply them.
    pub(crate) fn take(&mut self, most: usize) -> Vec<Entry<Payload>> {
        let rest = self.entries.split_off(self.len().min(most));
        std::mem::replace(&mut self.entries, rest)
    }

    /// Takes back the buffer of the entries that were taken, with those that are not applied yet.
    pub(crate) fn reuse(&mut self, mut left: Vec<Entry<Payload>>) {
        left.append(&mut self.entries);
        self.entries = left;
    }

    /// A snapshot contains the entries up to `index`.
    pub(crate) fn skip(&mut self, index: Index) {
        self.entries.retain(|entry| entry.index > index);
    }

    /// An entry cannot be applied, for this reason.
    pub(crate) fn end(&mut self, why: String) {
        self.unreadable = Some(why);
    }

    /// Why no more entries are applied, if that is so.
    pub(crate) fn unreadable(&self) -> Option<&str> {
        self.unreadable.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use raft::Body;

    use super::*;

    #[test]
    fn nothing_follows_an_entry_that_cannot_be_read() {
        let mut committed = Committed::default();
        let add = |committed: &mut Committed, indexes: std::ops::RangeInclusive<Index>| {
            let entries = indexes.map(|index| Entry { index, term: 1, body: Body::Noop });
            committed.append(&mut entries.collect());
        };
        add(&mut committed, 1..=5);
        committed.skip(3);
        for index in [4, 5] {
            let mut taken = committed.take(1);
            assert_eq!(taken.drain(..).map(|entry| entry.index).collect::<Vec<_>>(), [index]);
            committed.reuse(taken);
        }
        committed.end("of a newer version".to_owned());
        add(&mut committed, 6..=7);
        assert!(committed.take(9).is_empty() && committed.unreadable().is_some());
    }
}
