//! Simulates a producer and two workers on a queue that is too large to move in a single message.
//!
//! Like real nodes, the workers *settle* each pop, by acknowledging or requeueing it, at the shard
//! that executed the pop, even if the queue has moved in the meantime. Some pops are never settled.

use std::collections::BTreeMap;

use model::request::settlements::Settlements;
use model::shards::slot_of;
use model::transaction::Reply;
use raft::Time;

use super::call::{Call, Ending};
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::shards::cluster::Cluster;
use crate::shards::invariants::{job_number, stored_jobs};
use crate::shards::network::Network;
use crate::shards::request::transaction;

const KEY: &str = "{a}queue";

/// The producer first fills the queue with this many jobs, a few at a time.
const BACKLOG: usize = 200;

const JOB_BYTES: usize = 250;

pub(super) struct Queue {
    /// Whether the push of each job, by its number, was acknowledged.
    pushed: Vec<bool>,
    /// The push in flight, and the number of its first job.
    push: Option<(Call, usize)>,
    workers: [Worker; 2],
    /// The jobs whose pops were acknowledged.
    delivered: Vec<usize>,
    last_tag: u64,
    /// The number of pops that may still be left unsettled.
    abandons: u64,
    cluster: usize,
    /// Whether no further pushes and pops begin.
    pub(super) is_stopping: bool,
}

enum Worker {
    Idle,
    Popping { call: Call, tag: u64 },
    Settling { call: Call, due_at: Time },
}

impl Queue {
    pub(super) fn new(rng: &mut Rng) -> Queue {
        Queue {
            pushed: Vec::new(),
            push: None,
            workers: [Worker::Idle, Worker::Idle],
            delivered: Vec::new(),
            last_tag: 0,
            abandons: rng.chance(120).into(),
            cluster: 0,
            is_stopping: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.push.is_none() && self.workers.iter().all(|worker| matches!(worker, Worker::Idle))
    }

    pub(super) fn advance(&mut self, network: &mut Network) -> Result<(), Violation> {
        self.produce(network)?;
        for index in 0..self.workers.len() {
            let worker = std::mem::replace(&mut self.workers[index], Worker::Idle);
            self.workers[index] = self.work(worker, network)?;
        }
        Ok(())
    }

    fn produce(&mut self, network: &mut Network) -> Result<(), Violation> {
        let first = self.pushed.len();
        if self.push.is_none() && !self.is_stopping && (first < BACKLOG || network.rng.chance(15)) {
            self.pushed.resize(first + if first < BACKLOG { 20 } else { 1 }, false);
            let jobs = (first..self.pushed.len()).map(|number| format!("{number:JOB_BYTES$}"));
            let args = Vec::from_iter(["RPUSH", KEY].map(str::to_owned).into_iter().chain(jobs));
            self.push = Some((Call::new(transaction(&args), self.cluster), first));
        }
        if let Some((call, first)) = &mut self.push
            && let Some(ending) = call.advance(network)?
        {
            self.pushed[*first..].fill(matches!(ending, Ending::Replied(_)));
            (self.cluster, self.push) = (call.cluster, None);
        }
        Ok(())
    }

    fn work(&mut self, mut worker: Worker, network: &mut Network) -> Result<Worker, Violation> {
        match &mut worker {
            Worker::Idle if !self.is_stopping && network.rng.chance(30) => {
                self.last_tag += 1;
                let mut pop = transaction(&["BLPOP", KEY, "0"]);
                pop.delivery_tag = self.last_tag;
                return Ok(Worker::Popping {
                    call: Call::new(pop, self.cluster),
                    tag: self.last_tag,
                });
            }
            Worker::Idle => {}
            Worker::Popping { call, tag } => {
                if let Some(ending) = call.advance(network)? {
                    return Ok(self.settle(ending, *tag, call.cluster, network));
                }
            }
            // A settlement is repeated until it succeeds.
            Worker::Settling { call, due_at } => {
                if network.now.mono_us >= *due_at
                    && matches!(call.advance(network)?, Some(Ending::Replied(_)))
                {
                    return Ok(Worker::Idle);
                }
            }
        }
        Ok(worker)
    }

    /// Decides what becomes of a pop that `cluster` has answered.
    fn settle(
        &mut self,
        ending: Ending,
        tag: u64,
        cluster: usize,
        network: &mut Network,
    ) -> Worker {
        let mut settlements = Settlements::default();
        match ending {
            Ending::Replied(Reply::Array(_)) if self.abandons > 0 && network.rng.chance(200) => {
                self.abandons -= 1;
                return Worker::Idle;
            }
            Ending::Replied(Reply::Array(parts)) if network.rng.chance(500) => {
                let [_, Reply::Bulk(job)] = &parts[..] else { panic!("{parts:?} is not a pop") };
                self.delivered.push(job_number(job));
                settlements.acked.push(tag);
            }
            Ending::Replied(_) | Ending::Unknown => settlements.requeued.push(tag),
        }
        let due_at = network.now.mono_us + network.rng.below(200_000);
        Worker::Settling { call: Call::new(settlements.transaction(), cluster), due_at }
    }

    /// Checks that each job has been delivered, is queued or is in doubt at the owner of the queue.
    pub(super) fn check_ledger(&self, network: &Network) -> Result<(), Violation> {
        let holds_queue =
            |it: &&Cluster| it.layout().is_some_and(|it| it.holds(slot_of(KEY.as_bytes())));
        let keystore =
            network.clusters.iter().find(holds_queue).expect("every slot is served").keystore();
        let mut jobs = self.delivered.clone();
        jobs.extend(stored_jobs(keystore, 0, KEY));
        let mut counts = BTreeMap::<usize, usize>::new();
        jobs.into_iter().for_each(|job| *counts.entry(job).or_default() += 1);
        for (job, is_acknowledged) in self.pushed.iter().enumerate() {
            let count = counts.get(&job).copied().unwrap_or(0);
            if count > 1 || (count == 0 && *is_acknowledged) {
                return Err(Violation::new(
                    "a move neither loses nor duplicates a job",
                    format!("job {job} exists {count} times"),
                ));
            }
        }
        Ok(())
    }
}
