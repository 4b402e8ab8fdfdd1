//! Removes expired hash fields on the leader, so that their memory is freed and watchers are
//! notified. No reply depends on this, because commands already hide such fields.
//!
//! Each step is an internal transaction that does at most one turn's work. The next step follows
//! once it is applied.

use model::commands::REMOVE_EXPIRED_FIELDS;
use model::item::Stamp;
use model::limits::MAX_ITEM_BYTES;
use model::transaction::{Builder, Reply, ReplyEncoding, ReplyShape, Transaction};
use raft::{Index, Term, Time};

use super::Executor;
use crate::requests::local::{LocalState, Now};

/// A step waits until a field has been expired for this long. It then removes all fields that have
/// expired since, so that they share one sync.
const DELAY_MS: u64 = 25;

/// The maximum number of hashes pruned in one step.
const MAX_HASHES_PER_STEP: usize = 256;

#[derive(Default)]
pub(crate) struct Pruning {
    /// The term and index of the last step's entry.
    proposed: (Term, Index),
    /// When the next step is due, or `None` while it waits for something other than time.
    due_at: Option<Time>,
}

impl Pruning {
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.due_at
    }

    /// Proposes the next step if this server is the leader and the step is due.
    #[inline]
    pub(crate) fn prune(&mut self, now: Now, local: &mut LocalState, executor: &mut Executor) {
        let (term, index) = self.proposed;
        self.due_at = None;
        if let Some(first_ms) = local.keystore.first_field_deadline_ms()
            && local.node.is_leader()
            && (term != local.node.term() || index <= local.keystore.applied())
            && let Some(stamp) = local.stamp_for_own_transaction(now)
        {
            let wait_ms = match first_ms.saturating_add(DELAY_MS).saturating_sub(stamp.clock_ms) {
                0 => self.prune_step(now, local, executor, stamp),
                left_ms => Some(left_ms),
            };
            let at = |wait_ms: u64| now.mono_us.saturating_add(wait_ms.saturating_mul(1000));
            self.due_at = wait_ms.map(at);
        }
    }

    /// Proposes one step. Returns the delay in milliseconds before a retry, or `None` if an entry
    /// was proposed.
    #[cold]
    fn prune_step(
        &mut self,
        now: Now,
        local: &mut LocalState,
        executor: &mut Executor,
        stamp: Stamp,
    ) -> Option<u64> {
        let hashes = local.keystore.hashes_to_prune(stamp.clock_ms, MAX_HASHES_PER_STEP);
        if hashes.is_empty() {
            return Some(1);
        }
        let mut builder = Builder::default();
        for (db, key) in &hashes {
            builder.then(&["select", &db.to_string()]);
            builder.then(&[REMOVE_EXPIRED_FIELDS.as_bytes(), key]);
        }
        let transaction = Transaction::new(
            builder.body(ReplyShape::Exec, 0),
            ReplyEncoding::Packed,
            MAX_ITEM_BYTES,
        )
        .expect("a pruning transaction is small and well-formed");
        // Propose the entry even if it has no effects. If an entire hash has expired, there are no
        // fields to remove, but the entry still advances the replicated clock past the hash's
        // deadline.
        let Some(reply) = executor.propose_internal(now, local, stamp, &transaction) else {
            return Some(DELAY_MS);
        };
        if let Reply::Array(replies) = reply {
            let removed =
                |it: &Reply| if let Reply::Integer(count) = it { count.unsigned_abs() } else { 0 };
            local.telemetry.pruned_fields += replies.iter().map(removed).sum::<u64>();
        }
        self.proposed = (local.node.term(), local.node.last_index());
        None
    }
}
