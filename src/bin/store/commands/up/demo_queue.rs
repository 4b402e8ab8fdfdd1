//! The job queue of `store up --demo`. It runs on a thread, so it is busy when the leader dies.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use client::transfer::redis::{Queue, SourceError};
use tokio::task::JoinSet;

use crate::cluster::{access, query};
use crate::output::{CommandResult, Failure, say};

const KEY: &str = "demo:jobs";
const PRODUCERS: usize = 2;
const WORKERS: usize = 4;

/// The time between two jobs of a producer.
const BEAT: Duration = Duration::from_millis(10);

/// The timeout of a worker's `BRPOP`.
const WAIT: Duration = Duration::from_millis(500);

/// The jobs that a client has added or taken.
type Jobs = Result<Vec<usize>, SourceError>;

/// Producers and workers that are running.
pub(super) struct Running {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<CommandResult<Tally>>,
}

impl Running {
    pub(super) fn start(lb: SocketAddr) -> Running {
        say!("{PRODUCERS} producers push jobs to {KEY}, and {WORKERS} workers wait in BRPOP.");
        let is_over = Arc::<AtomicBool>::default();
        let told = Arc::clone(&is_over);
        let failed =
            move |error| Failure::unreachable(format!("the demo's queue ends at {lb}: {error}"));
        let thread = std::thread::spawn(move || query::wait_for(run(lb, told))?.map_err(failed));
        Running { is_over, thread }
    }

    /// Stops the producers, lets the workers empty the queue, and tells what became of the jobs.
    pub(super) fn finish(self) -> CommandResult {
        self.is_over.store(true, Ordering::Relaxed);
        let ended = self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let Tally { pushed, taken, lost, repeated } = ended?;
        say!("The producers and workers kept their connections:");
        say!("  {pushed} jobs were pushed and {taken} taken: {lost} lost, {repeated} repeated\n");
        match lost + repeated {
            0 => Ok(()),
            _ => Err(Failure::refused(format!("unless another client uses {KEY}, that is a bug"))),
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

async fn run(lb: SocketAddr, is_over: Arc<AtomicBool>) -> Result<Tally, SourceError> {
    let access = access::access();
    let open = || Queue::open(lb, &access, KEY);
    // An interrupted demo may have left jobs.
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
        tokio::time::sleep(BEAT).await;
    }
    Ok(pushed)
}

async fn work(mut queue: Queue, are_all_pushed: Arc<AtomicBool>) -> Jobs {
    let mut taken = Vec::new();
    loop {
        let may_end = are_all_pushed.load(Ordering::Relaxed);
        match queue.pop(WAIT).await? {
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
