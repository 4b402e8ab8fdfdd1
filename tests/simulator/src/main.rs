//! The command-line interface of the simulator, run with `cargo simulate`.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};
use simulator::mutants::{self, Mutant, Workshop};
use simulator::{
    BUGS, Bug, CATCH_WITHIN, Counts, FaultSet, Hunt, JobCounts, Options, Report, SLOW, ShardCounts,
    Slow, Tally, WatchCounts,
};

#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

/// Default number of runs.
const RUNS: u64 = 300;

/// The first seeds for the search for each planted bug.
const FIRST_SEEDS: [u64; 5] = [1, 10_001, 20_001, 30_001, 40_001];

/// These bugs need a cluster that begins with a single server, which few seeds draw.
const NEED_ONE_SERVER: [&str; 3] =
    ["direct-runs-twice", "given-back-pop-hangs", "resumed-repair-refused"];

/// The name that switches no bug on.
const NO_BUG: &str = "none";

/// Plays clusters on virtual time, with faults, and checks everything they do
#[derive(Parser)]
#[command(name = "cargo simulate", bin_name = "cargo simulate")]
struct Arguments {
    /// The first seed; without other options, only this one is played
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds to play
    #[arg(long)]
    runs: Option<u64>,
    /// Play seeds for this time
    #[arg(long)]
    minutes: Option<f64>,
    /// Plant a bug, and stop at the first seed that finds it. With several, separated by commas: print
    /// a table. With `all`: look for each from five first seeds. With `none`: play the build that has
    /// the bugs, with all of them switched off
    #[arg(long, value_name = "NAME")]
    bug: Option<String>,
    /// List the bugs that can be planted
    #[arg(long)]
    list_bugs: bool,
    /// Compile the product with each bug that is a patch
    #[arg(long)]
    check_bugs: bool,
    /// The bug of `--bug` is switched on in the product. Print its row of the table, or look for it.
    #[arg(long, hide = true, value_name = "HOW")]
    mutated: Option<Mutated>,
    /// Allow only these kinds of faults, separated by commas, or `none`
    #[arg(long, value_name = "KINDS")]
    faults: Option<FaultSet>,
    /// Number of servers, instead of the seed's own
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    servers: Option<u8>,
    /// End all faults at this virtual time, if that is earlier than the seed's own
    #[arg(long, value_name = "MS")]
    until_ms: Option<u64>,
    /// Play one long run, in which servers join, leave, die and return
    #[arg(long, value_name = "SECONDS")]
    churn: Option<u64>,
    /// Play without faults, but with something slow: crowd, network, logs, all-disks;
    /// leader-disk, leader-cpu,
    /// leader-network or leader-loss, or the same of a follower
    #[arg(long, value_name = "WHAT")]
    slow: Option<Slow>,
    /// Play each kind of `--slow`, with three servers and with five
    #[arg(long, conflicts_with_all = ["slow", "servers", "seed"])]
    all_slow: bool,
    /// Play without faults and clients
    #[arg(long)]
    idle: bool,
    /// Play only the scenes that precede the main cluster, such as those with shards
    #[arg(long)]
    scenes_only: bool,
    /// Print all events of the run of `--seed`
    #[arg(long)]
    trace: bool,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Mutated {
    Hunt,
    Row,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match simulate(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether the result is as expected.
fn simulate(arguments: &Arguments) -> Result<bool, String> {
    let name = arguments.bug.as_deref().unwrap_or_default();
    let bug = Bug::named(name);
    if arguments.list_bugs {
        print_bugs()?;
        return Ok(true);
    } else if arguments.check_bugs {
        workshop()?.check()?;
        return Ok(true);
    } else if arguments.mutated == Some(Mutated::Row) {
        return Ok(print_row(name, bug, arguments.seed, arguments.jobs));
    } else if name == "all" || name.contains(',') {
        return print_table(name, arguments.jobs);
    } else if !name.is_empty() && bug.is_none() && arguments.mutated.is_none() {
        let arguments = std::env::args_os().skip(1);
        return run_mutant(&mut workshop()?, name, arguments.chain(["--mutated=hunt".into()]));
    }
    let name = if name == NO_BUG { "" } else { name };
    let is_planted = !name.is_empty();
    let options = Options {
        faults: arguments.faults.unwrap_or(FaultSet::ALL),
        faults_end_us: arguments.until_ms.map(|ms| ms * 1_000),
        servers: arguments.servers.map(usize::from),
        slow: arguments.slow,
        idle: arguments.idle,
        scenes_only: arguments.scenes_only,
        churn_us: arguments.churn.map(|seconds| seconds * 1_000_000),
        bug,
        ..Options::of_seed(arguments.seed.unwrap_or(1))
    };
    if arguments.trace {
        return Ok(print_trace(options));
    } else if arguments.all_slow {
        return Ok(play_all_slow(options) != is_planted);
    }
    let single = arguments.seed.is_some() && !is_planted;
    let runs = match (arguments.runs, arguments.minutes) {
        (Some(runs), _) => runs,
        (None, Some(_)) => u64::MAX,
        (None, None) if single => 1,
        (None, None) if is_planted => CATCH_WITHIN,
        (None, None) => RUNS,
    };
    let within = arguments.minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0));
    let hunt = Hunt { options, runs, within, jobs: arguments.jobs, first_only: is_planted };
    let is_clean = play(hunt, name);
    if is_planted && is_clean {
        println!("{name} was not found");
    }
    // A planted bug must be found.
    Ok(is_clean != is_planted)
}

/// Returns whether all runs had clients at work, and broke no rule.
fn play_all_slow(options: Options) -> bool {
    let mut is_clean = true;
    for slow in SLOW {
        for (servers, seed) in [(3, 1), (5, 3)] {
            let options = Options { slow: Some(slow), servers: Some(servers), seed, ..options };
            let Report { requests, violation, .. } = simulator::on_a_runner(options);
            is_clean &= requests > 1_000 && violation.is_none();
            let result = violation.map_or(format!("{requests} requests"), |it| it.to_string());
            println!("--slow {} --servers {servers} --seed {seed}: {result}", slow.name());
        }
    }
    is_clean
}

fn print_trace(options: Options) -> bool {
    let report = simulator::on_a_runner(Options { trace: true, ..options });
    for line in &report.trace {
        println!("{line}");
    }
    print_run(&report);
    report.violation.is_none()
}

fn print_run(report: &Report) {
    println!(
        "{} servers, {} rounds, {} ms simulated, {} events, {} requests, {} entries committed; faults: {}",
        report.servers,
        report.rounds,
        report.simulated_us / 1_000,
        report.events,
        report.requests,
        report.committed,
        report.faults
    );
}

/// Plays the runs. Returns whether none broke a rule.
fn play(hunt: Hunt, bug: &str) -> bool {
    let bar = progress(&hunt);
    let mut failures = 0;
    let mut played = 0_u64;
    let tally = hunt.play(|options, report| {
        played += 1;
        bar.inc(1);
        if let Some(violation) = &report.violation {
            failures += 1;
            bar.set_message(format!("{failures} failed"));
            if !hunt.first_only {
                bar.suspend(|| println!("seed {}: {violation}", options.seed));
            }
        } else if bar.is_hidden() && hunt.runs >= 1_000 && played.is_multiple_of(1_000) {
            println!("{played} runs, {failures} failed");
        }
    });
    bar.finish_and_clear();
    for (options, report) in &tally.failures {
        print_shortest(*options, report, bug);
    }
    if tally.runs == 1 && tally.failures.is_empty() {
        print_run(&simulator::on_a_runner(hunt.options));
    }
    print_tally(&tally);
    tally.failures.is_empty()
}

fn progress(hunt: &Hunt) -> ProgressBar {
    if !std::io::stderr().is_terminal() || hunt.runs == 1 {
        return ProgressBar::hidden();
    }
    let bar = match hunt.runs {
        u64::MAX => ProgressBar::new_spinner(),
        runs => ProgressBar::new(runs),
    };
    let style = ProgressStyle::with_template("{elapsed_precise} [{bar:40}] {pos}/{len} runs {msg}");
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

fn print_shortest(options: Options, report: &Report, bug: &str) {
    let (shortest, report) = simulator::shrink(options, report);
    let Some(violation) = &report.violation else { return };
    println!("\nseed {} breaks a rule: {violation}", options.seed);
    let mut command =
        format!("cargo simulate --seed {} --faults {}", options.seed, shortest.faults);
    if let Some(length) = shortest.churn_us {
        command += &format!(" --churn {}", length / 1_000_000);
    }
    if let Some(slow) = shortest.slow {
        command += &format!(" --slow {}", slow.name());
    }
    if shortest.idle {
        command += " --idle";
    }
    if shortest.scenes_only {
        command += " --scenes-only";
    }
    if let Some(servers) = shortest.servers {
        command += &format!(" --servers {servers}");
    }
    if let Some(end) = shortest.faults_end_us {
        // Rounded up, because the end in whole milliseconds must not be earlier.
        command += &format!(" --until-ms {}", end.div_ceil(1_000));
    }
    if !bug.is_empty() {
        command += &format!(" --bug {bug}");
    }
    println!("  shortest found: {command} --trace");
}

fn print_tally(tally: &Tally) {
    println!(
        "{} runs, {} failed; {:.0} s simulated, {:.0} in one second of a processor; {} requests, {} events",
        tally.runs,
        tally.failures.len(),
        tally.simulated_us as f64 / 1e6,
        tally.speed(),
        tally.requests,
        tally.events
    );
    let Counts {
        applied,
        repeated,
        repeated_after_failover,
        outdated,
        partial_changes,
        aborted,
        series,
        dropped_series,
        collections,
        trees,
        moved_trees,
        chunked,
        continued,
        tree_series,
    } = tally.transactions;
    println!(
        "transactions: {applied} applied, {repeated} repeated ({repeated_after_failover} after a \
         failover), {outdated} outdated, {aborted} aborted by WATCH; \
         {partial_changes} partial changes; {series} series, {dropped_series} dropped"
    );
    let [runs, tree_runs, series_runs] = tally.collection_runs;
    println!(
        "collections: {collections} changes in {runs} runs, {trees} of trees in {tree_runs} runs, \
         {tree_series} series in {series_runs} runs; {moved_trees} moved, {continued} continued; \
         {chunked} of strings"
    );
    let WatchCounts {
        events,
        long_hashes,
        listings,
        too_old,
        from_edge,
        from_future,
        timed_expiries,
    } = tally.watches;
    println!(
        "watches: {events} events ({long_hashes} of long hashes), {listings} listings, {too_old} \
         too old, {from_edge} from the edge, {from_future} from the future, {timed_expiries} timed \
         expiries"
    );
    let JobCounts {
        runs,
        elements,
        failovers,
        timeouts,
        in_doubt,
        messages,
        aborted,
        cached,
        follow_ups,
    } = tally.jobs;
    println!(
        "queues and channels: {elements} elements and {messages} messages in {runs} runs; \
         {failovers} waits through a failover, {timeouts} timeouts, {in_doubt} pops in doubt, \
         {aborted} aborted; {cached} reads from caches; {follow_ups} follow-ups"
    );
    let ShardCounts { replies, forwarded, given_back, replayed, probes, probe_hits, upgrades } =
        tally.shards;
    println!(
        "shards: {replies} replies; {forwarded} batches forwarded, {given_back} given back, \
         {replayed} replayed; {probes} probes, {probe_hits} of applied writes; {upgrades} upgrades"
    );
}

fn print_bugs() -> Result<(), String> {
    for (name, _, what) in BUGS {
        println!("{name:<26} {what}");
    }
    for Mutant { name, what, .. } in Mutant::all(&mutants::root())? {
        println!("{name:<26} {what}");
    }
    Ok(())
}

fn workshop() -> Result<Workshop, String> {
    Workshop::open().map_err(|error| format!("no place to make mutants: {error}"))
}

/// Runs the simulator with this bug of the product. Returns whether the result is as expected.
fn run_mutant(
    workshop: &mut Workshop,
    name: &str,
    arguments: impl Iterator<Item = OsString>,
) -> Result<bool, String> {
    if name != NO_BUG && !Mutant::all(&mutants::root())?.iter().any(|mutant| mutant.name == name) {
        return Err(format!("there is no bug `{name}`: `cargo simulate --list-bugs` names them"));
    }
    let status = workshop.simulator(name)?.args(arguments).status();
    match status.map_err(|error| format!("{name}: {error}"))?.code() {
        Some(0) => Ok(true),
        Some(1) => Ok(false),
        code => Err(format!("the simulator with {name} ended with {code:?}")),
    }
}

/// Looks for the bugs with these names, or for all. Returns whether every one was found.
fn print_table(names: &str, jobs: usize) -> Result<bool, String> {
    let mutants = Mutant::all(&mutants::root())?;
    let mutants = mutants.iter().map(|mutant| &*mutant.name);
    let seed = (names != "all").then_some(FIRST_SEEDS[0]);
    let names: Vec<_> = match names {
        "all" => BUGS.iter().map(|(name, ..)| *name).chain(mutants).collect(),
        names => names.split(',').collect(),
    };
    println!("| bug | median seeds | seeds from {:?} | found as |", first_seeds(seed));
    println!("| --- | --- | --- | --- |");
    let mut workshop = workshop()?;
    let mut all = true;
    for name in names {
        all &= match Bug::named(name) {
            Some(bug) => print_row(name, Some(bug), seed, jobs),
            None => {
                let arguments = ["--bug", name, "--mutated=row", "--jobs", &jobs.to_string()];
                let seed = seed.map(|seed| OsString::from(format!("--seed={seed}")));
                let arguments = arguments.map(OsString::from).into_iter().chain(seed);
                run_mutant(&mut workshop, name, arguments)?
            }
        };
    }
    Ok(all)
}

/// This seed, or else all usual ones.
fn first_seeds(seed: Option<u64>) -> Vec<u64> {
    seed.map_or_else(|| FIRST_SEEDS.to_vec(), |seed| vec![seed])
}

/// Prints a row of the table. Returns whether the bug was found from each first seed.
fn print_row(name: &str, bug: Option<Bug>, seed: Option<u64>, jobs: usize) -> bool {
    let servers = NEED_ONE_SERVER.contains(&name).then_some(1);
    let catch = simulator::catch(bug, servers, &first_seeds(seed), jobs);
    let count = |found: &Option<(u64, _, _)>| match found {
        Some((count, ..)) => count.to_string(),
        None => "-".to_owned(),
    };
    let counts: Vec<_> = catch.found.iter().map(count).collect();
    let first = catch.found.iter().flatten().next();
    let rule = first.and_then(|(.., report)| report.violation.as_ref()).map_or("", |v| v.rule);
    let median = catch.median().map_or("missed".to_owned(), |median| median.to_string());
    println!("| {name} | {median} | {} | {rule} |", counts.join(", "));
    catch.median().is_some()
}
