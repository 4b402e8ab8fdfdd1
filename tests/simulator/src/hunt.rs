//! Runs many seeds on several threads and shrinks the failures that it finds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};

use crate::bugs::Bug;
use crate::jobs::JobCounts;
use crate::oracle::Counts;
use crate::run::{Options, RUNNER, Report, run};
use crate::shards::ShardCounts;
use crate::watchers::WatchCounts;

/// The runs to play.
#[derive(Clone, Copy, Debug)]
pub struct Hunt {
    /// The options of the runs, with the first seed.
    pub options: Options,
    /// Most seeds.
    pub runs: u64,
    /// No new run begins after this time.
    pub within: Option<Duration>,
    /// Number of threads.
    pub jobs: usize,
    /// Whether to stop at the first seed that fails.
    pub first_only: bool,
}

/// The results of all runs.
#[derive(Clone, Default, Debug)]
pub struct Tally {
    /// Number of runs.
    pub runs: u64,
    /// Virtual time in microseconds.
    pub simulated_us: u64,
    /// Processor time of the runs.
    pub cpu_time: Duration,
    /// Number of events.
    pub events: u64,
    /// Number of requests from clients.
    pub requests: u64,
    /// What the transactions have met with.
    pub transactions: Counts,
    /// Number of runs with changes of collections, of trees, and of trees in a series.
    pub collection_runs: [u64; 3],
    /// What the watchers have met with.
    pub watches: WatchCounts,
    /// What the clients of queues and channels have met with.
    pub jobs: JobCounts,
    /// What the scenes with shards have met with.
    pub shards: ShardCounts,
    /// Failed runs, by seed.
    pub failures: Vec<(Options, Report)>,
}

impl Hunt {
    /// Plays the runs. Calls `each` after every run, in no particular order.
    pub fn play(&self, mut each: impl FnMut(&Options, &Report)) -> Tally {
        let first = self.options.seed;
        let next = AtomicU64::new(first);
        // Seeds from here on are not needed any more.
        let limit = AtomicU64::new(first.saturating_add(self.runs));
        let until = self.within.map(|within| Instant::now() + within);
        let mut tally = Tally::default();
        std::thread::scope(|scope| {
            let (reports, results) = mpsc::channel();
            for _ in 0..self.jobs.max(1) {
                let reports = reports.clone();
                let next = &next;
                let limit = &limit;
                let work = move || {
                    while until.is_none_or(|until| Instant::now() < until) {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= limit.load(Ordering::Relaxed) {
                            return;
                        }
                        let options = Options { seed, ..self.options };
                        let started = cpu_time();
                        let report = run(options);
                        if report.violation.is_some() && self.first_only {
                            limit.fetch_min(seed + 1, Ordering::Relaxed);
                        }
                        if reports.send((options, report, cpu_time() - started)).is_err() {
                            return;
                        }
                    }
                };
                let thread = std::thread::Builder::new().name(RUNNER.to_owned());
                thread.spawn_scoped(scope, work).expect("a thread for runs");
            }
            drop(reports);
            for (options, report, took) in results {
                each(&options, &report);
                tally.add(options, report, took);
            }
        });
        tally.failures.sort_by_key(|(options, _)| options.seed);
        if self.first_only {
            tally.failures.truncate(1);
        }
        tally
    }
}

/// Processor time of this thread so far.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

impl Tally {
    fn add(&mut self, options: Options, report: Report, took: Duration) {
        self.runs += 1;
        self.simulated_us += report.simulated_us;
        self.events += report.events;
        self.requests += report.requests as u64;
        self.transactions += report.transactions;
        let Counts { collections, trees, tree_series, .. } = report.transactions;
        for (runs, count) in self.collection_runs.iter_mut().zip([collections, trees, tree_series])
        {
            *runs += u64::from(count > 0);
        }
        self.watches += report.watches;
        self.jobs += report.jobs;
        self.shards += report.shards;
        self.cpu_time += took;
        if report.violation.is_some() {
            self.failures.push((options, report));
        }
    }

    /// Simulated seconds in one second of processor time.
    pub fn speed(&self) -> f64 {
        self.simulated_us as f64 / self.cpu_time.as_micros().max(1) as f64
    }
}

/// Finds the smallest run that still breaks the same rule, with fewer kinds of faults that end
/// earlier.
pub fn shrink(options: Options, report: &Report) -> (Options, Report) {
    // The scenes draw their own faults.
    let Some(violation) = report.violation.as_ref().filter(|_| !options.scenes_only) else {
        return (options, report.clone());
    };
    let rule = violation.rule;
    let still_fails = |options: Options| {
        let report = on_a_runner(options);
        let same = report.violation.as_ref().is_some_and(|violation| violation.rule == rule);
        same.then_some(report)
    };
    let mut best = (Options { faults: report.faults, ..options }, report.clone());
    for fault in report.faults.iter() {
        let fewer = Options { faults: best.0.faults.without(fault), ..best.0 };
        if let Some(report) = still_fails(fewer) {
            best = (fewer, report);
        }
    }
    // Failures do not always depend on the end of the faults in this way, but often enough.
    let mut low = 0;
    let mut high = best.1.faults_end_us;
    while high - low > 50_000 {
        // Whole milliseconds, as on the command line.
        let middle = (low + (high - low) / 2) / 1_000 * 1_000;
        let shorter = Options { faults_end_us: Some(middle), ..best.0 };
        match still_fails(shorter) {
            Some(report) => {
                high = middle;
                best = (shorter, report);
            }
            None => low = middle,
        }
    }
    best
}

/// Plays a run on its own thread, so that panics become reports.
pub fn on_a_runner(options: Options) -> Report {
    let thread = std::thread::Builder::new().name(RUNNER.to_owned());
    let thread = thread.spawn(move || run(options)).expect("a thread for a run");
    thread.join().expect("runs catch their panics")
}

/// The result of a search for a bug: for each first seed, the number of seeds, and the failure.
#[derive(Clone, Debug)]
pub struct Catch {
    /// `None` if it was not found.
    pub found: Vec<Option<(u64, Options, Report)>>,
}

/// A planted bug must be found within this number of seeds.
pub const CATCH_WITHIN: u64 = 2_000;

/// Looks for a bug from each of the `firsts`. `None` means that the bug is already in the code.
/// `servers` replaces each seed's own number of servers.
pub fn catch(bug: Option<Bug>, servers: Option<usize>, firsts: &[u64], jobs: usize) -> Catch {
    let found = firsts.iter().map(|&seed| {
        let options = Options { bug, servers, ..Options::of_seed(seed) };
        let hunt = Hunt { options, runs: CATCH_WITHIN, within: None, jobs, first_only: true };
        let failure = hunt.play(|_, _| {}).failures.pop();
        failure.map(|(options, report)| (options.seed - seed + 1, options, report))
    });
    Catch { found: found.collect() }
}

impl Catch {
    /// The median number of seeds. `None` if the bug was missed.
    pub fn median(&self) -> Option<u64> {
        let mut counts: Vec<u64> = self.found.iter().flatten().map(|(count, ..)| *count).collect();
        counts.sort_unstable();
        (counts.len() == self.found.len()).then(|| counts[counts.len() / 2])
    }
}
