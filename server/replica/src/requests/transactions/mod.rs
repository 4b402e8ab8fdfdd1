//! Runs transactions: writing ones on the leader, and read-only ones on any server. See
//! `model::transaction` for the design.
//!
//! A write runs against the state at the end of the leader's log, which includes the entries that
//! are not committed yet (see `writes/engine.rs`).
//!
//! A transaction first runs on the event loop, within one turn's budget. If it needs more, it is
//! *long*: that run is discarded, and the transaction runs again as a [`Task`] on a thread, against
//! a copy of the state.

pub(super) mod in_doubt;
mod pacing;
pub(super) mod prune;
pub(super) mod task;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::telemetry::counts::Counted;
use cluster::control::Trouble;
use frontend::statistics::STATISTICS;
use model::commands::draft::MaintenanceStats;
use model::item::Stamp;
use model::limits::{DEFAULT_SCRIPT_TIME, MAX_SCRIPT_TIME, REPORT_INTERVAL};
use model::settings::SCRIPT_TIME;
use model::transaction::{Budget, Reply, RunOutput, ServerInfo, Transaction};
use raft::Index;
use script::Scripts;
use state::command::{Action, HOUSEKEEPING_REPLY};
use state::keystore::View;

use super::job::Job;
use super::local::{LocalState, Now};
use pacing::Pacing;
use task::Task;

/// The counter for task numbers. It is global because a server may restart within its process and
/// then receive the result of a task from its earlier run.
static NEXT_TASK_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The sizes above which a transaction is long, and its effects are split into a series of entries.
#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    /// The budget for running a transaction on the event loop.
    pub turn: Budget,
    /// The size of each entry in a series.
    pub part_bytes: usize,
}

impl Default for Thresholds {
    fn default() -> Self {
        Thresholds { turn: Budget::TURN, part_bytes: 256 * 1024 }
    }
}

/// The largest buffer that is kept for the changes of the next write.
const MAX_SPARE_BYTES: usize = 64 * 1024;

/// The script interpreter, and the budgets and threads of transactions.
#[derive(Default)]
pub(super) struct Executor {
    pub(super) scripts: Scripts,
    pub(super) pacing: Pacing,
    pub(super) thresholds: Thresholds,
    /// Tasks that the control loop has yet to start.
    pub(super) tasks: Vec<Task>,
    /// The number of tasks whose result has not arrived yet, including abandoned ones.
    pub(super) running: usize,
    /// The buffer for the changes of the next write.
    spare_changes: Vec<u8>,
}

impl Executor {
    /// Runs a transaction at the time `now`, within one turn's budget. See [`View`] for
    /// `is_next_entry`.
    pub(super) fn run(
        &mut self,
        local: &LocalState,
        transaction: &Transaction,
        now: Stamp,
        is_next_entry: bool,
    ) -> RunOutput {
        let Executor { scripts, pacing, thresholds, spare_changes, .. } = self;
        let buffer = if is_next_entry { std::mem::take(spare_changes) } else { Vec::new() };
        let keystore = &local.keystore;
        let facts = &|| facts(local);
        let view = View { keystore, is_next_entry, now, facts };
        let done = transaction.run_in(buffer, &view, scripts, thresholds.turn);
        let script_time = transaction.needs().interpreter.then(|| scripts.take_cpu_time());
        pacing.charge(done.work_bytes, script_time);
        done
    }

    /// Keeps the buffer of a write's result for the next write, unless it is large.
    #[inline]
    pub(super) fn recycle(&mut self, done: RunOutput) {
        let buffer = done.into_buffer();
        if buffer.capacity() <= MAX_SPARE_BYTES {
            self.spare_changes = buffer;
        }
    }

    /// Like [`Executor::run`], for [`Transaction::run_after_oom`].
    #[cold]
    pub(super) fn run_in_full_store(
        &mut self,
        local: &LocalState,
        transaction: &Transaction,
        now: Stamp,
    ) -> RunOutput {
        let view = View { facts: &|| facts(local), ..write_view(local, now) };
        let done = transaction.run_after_oom(&view, &mut self.scripts, self.thresholds.turn);
        self.pacing.charge(done.work_bytes, Some(self.scripts.take_cpu_time()));
        done
    }

    /// Runs and proposes an internal transaction, which must limit its own work. Returns its reply
    /// if its effects were proposed.
    pub(super) fn propose_internal(
        &mut self,
        now: Now,
        local: &mut LocalState,
        stamp: Stamp,
        transaction: &Transaction,
    ) -> Option<Reply> {
        if !local.require_state(now) {
            return None;
        }
        let guard = Some(local.keystore.position().skips);
        // Use the full budget instead of one turn's budget. A single hash field with a huge name
        // would exceed the smaller budget, and could then never be removed.
        let done = transaction.run(
            &write_view(local, stamp),
            &mut self.scripts,
            Budget::full(DEFAULT_SCRIPT_TIME),
        );
        local
            .propose_stamped(now, stamp, Action::Effects(done.effects(guard, HOUSEKEEPING_REPLY)))
            .then_some(done.reply)
    }

    /// Creates the task that runs the transaction at `position` against the current state.
    pub(super) fn task(
        &self,
        local: &LocalState,
        job: &Job,
        position: usize,
        stamp: Stamp,
    ) -> Task {
        let transaction = job.batch.requests[position]
            .transaction()
            .expect("only a transaction can become a task");
        let whole = Budget::full(script_time(local));
        Task {
            number: NEXT_TASK_NUMBER.fetch_add(1, Ordering::Relaxed),
            may_have_executed: job.attempt.may_have_executed(),
            was_out_of_memory: job.refused_script == Some(position),
            position,
            transaction: transaction.clone(),
            protocol: job.batch.protocol,
            keystore: local.keystore.fork(),
            guard: None,
            stamp,
            id: job.request_id_at(position),
            facts: facts(local),
            scripts: Scripts::default(),
            budget: Budget { reply_bytes: whole.reply_bytes.min(job.reply_capacity()), ..whole },
            part_bytes: self.thresholds.part_bytes,
        }
    }

    /// Queues a task for the control loop to start.
    pub(super) fn spawn(&mut self, task: Task) {
        self.running += 1;
        self.tasks.push(task);
    }
}

/// Returns the view of a write whose entry would come next and have this `stamp`, for work that
/// needs no facts about the server itself.
pub(super) fn write_view(local: &LocalState, stamp: Stamp) -> View<'_> {
    View { keystore: &local.keystore, is_next_entry: true, now: stamp, facts: &ServerInfo::default }
}

/// Returns the time limit for scripts.
pub(super) fn script_time(local: &LocalState) -> Duration {
    let set = local.keystore.settings().get(SCRIPT_TIME).map(Duration::from_millis);
    set.unwrap_or(DEFAULT_SCRIPT_TIME).min(MAX_SCRIPT_TIME)
}

/// Collects the facts about this server that commands such as `INFO` report.
fn facts(local: &LocalState) -> ServerInfo {
    let LocalState { node, keystore, telemetry, obstacles, clock, process, .. } = local;
    let totals =
        STATISTICS.iter().filter_map(|it| Some((it.info?.1, it.request_value(&telemetry.counts)?)));
    let [moved, unmoved] = keystore.defragment_counts();
    let own_totals = [
        ("expired_subkeys", telemetry.pruned_fields),
        ("expired_keys", keystore.expired()),
        ("evicted_scripts", telemetry.evicted_scripts),
        ("total_eviction_exceeded_time", telemetry.over_limit.total_ms),
        // An item is one allocation.
        ("active_defrag_hits", moved),
        ("active_defrag_misses", unmoved),
        ("active_defrag_key_hits", moved),
        ("active_defrag_key_misses", unmoved),
        ("total_active_defrag_time", telemetry.defragmenting.total_ms),
    ];
    ServerInfo {
        server_name: process.info.name.clone(),
        cluster: process.cluster.to_string(),
        pid: process.pid,
        port: process.info.client.port(),
        uptime_s: clock.wall_ms().saturating_sub(process.started_ms) / 1000,
        voters: node.membership().voters().count(),
        connections: process.counters.current_connections(),
        waiters: process.counters.waiters(),
        memory_bytes: keystore.memory_bytes(),
        peak_memory_bytes: telemetry.peak_memory_bytes.max(keystore.memory_bytes()),
        usable_bytes: process.counters.usable_bytes(),
        resident_bytes: process.counters.resident_bytes(),
        memory_limit_bytes: keystore.limits().memory_bytes.unwrap_or(0),
        policy: keystore.limits().policy,
        evict_databases: keystore.limits().databases,
        disk_limit_bytes: obstacles.disk_limit,
        standbys_index: standbys_index(local),
        follower_indexes: node.status().peers.iter().map(|peer| peer.matched).collect(),
        has_delayed_flush: keystore.position().delayed_flush_ms().is_some(),
        cached_script_bytes: keystore.cached_script_bytes(),
        totals: totals.chain(own_totals).collect(),
        baseline: telemetry.baseline.clone(),
        mean_deadlines_ms: keystore.mean_deadlines_ms().collect(),
        is_log_failing: obstacles.refusal_for_commits().is_some(),
        is_checkpoint_failing: obstacles.trouble == Some(Trouble::NoCheckpoint),
        is_checkpointing: process.counters.is_checkpointing(),
        log_bytes: process.counters.log_bytes(),
        saves: telemetry.saves.clone(),
        saved_at_s: match &*telemetry.saves.dump() {
            Some(dump) => dump.saved_at_s,
            None => process.counters.checkpoint_at_ms().max(process.started_ms) / 1000,
        },
        hot_keys: telemetry.hot_keys.keys.clone(),
        running_script: local.running_script.clone(),
        maintenance: upkeep(local),
    }
}

fn standbys_index(local: &LocalState) -> Option<Index> {
    let roster = Some(local.roster()).filter(|roster| roster.has_standbys())?;
    let peers = local.node.status().peers.into_iter();
    peers.filter(|peer| roster.is_standby(peer.id)).map(|peer| peer.matched).min()
}

/// Collects the statistics of background work, such as sweeps, defragmentation and checkpoints.
fn upkeep(LocalState { keystore, telemetry, process, .. }: &LocalState) -> MaintenanceStats {
    let written = process.counters.disk_write_stats();
    MaintenanceStats {
        // A busy server ticks more often.
        ticks_per_second: 1000 / REPORT_INTERVAL.as_millis() as u64,
        interpreter_bytes: script::interpreter_bytes(),
        client_buffer_bytes: process.counters.buffer_bytes(),
        undo_bytes: keystore.undo_bytes(),
        dead_items: keystore.unswept_items(),
        reclaimed_items: telemetry.counts.of(Counted::Reclaimed),
        defragmenting_ms: telemetry.defragmenting.current_ms,
        wants_purge: telemetry.wants_purge.clone(),
        over_limit_ms: telemetry.over_limit.current_ms.unwrap_or(0),
        loaded_items: telemetry.loaded_items,
        changes: keystore.applied_totals().changes,
        checkpoints: written.checkpoints,
        checkpoint_bytes: written.checkpoint_bytes,
        checkpoint_duration_ms: written.checkpoint_took_ms,
        checkpointing_ms: telemetry.checkpointing.current_ms,
    }
}
