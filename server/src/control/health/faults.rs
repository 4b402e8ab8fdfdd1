//! Reactions to a disk that accepts no writes for now, and to data that differ from the other
//! servers'.
//!
//! **The log cannot be written.** The batch waits and is tried again. Everything that needs no disk
//! continues. A leader refuses writes. It hands leadership over once it has proof that other disks
//! accept writes.
//!
//! **A checkpoint cannot be written.** That only costs room, since the log keeps everything.

use std::time::Duration;

use common::cluster::control::{HandOver, Trouble};
use raft::{DurableMark, NodeId, Time};

use crate::control::{Devices, NeedsRestart, Replica, elapsed};
use crate::requests::{IntegrityFailure, Now};

/// The pause between two attempts to write a batch to a log that cannot be written.
pub const RETRY_LOG_AFTER: Duration = Duration::from_millis(100);

/// The time between two attempts to hand leadership over.
const HAND_OVER_EVERY: Duration = Duration::from_secs(1);

/// The longest time that a leader with wrong data waits for its successor before it ends.
const HAND_OVER_WITHIN: Duration = Duration::from_millis(500);

#[derive(Default, Debug)]
pub(crate) struct Troubles {
    /// Why the log cannot be written, while it cannot.
    log: Option<Trouble>,
    /// Set if the data differ from the others'.
    differ: Option<Differ>,
    handed_over: Option<Time>,
}

#[derive(Debug)]
struct Differ {
    since: Time,
    why: String,
    /// The disk has a note that the next start must fetch all data.
    is_noted: bool,
}

impl Replica {
    /// A batch that was written beside the loop is durable.
    pub(crate) fn synced<D: Devices>(
        &mut self,
        now: Now,
        mark: DurableMark,
        took: Duration,
        devices: &mut D,
    ) {
        self.log.done(took);
        self.health.synced(now.mono_us, self.log.latency());
        self.driver.process().counters.synced(took);
        self.logged(now, devices);
        self.driver.handle_synced(now, mark);
    }

    /// Notes that the log cannot be written for now.
    pub(crate) fn not_logged<D: Devices>(
        &mut self,
        now: Now,
        trouble: Trouble,
        error: &str,
        devices: &mut D,
    ) {
        self.health.not_synced();
        if self.troubles.log.replace(trouble) != Some(trouble) {
            tracing::error!(
                error,
                "the log cannot be written: writes are refused, reads go on; it is tried again \
                 until it can"
            );
            self.note_trouble(now, devices);
        }
    }

    /// Notes that the log could be written.
    pub(crate) fn logged<D: Devices>(&mut self, now: Now, devices: &mut D) {
        if self.troubles.log.take().is_some() {
            tracing::info!("the log can be written again: writes go on");
            self.note_trouble(now, devices);
        }
    }

    pub(crate) fn note_trouble<D: Devices>(&mut self, now: Now, devices: &mut D) {
        let trouble = match () {
            () if self.troubles.differ.is_some() => Some(Trouble::DataDiffer),
            () if self.troubles.log.is_some() => self.troubles.log,
            () if self.checkpoints.have_failed() => Some(Trouble::NoCheckpoint),
            () => self.health.trouble(),
        };
        self.driver.set_trouble(trouble);
        self.report(now, devices);
    }

    /// Hands leadership over if this leader's log cannot be written, but an entry was committed
    /// that its own disk does not have. That entry proves that the others' disks accept writes.
    pub(crate) fn hand_over_if_stuck(&mut self, now: Now) {
        let Some(trouble) = self.troubles.log.filter(|_| self.driver.node().is_leader()) else {
            return;
        };
        let status = self.driver.node().status();
        let tried = self.troubles.handed_over.is_some_and(|at| elapsed(now, at) < HAND_OVER_EVERY);
        if status.commit > status.durable && !tried {
            self.troubles.handed_over = Some(now.mono_us);
            match self.driver.transfer(now, None, HandOver::Trouble(trouble)) {
                Ok(()) => tracing::warn!("leadership is handed over: the log cannot be written"),
                Err(error) => tracing::info!(%error, "leadership stays here"),
            }
        }
    }

    /// A majority agrees on data that differ from this server's. This server stops answering, and
    /// its next start fetches all data from the others.
    pub(crate) fn data_differ<D: Devices>(
        &mut self,
        now: Now,
        failure: IntegrityFailure,
        devices: &mut D,
    ) {
        let IntegrityFailure { index, own, agreed } = failure;
        let why = format!(
            "the data of this server as of entry {index} are not those of the others (hash \
             {own:016x}, not {agreed:016x})"
        );
        if self.driver.node().membership().voters().all(|voter| voter == self.id()) {
            // These are the only data there are.
            return tracing::error!("{why}, but nobody else has any: it goes on with its own");
        }
        tracing::error!("{why}: it serves nothing until it has fetched theirs");
        let is_noted = devices.want_refetch(&why);
        if !is_noted {
            tracing::error!("that cannot be noted on its disk: it is tried again");
        }
        self.troubles.differ = Some(Differ { since: now.mono_us, why, is_noted });
        self.note_trouble(now, devices);
    }

    /// The leader's log differs from entries that are committed here. Either side may be right, so
    /// this server drops nothing.
    pub(crate) fn history_differs<D: Devices>(
        &mut self,
        now: Now,
        leader: NodeId,
        devices: &mut D,
    ) {
        let why = format!(
            "entries that are committed in this server's log are others in that of server \
             {leader}, which leads: one of the two folders is not what it was. It serves \
             nothing. Keep this folder: it may be the only one with something that was \
             acknowledged, which `store log` and `store keystore` show. If the other servers lack \
             nothing, move it away and start the server again: it joins as a new one and fetches \
             everything from them"
        );
        tracing::error!("{why}");
        let (since, is_noted) = (now.mono_us, false);
        self.troubles.differ.get_or_insert(Differ { since, why: why.clone(), is_noted });
        self.note_trouble(now, devices);
        self.leaving.refuse(why);
    }

    /// Ends a server whose data differ, once two conditions hold. If it leads, it first waits for a
    /// successor, but not for long. And the disk must have the note to fetch all data, or the
    /// server would return with the wrong ones.
    pub(crate) fn end_if_data_differ<D: Devices>(&mut self, now: Now, devices: &mut D) {
        if let Some(differ) = &mut self.troubles.differ
            && (!self.driver.node().is_leader() || elapsed(now, differ.since) > HAND_OVER_WITHIN)
            && !self.leaving.ends()
        {
            differ.is_noted = differ.is_noted || devices.want_refetch(&differ.why);
            if differ.is_noted {
                self.leaving.end(NeedsRestart::data_differ(&differ.why).into());
            }
        }
    }
}
