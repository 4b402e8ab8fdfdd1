//! Reactions to data, or to a log, that differ from those of the other servers.

use std::time::Duration;

use raft::{NodeId, Time};

use crate::control::reporter::{Condition, Reporter};
use crate::control::shutdown::Shutdown;
use crate::control::{LoadBalancers, NeedsRestart, ServerFolder, elapsed};
use crate::requests::{Driver, IntegrityFailure, Now};

/// The longest time that a leader with wrong data waits for its successor before it ends.
const HAND_OVER_WITHIN: Duration = Duration::from_millis(500);

/// Whether this server was found to differ from the others.
#[derive(Default, Debug)]
pub(crate) struct Divergence {
    differ: Option<Differ>,
}

#[derive(Debug)]
struct Differ {
    since: Time,
    why: String,
    /// The disk has a note that the next start must fetch all data.
    is_noted: bool,
}

impl Divergence {
    /// A majority agrees on data that differ from this server's. This server stops answering, and
    /// its next start fetches all data from the others.
    pub(crate) fn data_differ(
        &mut self,
        now: Now,
        failure: IntegrityFailure,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut (impl ServerFolder + LoadBalancers),
    ) {
        let IntegrityFailure { index, own, agreed } = failure;
        let why = format!(
            "the data of this server as of entry {index} are not those of the others (hash \
             {own:016x}, not {agreed:016x})"
        );
        if driver.node().membership().voters().all(|voter| voter == driver.node().id()) {
            // These are the only data there are.
            return tracing::error!("{why}, but nobody else has any: it goes on with its own");
        }
        tracing::error!("{why}: it serves nothing until it has fetched theirs");
        let is_noted = devices.want_refetch(&why);
        self.differ = Some(Differ { since: now.mono_us, why, is_noted });
        reporter.note(now, Condition::DataDiffer, driver, devices);
    }

    /// The leader's log differs from entries that are committed here. Either side may be right, so
    /// this server drops nothing.
    pub(crate) fn log_differs(
        &mut self,
        now: Now,
        leader: NodeId,
        driver: &mut Driver,
        reporter: &mut Reporter,
        shutdown: &mut Shutdown,
        devices: &mut impl LoadBalancers,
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
        self.differ.get_or_insert(Differ { since, why: why.clone(), is_noted });
        reporter.note(now, Condition::DataDiffer, driver, devices);
        shutdown.refuse(why);
    }

    /// Ends a server whose data differ, once two conditions hold. If it leads, it first waits for a
    /// successor, but not for long. And the disk must have the note to fetch all data, or the
    /// server would return with the wrong ones.
    pub(crate) fn end_if_data_differ(
        &mut self,
        now: Now,
        driver: &Driver,
        shutdown: &mut Shutdown,
        devices: &mut impl ServerFolder,
    ) {
        if let Some(differ) = &mut self.differ
            && (!driver.node().is_leader() || elapsed(now, differ.since) > HAND_OVER_WITHIN)
            && !shutdown.is_ending()
        {
            differ.is_noted = differ.is_noted || devices.want_refetch(&differ.why);
            if differ.is_noted {
                shutdown.end(NeedsRestart::data_differ(&differ.why).into());
            }
        }
    }
}
