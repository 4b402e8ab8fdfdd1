//! Runs transactions: those that write at the leader, those that only read at any server.
//! `model::transaction` has the idea.
//!
//! | file | contents |
//! | --- | --- |
//! | `propose.rs` | the leader runs a transaction on its lookahead, and proposes the effects |
//! | `answer.rs` | the reply, once the effects are applied; transactions that only read |
//! | `long/` | those that need more than a turn run on a thread |
//! | `prune.rs` | the leader removes expired fields of hashes, by a transaction of its own |
//! | `pacing.rs` | transactions and scripts take turns with all other work |

mod answer;
pub(super) mod long;
mod own;
mod pacing;
mod prune;
pub(super) mod task;

use common::cluster::control::Trouble;
use common::telemetry::counts::Counted;
use model::operation::Stamp;
use model::transaction::{Done, Facts, Transaction};
use raft::{Index, Term, Time};
use script::Scripts;
use state::keystore::{Keystore, Lookahead, View};

use super::local::health::Obstacles;
use super::local::status::stats::Telemetry;
use super::{Driver, Node};
use long::Long;
use pacing::Pacing;
use prune::Pruning;

/// What a server needs to run transactions.
#[derive(Default)]
pub(super) struct Transactions {
    pub(super) lookahead: Lookahead,
    /// The term of the entries in the lookahead.
    term: Term,
    /// The end of the log when the lookahead last turned out to be wrong.
    mispredicted: Index,
    scripts: Scripts,
    pacing: Pacing,
    pruning: Pruning,
    pub(super) long: Long,
    /// When the keystore was last told the time for reads.
    timed_at: Time,
    /// The buffer for encoded replies.
    reply: Vec<u8>,
    /// How many entries were outdated, and how many transactions were answered as repeats.
    #[cfg(any(test, feature = "simulation"))]
    seen: (u64, u64),
}

impl Transactions {
    /// When a batch that has to wait may go on, or hashes are to be pruned.
    pub(super) fn next(&self) -> Option<Time> {
        self.pacing.next().into_iter().chain(self.pruning.next()).min()
    }

    /// Frees the lookahead once all its entries are applied.
    pub(super) fn tick(&mut self, keystore: &Keystore) {
        if self.lookahead.through() <= keystore.applied() {
            self.lookahead.clear();
        }
    }
}

impl Driver {
    /// Runs a transaction at the time `now`, within a turn's budget.
    /// With `looks_ahead`, it sees the proposed entries.
    fn run(&mut self, transaction: &Transaction, now: Stamp, looks_ahead: bool) -> Done {
        let Driver { transactions, keystore, telemetry, node, clock, obstacles, .. } = self;
        let Transactions { lookahead, scripts, pacing, long, .. } = transactions;
        let facts = &|| facts(node, keystore, telemetry, obstacles, clock.wall_ms());
        let view = View { keystore, lookahead: looks_ahead.then_some(lookahead), now, facts };
        let done = transaction.run(&view, scripts, long.thresholds.turn);
        let script_time = transaction.needs().interpreter.then(|| scripts.take_time());
        pacing.charge(done.work_bytes, script_time);
        done
    }

    /// Limits scripts by their steps instead of their time, so that runs are repeatable.
    #[cfg(any(test, feature = "simulation"))]
    pub fn ignore_the_clock(&mut self) {
        self.transactions.scripts.ignore_the_clock();
        self.transactions.long.ignores_the_clock = true;
    }

    /// How many entries this server has found outdated, and how many transactions it has answered
    /// with the reply of an earlier entry.
    #[cfg(any(test, feature = "simulation"))]
    pub fn outdated_and_repeated(&self) -> (u64, u64) {
        self.transactions.seen
    }
}

fn facts(
    node: &Node,
    keystore: &Keystore,
    telemetry: &Telemetry,
    obstacles: &Obstacles,
    wall_ms: u64,
) -> Facts {
    let Telemetry { process, counts, .. } = telemetry;
    Facts {
        server_name: process.info.name.clone(),
        cluster: process.cluster.to_string(),
        pid: process.pid,
        port: process.info.client.port(),
        uptime_s: wall_ms.saturating_sub(process.started_ms) / 1000,
        voters: node.membership().voters().count(),
        connections: process.counters.current_connections(),
        waiters: process.counters.waiters(),
        memory_bytes: keystore.memory_bytes(),
        resident_bytes: process.counters.resident_bytes(),
        memory_limit_bytes: keystore.limits().memory_bytes.unwrap_or(0),
        policy: keystore.limits().policy,
        cached_script_bytes: keystore.cached_script_bytes(),
        hits: counts.of(Counted::GetHits),
        misses: counts.of(Counted::GetMisses),
        writes: counts.writes(),
        evictions: counts.of(Counted::Evictions),
        expirations: keystore.expired(),
        mean_deadlines_ms: std::array::from_fn(|db| keystore.mean_deadline_ms(db)),
        is_log_failing: obstacles.to_writes().is_some(),
        is_checkpoint_failing: obstacles.trouble == Some(Trouble::NoCheckpoint),
        is_checkpointing: process.counters.is_checkpointing(),
        log_bytes: process.counters.log_bytes(),
    }
}
