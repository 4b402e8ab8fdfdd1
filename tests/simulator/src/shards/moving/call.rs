//! A client's command, which follows redirections until a shard executes it.

use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::request::Request;
use model::transaction::{Builder, Reply, ReplyEncoding, ReplyShape, Transaction};
use replica::requests::Now;

use crate::oracle::Violation;
use crate::rng::Rng;
use crate::shards::cluster::{Cluster, Pending};

/// The hash tags of all keys. An even division of the slots gives each shard some of them.
pub(super) const TAGS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];

/// Redirections follow the handovers, so more than this many mean that they go in a circle.
const MAX_REDIRECTIONS: usize = 10;

/// What all actors of the scene share.
pub(super) struct Network {
    pub(super) now: Now,
    pub(super) rng: Rng,
    /// All clusters, including those that have been replaced.
    pub(super) clusters: Vec<Cluster>,
    /// Whether flushes and restores can make any reply possible.
    pub(super) may_lose_data: bool,
    /// The number of replies that clients have received.
    pub(super) replies: usize,
}

pub(super) fn transaction(args: &[impl AsRef<[u8]>]) -> Transaction {
    let mut builder = Builder::default();
    builder.then(args);
    let body = builder.body(ReplyShape::Single, 0);
    Transaction::new(body, ReplyEncoding::Packed, DEFAULT_MAX_VALUE_BYTES)
        .expect("the command is valid")
}

pub(super) fn request(args: &[impl AsRef<[u8]>]) -> Request {
    Request::Transaction(transaction(args))
}

pub(super) struct Call {
    transaction: Transaction,
    /// The cluster to which the command goes next, or that has executed it.
    pub(super) cluster: usize,
    pending: Option<Pending>,
    redirections: usize,
}

/// How a command has ended.
pub(super) enum Ending {
    Replied(Reply),
    /// The command failed, and may or may not have been executed.
    Unknown,
}

impl Call {
    pub(super) fn new(transaction: Transaction, cluster: usize) -> Call {
        Call { transaction, cluster, pending: None, redirections: 0 }
    }

    /// Sends the command or looks for its reply. Returns how it has ended, once it has.
    pub(super) fn advance(&mut self, network: &mut Network) -> Result<Option<Ending>, Violation> {
        let Network { now, rng, clusters, may_lose_data, replies } = network;
        let Some(pending) = &self.pending else {
            while !clusters[self.cluster].is_running() {
                self.cluster = rng.below(clusters.len() as u64) as usize;
            }
            let request = Request::Transaction(self.transaction.clone());
            self.pending = clusters[self.cluster].submit(*now, request, rng);
            return Ok(None);
        };
        let Some(result) = pending.poll_packed() else { return Ok(None) };
        self.pending = None;
        *replies += 1;
        let Some(Reply::Error(error)) = &result else {
            return Ok(Some(result.map_or(Ending::Unknown, Ending::Replied)));
        };
        let error = String::from_utf8_lossy(error);
        let Some(owner) = error.strip_prefix("MOVED ").and_then(|it| it.rsplit_once(' ')) else {
            return match error.starts_with("OOM") || *may_lose_data {
                true => Ok(Some(Ending::Unknown)),
                false => Err(Violation::new("a move causes no errors", error.into_owned())),
            };
        };
        let is_named = |number: &usize| Cluster::host_of(*number).client.to_string() == owner.1;
        self.cluster = (0..clusters.len()).find(is_named).expect("the owner is a cluster");
        self.redirections += 1;
        match self.redirections {
            ..=MAX_REDIRECTIONS => Ok(None),
            _ if *may_lose_data => Ok(Some(Ending::Unknown)),
            _ => Err(Violation::new("redirections lead to the owner", error.into_owned())),
        }
    }
}
