//! Checks once a second for unacknowledged pops. The node that serves a client acknowledges a pop
//! when it has delivered the element. Without an acknowledgement, a pop is *in doubt* after a
//! timeout (`IN_DOUBT_AFTER`), because its element may never have reached the client.
//!
//! Every server counts the pops in doubt. The leader also *settles* them. It requeues the elements
//! whose keys the `return-in-doubt` setting covers. It keeps the other pops, and drops the oldest
//! of them if there are too many or they are too large.
//!
//! An acknowledgement is a write, so it cannot arrive during an outage or a long script. Before
//! settling a pop, the leader therefore counts toward the timeout only the seconds in which it
//! could accept writes. It never requeues an element whose node had no chance to acknowledge it.

use std::collections::VecDeque;

use frontend::Batch;
use model::collections::types::{CollectionType, Hash};
use model::commands::{IN_DOUBT_AFTER, UNACKED, UnackedPop};
use model::item::CHANNELS_DB;
use model::limits::{MAX_IN_DOUBT_BYTES, MAX_IN_DOUBT_POPS};
use model::request::Request;
use model::request::settlements::Settlements;
use model::settings::{Prefixes, RETURN_IN_DOUBT};
use raft::{Index, Term, Time};
use state::keystore::Keystore;

use super::Executor;
use crate::requests::local::{LocalState, Now};

const CHECK_EVERY_US: Time = 1_000_000;

/// The delay of a check that has found entries which are not executed yet. Waiting for the next
/// regular check would not do, because all of them could coincide with a barrier.
const RETRY_AFTER_US: Time = 30_000;

/// One check settles at most this many pops, and requeues about this many bytes.
const MAX_POPS_PER_CHECK: usize = 2000;
const MAX_BYTES_PER_CHECK: usize = 2 * 1024 * 1024;

#[derive(Default)]
pub(crate) struct InDoubt {
    next_check: Time,
    /// The term in which `applied` was collected.
    term: Term,
    /// The applied index at each recent check at which this leader could accept writes.
    applied: VecDeque<Index>,
    /// Settlements whose elements are too large for one turn. They are routed like a client's
    /// write.
    pub(crate) long_settlement: Option<Box<Batch>>,
}

impl InDoubt {
    /// Checks the pops if a second has passed. No timer is needed, because heartbeats cause enough
    /// turns.
    #[inline]
    pub(crate) fn tick(&mut self, now: Now, local: &mut LocalState, executor: &mut Executor) {
        if now.mono_us >= self.next_check {
            self.check(now, local, executor);
        }
    }

    #[cold]
    fn check(&mut self, now: Now, local: &mut LocalState, executor: &mut Executor) {
        self.next_check = now.mono_us + CHECK_EVERY_US;
        let Some(item) = local.keystore.get_in(CHANNELS_DB, &UNACKED) else {
            local.telemetry.pops_in_doubt = 0;
            return self.applied.clear();
        };
        let unacked = Hash::of(item.collection());
        let now_ms = local.clock.cluster_ms();
        let in_doubt = UnackedPop::all(&unacked).filter(|pop| pop.is_in_doubt(now_ms));
        local.telemetry.pops_in_doubt = in_doubt.count() as u64;
        if !local.node.is_leader() {
            return;
        }
        let Some(stamp) = local.stamp_for_own_transaction(now) else { return };
        if !local.require_state(now) {
            self.next_check = now.mono_us + RETRY_AFTER_US;
            return;
        }
        let Some(before) = self.overdue_before(local) else { return };
        let overdue = UnackedPop::all(&unacked).filter(|pop| pop.revision < before);
        let (settlements, bytes) = settle_overdue(overdue.collect(), &local.keystore);
        if bytes > 2 * MAX_BYTES_PER_CHECK {
            self.long_settlement =
                Some(Batch::detached(vec![Request::Transaction(settlements.transaction())]));
        } else if settlements.is_empty()
            || executor.propose_internal(now, local, stamp, &settlements.transaction()).is_none()
        {
            return;
        }
        if let pops @ 1.. = settlements.requeued.len() {
            tracing::info!(pops, "returned elements in doubt to their queues");
        }
        if let pops @ 1.. = settlements.acked.len() {
            tracing::warn!(
                pops,
                "dropped the oldest elements in doubt, as there are too many: resolve the \
                     others with `INDOUBT RETURN` or `INDOUBT DROP`"
            );
        }
    }

    /// Records this check, and returns the index below which pops are overdue.
    fn overdue_before(&mut self, local: &LocalState) -> Option<Index> {
        if std::mem::replace(&mut self.term, local.node.term()) != local.node.term() {
            self.applied.clear();
        }
        self.applied.push_back(local.keystore.applied());
        let is_full = self.applied.len() as u64 > IN_DOUBT_AFTER.as_secs();
        is_full.then(|| self.applied.pop_front())?
    }
}

/// Decides which overdue pops to requeue or drop. Returns the settlements and the number of bytes
/// requeued.
fn settle_overdue(mut overdue: Vec<UnackedPop<'_>>, keystore: &Keystore) -> (Settlements, usize) {
    let prefixes: Prefixes = keystore.settings().get(RETURN_IN_DOUBT).unwrap_or_default();
    let should_requeue = |pop: &UnackedPop<'_>| {
        let has_its_type = || {
            let item = keystore.get_in(pop.db, pop.key);
            item.is_none_or(|item| item.item_type == pop.origin.item_type())
        };
        prefixes.cover(pop.key) && has_its_type()
    };

    // Visit the newest pops first, so that the oldest are the ones that exceed the limits. A pop is
    // dropped by acknowledging it.
    overdue.sort_unstable_by_key(|pop| std::cmp::Reverse(pop.revision));
    let mut settlements = Settlements::default();
    let mut returned_bytes = 0;
    let mut kept_pops = 0;
    let mut kept_bytes = 0;
    for pop in &overdue {
        if settlements.len() == MAX_POPS_PER_CHECK || returned_bytes > MAX_BYTES_PER_CHECK {
            break;
        }
        if should_requeue(pop) {
            returned_bytes += pop.bytes();
            settlements.requeued.push(pop.tag);
            continue;
        }
        kept_pops += 1;
        kept_bytes += pop.bytes();
        if kept_pops > MAX_IN_DOUBT_POPS || kept_bytes > MAX_IN_DOUBT_BYTES {
            settlements.acked.push(pop.tag);
        }
    }
    (settlements, returned_bytes)
}
