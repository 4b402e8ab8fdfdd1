//! Simulates Redis Cluster clients, which speak RESP to the production connections of the load
//! balancers. They follow redirections, but often begin at an arbitrary host, including one of a
//! replaced, removed or empty cluster.
//!
//! *Writers* add and read the keys of the [ledger](super::ledger), and push jobs to one queue for
//! each hash tag. *Workers* block on those queues. Each request must get exactly one reply, unless its
//! connection breaks, and that reply must be proper:
//!
//! | request | proper replies |
//! | --- | --- |
//! | `SET NX` of a new key | `OK` |
//! | `GET` of an acknowledged key | its value, or nil if the key has been written off |
//! | `RPUSH` | a length |
//! | `BLPOP` | a job that no other worker has got, or nil once its timeout has passed |
//! | any | `MOVED`, an error of an outage, or `CLUSTERDOWN` from a cluster that is not fully serving |

use std::collections::BTreeSet;

use model::shards::Stage;
use model::transaction::ReplyEncoding;
use raft::Time;

use super::deployment::Deployment;
use crate::jobs::{Output, Sending};
use crate::oracle::Violation;
use crate::shards::balancer::LoadBalancer;
use crate::shards::network::Network;
use crate::shards::request::parse_redirection;
use crate::shards::site::HOSTS;
use crate::shards::{TAGS, invariants};
use crate::transactions::{Value, take_resp};

const WRITERS: usize = 3;
const WORKERS: usize = 2;

/// A client gives a request up after this many redirections. After a restore, two shards may name
/// each other until the operator has repaired the deployment.
const MAX_REDIRECTIONS: usize = 5;

/// The timeout of a `BLPOP` that has one.
const POP_TIMEOUT_US: Time = 300_000;

const PROPER: &str = "every request gets exactly one proper reply";

#[derive(Default)]
pub(super) struct Clients {
    clients: [Client; WRITERS + WORKERS],
    /// Whether the push of each job, by its number, was acknowledged.
    pushed: Vec<bool>,
    delivered: BTreeSet<usize>,
    /// Once the clients are finishing, the hash tags that have not taken a write since then.
    unproven_tags: Option<BTreeSet<&'static str>>,
}

#[derive(Default)]
struct Client {
    connection: Option<Connection>,
    sent: Option<Sent>,
}

#[derive(Clone, Copy)]
struct Connection {
    cluster: usize,
    host: usize,
    process: u32,
}

#[derive(Clone, Copy)]
struct Sent {
    request: Request,
    at: Time,
    /// The position of the cluster's newest layout at that time.
    layout: usize,
    redirections: usize,
}

#[derive(Clone, Copy, Debug)]
enum Request {
    Set { key: usize, tag: &'static str },
    Get { key: usize },
    Push { job: usize, tag: &'static str },
    Pop { tag: &'static str, has_timeout: bool },
}

impl Clients {
    /// Ends the workload. The writers go on until every hash tag has taken a write, and every blocked
    /// worker has got a job.
    pub(super) fn finish(&mut self) {
        self.unproven_tags = Some(TAGS.into());
    }

    pub(super) fn are_finished(&self) -> bool {
        self.unproven_tags.as_ref().is_some_and(BTreeSet::is_empty)
            && self.clients.iter().all(|client| client.sent.is_none())
    }

    /// Lets some idle clients send their next request.
    pub(super) fn send(&mut self, deployment: &mut Deployment) {
        for number in 0..self.clients.len() {
            let rng = &mut deployment.network.rng;
            if self.clients[number].sent.is_some() || !rng.chance(25) {
                continue;
            }
            if self.clients[number].connection.is_none() || rng.chance(400) {
                let cluster = rng.below(deployment.network.clusters.len() as u64) as usize;
                let host = deployment.network.rng.below(HOSTS as u64) as usize;
                self.clients[number].connect(number, Some((cluster, host)), deployment);
            }
            if self.clients[number].connection.is_some()
                && let Some(request) = self.draw(number, deployment)
            {
                self.clients[number].send(number, request, 0, deployment);
            }
        }
    }

    fn draw(&mut self, number: usize, deployment: &mut Deployment) -> Option<Request> {
        let (rng, ledger) = (&mut deployment.network.rng, &mut deployment.ledger);
        let mut push = |tag| {
            self.pushed.push(false);
            Request::Push { job: self.pushed.len() - 1, tag }
        };
        if let Some(tags) = &self.unproven_tags {
            let awaited = self.clients.iter().find_map(|client| match client.sent?.request {
                Request::Pop { tag, .. } => Some(tag),
                _ => None,
            });
            return match tags.first().copied() {
                _ if number >= WRITERS => None,
                Some(tag) => Some(Request::Set { key: ledger.add(tag), tag }),
                None => awaited.map(push),
            };
        }
        let tag = *rng.pick(&TAGS);
        Some(match rng.below(10) {
            kind if number >= WRITERS => Request::Pop { tag, has_timeout: kind < 3 },
            0 => push(tag),
            1..5 => Request::Set { key: ledger.add(tag), tag },
            _ => {
                let keys = Some(ledger.required()).filter(|keys| !keys.is_empty())?;
                Request::Get { key: *rng.pick(&keys) }
            }
        })
    }

    /// Checks what the load balancers have written to the clients.
    pub(super) fn receive(&mut self, deployment: &mut Deployment) -> Result<(), Violation> {
        for output in deployment.network.take_client_outputs() {
            match output {
                Output::Written(number, text) => self.handle_reply(number, &text, deployment)?,
                Output::Closed(number, _) => self.clients[number].connect(number, None, deployment),
                Output::Call(_) | Output::Unknown(_) => {}
            }
        }
        for client in &mut self.clients {
            if client.balancer(&mut deployment.network).is_none() {
                *client = Client::default();
            }
        }
        Ok(())
    }

    fn handle_reply(
        &mut self,
        number: usize,
        text: &[u8],
        deployment: &mut Deployment,
    ) -> Result<(), Violation> {
        let client = &mut self.clients[number];
        let line = String::from_utf8_lossy(text);
        let mut rest = text;
        let reply = take_resp(ReplyEncoding::Resp2, &mut rest).filter(|_| rest.is_empty());
        let (Some(sent), Some(Connection { cluster, .. }), Some(reply)) =
            (client.sent.take(), client.connection, reply)
        else {
            return Err(Violation::new(PROPER, format!("client {number} did not expect {line:?}")));
        };
        deployment.network.replies += 1;
        if let Some((_, owner)) = line.trim_end().strip_prefix("-MOVED ").map(parse_redirection) {
            let owner = deployment.network.locate(owner);
            client.connect(number, owner, deployment);
            if sent.redirections < MAX_REDIRECTIONS {
                client.send(number, sent.request, sent.redirections + 1, deployment);
            }
            return Ok(());
        }
        match self.accept(sent, cluster, &reply, deployment) {
            true => Ok(()),
            false => {
                let request = sent.request.line(deployment);
                Err(Violation::new(PROPER, format!("cluster {cluster}: {request}: {line:?}")))
            }
        }
    }

    /// Records the reply of `cluster` to a request. Returns whether the reply is proper.
    fn accept(
        &mut self,
        sent: Sent,
        cluster: usize,
        reply: &Value,
        deployment: &mut Deployment,
    ) -> bool {
        let Deployment { network, ledger, has_had_disaster, .. } = deployment;
        match (sent.request, reply) {
            (_, Value::Error(code)) if code == "CLUSTERDOWN" => {
                network.clusters[cluster].layouts[sent.layout..].iter().any(|layout| {
                    layout
                        .as_ref()
                        .is_none_or(|it| it.stage != Stage::Active || !it.moves.missing.is_empty())
                })
            }
            (_, Value::Error(code)) => {
                ["LOADING", "TRYAGAIN", "UNKNOWN"].iter().any(|it| code == it)
            }
            (Request::Set { key, tag }, Value::Ok) => {
                ledger.acknowledge(key);
                self.unproven_tags.iter_mut().for_each(|tags| _ = tags.remove(tag));
                true
            }
            (Request::Get { key }, Value::Bulk(value)) => *value == key.to_string(),
            (Request::Get { key }, Value::Nil) => !ledger.is_required(key),
            (Request::Push { job, .. }, Value::Integer(_)) => {
                self.pushed[job] = true;
                true
            }
            (Request::Pop { has_timeout, .. }, Value::Nil) => {
                has_timeout && network.now.mono_us >= sent.at + POP_TIMEOUT_US
            }
            (Request::Pop { .. }, Value::Array(parts)) => match &parts[..] {
                [_, Value::Bulk(job)] => {
                    self.delivered.insert(invariants::job_number(job)) || *has_had_disaster
                }
                _ => false,
            },
            _ => false,
        }
    }

    /// Checks that each acknowledged job has been delivered, is queued or is in doubt.
    pub(super) fn check_jobs(&self, deployment: &Deployment) -> Result<(), Violation> {
        let mut jobs = self.delivered.clone();
        for cluster in deployment.live_clusters() {
            for tag in TAGS {
                jobs.extend(invariants::stored_jobs(cluster.keystore(), 0, &format!("{tag}jobs")));
            }
        }
        let lost = (0..self.pushed.len()).find(|job| self.pushed[*job] && !jobs.contains(job));
        match lost.filter(|_| !deployment.has_had_disaster) {
            Some(job) => Err(Violation::new("no operator's command loses a job", format!("{job}"))),
            None => Ok(()),
        }
    }
}

impl Client {
    /// Returns the load balancer to which the client is connected, unless its process has ended.
    fn balancer<'a>(&self, network: &'a mut Network) -> Option<&'a mut LoadBalancer> {
        let Connection { cluster, host, process } = self.connection?;
        network.clusters[cluster].balancers[host].as_mut().filter(|it| it.process == process)
    }

    /// Closes the client's connection, and tries to connect to the host `to` of a cluster.
    fn connect(&mut self, number: usize, to: Option<(usize, usize)>, deployment: &mut Deployment) {
        let Deployment { network, exposed, .. } = deployment;
        self.balancer(network).into_iter().for_each(|it| _ = it.port.hang_up(number));
        *self = Client::default();
        let Some((cluster, host)) = to else { return };
        let is_shard = network.clusters[cluster].layout().is_some_and(|it| it.is_established());
        if let Some(balancer) = &mut network.clusters[cluster].balancers[host]
            && (is_shard || exposed.contains(&cluster))
        {
            balancer.port.accept(number);
            self.connection = Some(Connection { cluster, host, process: balancer.process });
        }
    }

    fn send(
        &mut self,
        number: usize,
        request: Request,
        redirections: usize,
        deployment: &mut Deployment,
    ) {
        let Some(Connection { cluster, .. }) = self.connection else { return };
        let line = request.line(deployment);
        let network = &mut deployment.network;
        let (at, layout) = (network.now.mono_us, network.clusters[cluster].layouts.len() - 1);
        if let Some(balancer) = self.balancer(network) {
            balancer.port.send(number, Sending::line(&line), ReplyEncoding::Resp2);
            self.sent = Some(Sent { request, at, layout, redirections });
        }
    }
}

impl Request {
    fn line(self, deployment: &Deployment) -> String {
        match self {
            Request::Set { key, .. } => format!("SET {} {key} NX", deployment.ledger.name(key)),
            Request::Get { key } => format!("GET {}", deployment.ledger.name(key)),
            Request::Push { job, tag } => format!("RPUSH {tag}jobs {job}"),
            Request::Pop { tag, has_timeout } => {
                let timeout_us = if has_timeout { POP_TIMEOUT_US } else { 0 };
                format!("BLPOP {tag}jobs {}", timeout_us as f64 / 1e6)
            }
        }
    }
}
