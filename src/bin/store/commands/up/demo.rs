//! `store up --demo`: kills the leader under a gentle load and a job queue. It measures the pause
//! that a client sees, and counts the jobs.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use client::{Cluster, Error, Options};
use cluster::status::Status;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::demo_queue::Running;
use crate::cluster::{access, query};
use crate::data_dir::DataDir;
use crate::output::{CommandResult, Failure, prompt, say};

/// The data set: `demo:1`, `demo:2` and so on.
const ITEMS: usize = 1000;

/// The time between two requests of the load.
const BEAT: Duration = Duration::from_millis(10);

/// How long the load runs before the leader is killed, and after.
const PHASE: Duration = Duration::from_secs(3);

/// Whoever waits longer for an answer gives up.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Shows what happens when the leader dies. `bring_back` starts the killed server again.
///
/// # Errors
/// The cluster does not answer, or is too small to lose a server.
pub(crate) fn run(
    data_dir: &DataDir,
    lb: SocketAddr,
    bring_back: impl FnOnce(&str) -> CommandResult,
) -> CommandResult {
    // A plain connection to the load balancer, like that of any memcached client.
    let options = Options { deadline: TIMEOUT, access: access::access(), ..Options::default() };
    let client = Cluster::with_servers(vec![lb], options);
    let failed = |error: Error| Failure::unreachable(format!("the demo ends: {error}"));
    query::wait_for(fill(&client))?.map_err(failed)?;
    say!("Demo: {ITEMS} items are stored, demo:1 to demo:{ITEMS}. A client reads and writes them.");
    let queue = Running::start(lb);
    let calm = query::wait_for(load(&client))?.map_err(failed)?;
    say!("{calm}\n");

    let status = || query::status(&[lb]).map_err(Failure::unreachable);
    let (name, pid) = victim(data_dir, &status()?)?;
    if prompt::is_possible() {
        prompt::wait_for_enter(&format!("Press Enter to kill the leader, {name}: "))?;
    }
    kill(Pid::from_raw(pid as i32), Signal::SIGKILL)
        .map_err(|error| Failure::refused(format!("{name} (pid {pid}) is not killed: {error}")))?;
    let rough = query::wait_for(load(&client))?.map_err(failed)?;
    let next = leader(&status()?)?;
    say!("{name} (pid {pid}) was killed, and {next} leads now. The client saw no error:");
    say!("{rough}\n");
    let counted = queue.finish();
    bring_back(&name)?;
    say!("{name} is back, and catches up from its own data.\n");
    counted
}

async fn fill(client: &Cluster) -> Result<(), Error> {
    for number in 1..=ITEMS {
        client.set(format!("demo:{number}"), format!("value {number}")).await?;
    }
    Ok(())
}

/// What a client has seen.
struct Seen {
    requests: usize,
    median: Duration,
    longest: Duration,
}

impl std::fmt::Display for Seen {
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

/// Writes and reads in turn for a while.
async fn load(client: &Cluster) -> Result<Seen, Error> {
    let began = Instant::now();
    let mut times = Vec::new();
    while began.elapsed() < PHASE {
        let key = format!("demo:{}", times.len() / 2 % ITEMS + 1);
        let asked = Instant::now();
        match times.len() % 2 {
            0 => client.set(&key, "another value").await?,
            _ => drop(client.get(&[&key]).await?),
        }
        times.push(asked.elapsed());
        tokio::time::sleep(BEAT).await;
    }
    times.sort_unstable();
    let (requests, median) = (times.len(), times[times.len() / 2]);
    Ok(Seen { requests, median, longest: times[requests - 1] })
}

/// The leader's name.
fn leader(status: &Status) -> CommandResult<String> {
    status.leader.clone().ok_or_else(|| Failure::unreachable("the cluster has no leader"))
}

/// The leader's name and process, if it runs on this folder and others can take over.
fn victim(data_dir: &DataDir, status: &Status) -> CommandResult<(String, u32)> {
    let name = leader(status)?;
    let live = status.servers.values().filter(|server| server.state.is_live()).count();
    if live < 3 {
        return Err(Failure::refused("the demo needs three servers: with fewer, none takes over"));
    }
    match data_dir.node(&name).running() {
        Some(pid) => Ok((name, pid)),
        None => Err(Failure::refused(format!("{name} leads, and does not run on this folder"))),
    }
}
