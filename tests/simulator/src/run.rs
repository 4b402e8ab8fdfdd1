//! Executes one simulation run for a seed and produces its report.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Once;

use crate::bugs::Bug;
use crate::faults::FaultSet;
use crate::jobs::JobCounts;
use crate::logs;
use crate::oracle::{Counts, Violation};
use crate::plan::Plan;
use crate::queue::Micros;
use crate::shards::ShardCounts;
use crate::slow::Slow;
use crate::trace::Trace;
use crate::watchers::WatchCounts;
use crate::world::World;

/// The options of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// Determines everything.
    pub seed: u64,
    /// The allowed kinds of faults.
    pub faults: FaultSet,
    /// Number of servers, instead of the seed's own.
    pub servers: Option<usize>,
    /// The end of the faults in microseconds, if it is earlier than the seed's own.
    pub faults_end_us: Option<Micros>,
    /// Length of a long run with many rounds of faults, in microseconds.
    pub churn_us: Option<Micros>,
    /// Play without faults, but with this slow part.
    pub slow: Option<Slow>,
    /// Play without faults and clients.
    pub idle: bool,
    /// Play only the scenes that precede the main cluster, such as those with shards.
    pub scenes_only: bool,
    /// A bug to plant.
    pub bug: Option<Bug>,
    /// Whether to record a timeline.
    pub trace: bool,
}

impl Options {
    /// The options for a seed without restrictions.
    pub fn of_seed(seed: u64) -> Self {
        let faults = FaultSet::ALL;
        Options {
            seed,
            faults,
            servers: None,
            faults_end_us: None,
            churn_us: None,
            slow: None,
            idle: false,
            scenes_only: false,
            bug: None,
            trace: false,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The first rule that was broken.
    pub violation: Option<Violation>,
    /// The kinds of faults in the run.
    pub faults: FaultSet,
    /// The end of the faults in microseconds.
    pub faults_end_us: Micros,
    /// Length of the run in virtual microseconds.
    pub simulated_us: Micros,
    /// Number of recoveries.
    pub rounds: u32,
    /// Servers at the beginning.
    pub servers: usize,
    /// Events that were played.
    pub events: u64,
    /// Requests of clients.
    pub requests: usize,
    /// Entries committed.
    pub committed: usize,
    /// What the transactions have met with.
    pub transactions: Counts,
    /// What the watchers have met with.
    pub watches: WatchCounts,
    /// What the clients of queues and channels have met with.
    pub jobs: JobCounts,
    /// What the scene with shards has met with, if there was one.
    pub shards: ShardCounts,
    /// The switchovers that were completed.
    pub switchovers: u32,
    /// The servers that went back to the previous release.
    pub rollbacks: u32,
    /// The number of times that a server's state was checked in the middle of an old log.
    pub checked_replays: u32,
    /// Equal for identical runs.
    pub fingerprint: u64,
    /// The timeline, if it was recorded.
    pub trace: Vec<String>,
}

/// Plays a run to its end.
pub fn run(options: Options) -> Report {
    catch_quietly();
    logs::collect();
    let mut plan = Plan::draw(options.seed, options.servers);
    if let Some(length) = options.churn_us {
        plan.churn_for(length);
    }
    if let Some(slow) = options.slow {
        plan.slow_down(slow);
    }
    if options.idle {
        plan.calm_down();
        plan.work.clients = 0;
    }
    if let Some(end) = options.faults_end_us {
        plan.faults_end = plan.faults_end.min(end);
        plan.churn_until = plan.churn_until.min(end);
    }
    let servers = plan.servers;
    let faults_end_us = plan.faults_end.max(plan.churn_until);
    let mut world = World::new(plan, options.faults, options.bug, options.trace);
    let scene_trace = Rc::new(RefCell::new(Trace::new(options.trace)));
    let mut shards = ShardCounts::default();
    let play = || match crate::connection::play(options.seed)
        .and_then(|_| crate::shards::play(options.seed, scene_trace.clone()))
        .map(|counts| shards = counts)
    {
        Ok(()) if options.scenes_only => {}
        Ok(()) => world.play(),
        Err(violation) => world.out.watch.fail(violation),
    };
    if catch_unwind(AssertUnwindSafe(play)).is_err() {
        let what = PANIC.with_borrow_mut(std::mem::take);
        world.fail("nothing panics", what);
    }
    let mut trace = scene_trace.borrow_mut().take();
    trace.extend(world.out.watch.trace.take());
    Report {
        violation: world.out.watch.violation.take(),
        faults: world.allowed,
        faults_end_us,
        simulated_us: world.now,
        rounds: world.round + 1,
        servers,
        events: world.events,
        requests: world.clients.history.ops.len(),
        committed: world.out.watch.log.len(),
        transactions: world.counts,
        watches: world.watchers.counts,
        jobs: world.clients.history.jobs.counts,
        shards,
        switchovers: world.regions.switchovers,
        rollbacks: world.versions.rollbacks,
        checked_replays: world.old_log.checked_replays,
        fingerprint: world.fingerprint,
        trace,
    }
}

/// Plays only the sharded deployment of a seed, if it has one.
///
/// # Errors
/// The first rule that was broken.
pub fn play_shards(seed: u64) -> Result<ShardCounts, Violation> {
    crate::shards::play(seed, Rc::new(RefCell::new(Trace::new(false))))
}

thread_local! {
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Panics on the runners become violations, and print nothing.
fn catch_quietly() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let ours = std::thread::current().name() == Some(RUNNER);
            if ours {
                PANIC.with_borrow_mut(|text| *text = info.to_string().replace('\n', " "));
            } else {
                before(info);
            }
        }));
    });
}

/// Name of the threads that play runs.
pub(crate) const RUNNER: &str = "simulator-run";
