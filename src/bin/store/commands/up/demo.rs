//! `store up --demo`: kills the leader while a light load and a job queue are running. The demo
//! measures the pause that a client sees, and checks that no job is lost or repeated.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use client::{Cluster, Error, Options};
use client_tools::transfer::redis::{Queue, SourceError};
use cluster::status::Status;
use host::data_dir::DataDir;
use host::operator::{access, query};
use host::output::{self, CommandResult, Failure, say};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::task::JoinSet;

/// The number of items in the data set: `demo:1`, `demo:2` and so on.
const ITEM_COUNT: usize = 1000;

/// The pause between two requests of the load.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// How long the load runs before the leader is killed, and again afterwards.
const PHASE_DURATION: Duration = Duration::from_secs(3);

/// The deadline for each request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the demo. `bring_back` restarts the killed server.
///
/// # Errors
/// Fails if the cluster does not reply, or is too small to lose a server.
pub(crate) fn run(
    data_dir: &DataDir,
    lb: SocketAddr,
    bring_back: impl FnOnce(&str) -> CommandResult,
) -> CommandResult {
    // Use a plain connection to the load balancer, as any memcached client would.
    let options = Options { deadline: TIMEOUT, access: access::access(), ..Options::default() };
    let client = Cluster::with_servers(vec![lb], options);
    let failed = |error: Error| Failure::unreachable(format!("the demo ends: {error}"));
    query::block_on(store_items(&client))?.map_err(failed)?;
    say!(
        "Demo: {ITEM_COUNT} items are stored, demo:1 to demo:{ITEM_COUNT}. A client reads and writes them."
    );
    let queue = QueueDemo::start(lb);
    let before_kill = query::block_on(run_load(&client))?.map_err(failed)?;
    say!("{before_kill}\n");

    let status = || query::status(&[lb]).map_err(Failure::unreachable);
    let (name, pid) = leader_to_kill(data_dir, &status()?)?;
    if output::can_prompt() {
        output::wait_for_enter(&format!("Press Enter to kill the leader, {name}: "))?;
    }
    kill(Pid::from_raw(pid as i32), Signal::SIGKILL).map_err(|error| {
        Failure::refused(format!("{name} (pid {pid}) could not be killed: {error}"))
    })?;
    let after_kill = query::block_on(run_load(&client))?.map_err(failed)?;
    let next = leader(&status()?)?;
    say!("{name} (pid {pid}) was killed, and {next} leads now. The client saw no error:");
    say!("{after_kill}\n");
    let queue_result = queue.finish();
    bring_back(&name)?;
    say!("{name} is back, and catches up from its own data.\n");
    queue_result
}

async fn store_items(client: &Cluster) -> Result<(), Error> {
    for number in 1..=ITEM_COUNT {
        client.set(format!("demo:{number}"), format!("value {number}")).await?;
    }
    Ok(())
}

/// The request count and latencies that the client observed.
struct LatencyStats {
    requests: usize,
    median: Duration,
    longest: Duration,
}

impl std::fmt::Display for LatencyStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        write!(
            f,
            "  {} requests, half of them within {:.1} ms; the longest wait was {:.0} ms",
            self.requests,
            ms(self.median),
            ms(self.longest)
        )
    }
}

/// Alternates writes and reads for the duration of `PHASE`.
async fn run_load(client: &Cluster) -> Result<LatencyStats, Error> {
    let began = Instant::now();
    let mut times = Vec::new();
    while began.elapsed() < PHASE_DURATION {
        let key = format!("demo:{}", times.len() / 2 % ITEM_COUNT + 1);
        let asked = Instant::now();
        match times.len() % 2 {
            0 => client.set(&key, "another value").await?,
            _ => drop(client.get(&[&key]).await?),
        }
        times.push(asked.elapsed());
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
    times.sort_unstable();
    let requests = times.len();
    let median = times[times.len() / 2];
    Ok(LatencyStats { requests, median, longest: times[requests - 1] })
}

/// Returns the leader's name, or fails if there is no leader.
fn leader(status: &Status) -> CommandResult<String> {
    status.leader.clone().ok_or_else(|| Failure::unreachable("the cluster has no leader"))
}

/// Returns the leader's name and process id. Fails unless the leader runs in this data directory
/// and other servers can take over.
fn leader_to_kill(data_dir: &DataDir, status: &Status) -> CommandResult<(String, u32)> {
    let name = leader(status)?;
    let live = status.servers.values().filter(|server| server.state.is_live()).count();
    if live < 3 {
        return Err(Failure::refused(
            "the demo needs three servers: with fewer, no server can take over",
        ));
    }
    match data_dir.node(&name).running_pid() {
        Some(pid) => Ok((name, pid)),
        None => Err(Failure::refused(format!(
            "{name} is the leader, but does not run from this directory"
        ))),
    }
}

// The job queue of `store up --demo`. It runs on its own thread, so that it is active when the
// leader dies.

const QUEUE_KEY: &str = "demo:jobs";
const PRODUCERS: usize = 2;
const WORKERS: usize = 4;

/// The pause between two jobs of a producer.
const JOB_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout of a worker's `BRPOP`.
const POP_TIMEOUT: Duration = Duration::from_millis(500);

/// The ids of the jobs that a client has pushed or popped.
type Jobs = Result<Vec<usize>, SourceError>;

/// A handle to the running producers and workers.
pub(super) struct QueueDemo {
    stop_requested: Arc<AtomicBool>,
    thread: JoinHandle<CommandResult<Tally>>,
}

impl QueueDemo {
    pub(super) fn start(lb: SocketAddr) -> QueueDemo {
        say!(
            "{PRODUCERS} producers push jobs to {QUEUE_KEY}, and {WORKERS} workers wait in BRPOP."
        );
        let stop_requested = Arc::<AtomicBool>::default();
        let stop_flag = Arc::clone(&stop_requested);
        let failed =
            move |error| Failure::unreachable(format!("the demo's queue ends at {lb}: {error}"));
        let thread =
            std::thread::spawn(move || query::block_on(run_queue(lb, stop_flag))?.map_err(failed));
        QueueDemo { stop_requested, thread }
    }

    /// Stops the producers, lets the workers drain the queue, and reports lost or repeated jobs.
    pub(super) fn finish(self) -> CommandResult {
        self.stop_requested.store(true, Ordering::Relaxed);
        let ended = self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let Tally { pushed, taken, lost, repeated } = ended?;
        say!("The producers and workers kept their connections:");
        say!("  {pushed} jobs were pushed and {taken} taken: {lost} lost, {repeated} repeated\n");
        match lost + repeated {
            0 => Ok(()),
            _ => Err(Failure::refused(format!(
                "unless another client uses {QUEUE_KEY}, that is a bug"
            ))),
        }
    }
}

#[derive(PartialEq, Debug)]
struct Tally {
    pushed: usize,
    taken: usize,
    lost: usize,
    repeated: usize,
}

impl Tally {
    fn of(pushed: &[usize], taken: &[usize]) -> Tally {
        let distinct = BTreeSet::from_iter(taken);
        Tally {
            pushed: pushed.len(),
            taken: taken.len(),
            lost: pushed.iter().filter(|job| !distinct.contains(job)).count(),
            repeated: taken.len() - distinct.len(),
        }
    }
}

async fn run_queue(lb: SocketAddr, is_over: Arc<AtomicBool>) -> Result<Tally, SourceError> {
    // Prefer the cluster key to an anonymous connection, whose user may be restricted.
    let access = access::access();
    let access = access.otherwise().filter(|_| !access.is_by_tls()).unwrap_or(&access).clone();
    let open = || Queue::open(lb, &access, QUEUE_KEY);
    // An interrupted demo may have left jobs in the queue.
    open().await?.clear().await?;
    let are_all_pushed = Arc::<AtomicBool>::default();
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        workers.spawn(work(open().await?, Arc::clone(&are_all_pushed)));
    }
    let mut producers = JoinSet::new();
    for first in 0..PRODUCERS {
        producers.spawn(produce(open().await?, first, Arc::clone(&is_over)));
    }
    let pushed = jobs_of(producers).await?;
    are_all_pushed.store(true, Ordering::Relaxed);
    Ok(Tally::of(&pushed, &jobs_of(workers).await?))
}

async fn jobs_of(clients: JoinSet<Jobs>) -> Jobs {
    Ok(clients.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
}

async fn produce(mut queue: Queue, first: usize, is_over: Arc<AtomicBool>) -> Jobs {
    let mut pushed = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let job = first + pushed.len() * PRODUCERS;
        queue.push(job).await?;
        pushed.push(job);
        tokio::time::sleep(JOB_INTERVAL).await;
    }
    Ok(pushed)
}

async fn work(mut queue: Queue, are_all_pushed: Arc<AtomicBool>) -> Jobs {
    let mut taken = Vec::new();
    loop {
        // Read the flag before the pop. An empty pop then proves that no job is left.
        let may_end = are_all_pushed.load(Ordering::Relaxed);
        match queue.pop(POP_TIMEOUT).await? {
            None if may_end => return Ok(taken),
            job => taken.extend(job),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_job_does_not_hide_a_lost_one() {
        let tally = Tally::of(&[0, 1, 2], &[2, 0, 2]);
        assert_eq!(tally, Tally { pushed: 3, taken: 3, lost: 1, repeated: 1 });
    }
}
