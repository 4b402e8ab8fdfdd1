//! A client's command, which follows redirections until a shard executes it.
//!
//! The command goes to a server's own port, where nothing is forwarded. A shard of release 1.1.0
//! redirects it with `MOVED`. A newer one only says that the key is on another shard, and the client
//! then goes to the owner that this shard's layout names.

use model::request::Request;
use model::response::Refusal;
use model::shards::slot_of;
use model::transaction::{Reply, Transaction};

use crate::oracle::Violation;
use crate::shards::network::Network;
use crate::shards::request::{Pending, parse_redirection};
use crate::shards::site::Site;

/// Redirections follow the handovers, so more than this many mean that they go in a circle.
const MAX_REDIRECTIONS: usize = 10;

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
        let Network { now, rng, clusters, may_lose_data, replies, .. } = network;
        let Some(pending) = &self.pending else {
            while !clusters[self.cluster].is_running() {
                self.cluster = rng.below(clusters.len() as u64) as usize;
            }
            let request = Request::Transaction(self.transaction.clone());
            self.pending = clusters[self.cluster].submit(*now, request, rng);
            return Ok(None);
        };
        let Some(result) = pending.poll_result() else { return Ok(None) };
        self.pending = None;
        *replies += 1;
        let owner = match result {
            Err(Refusal::OtherShard) => {
                let layout = clusters[self.cluster].layout().expect("the cluster is a shard");
                let (_, key) = self.transaction.keys().next().expect("only keys have owners");
                layout.owner_of(slot_of(key)).hosts[0].client
            }
            Err(_) => return Ok(Some(Ending::Unknown)),
            Ok(Reply::Error(error)) => {
                let error = String::from_utf8_lossy(&error);
                match error.strip_prefix("MOVED ").map(parse_redirection) {
                    Some((_, owner)) => owner,
                    None if error.starts_with("OOM") || *may_lose_data => {
                        return Ok(Some(Ending::Unknown));
                    }
                    None => {
                        return Err(Violation::new("a move causes no errors", error.into_owned()));
                    }
                }
            }
            Ok(reply) => return Ok(Some(Ending::Replied(reply))),
        };
        // In this scene, each cluster has a site of its own, with the same number.
        self.cluster = Site::locate(owner).0;
        self.redirections += 1;
        match self.redirections {
            ..=MAX_REDIRECTIONS => Ok(None),
            _ if *may_lose_data => Ok(Some(Ending::Unknown)),
            _ => Err(Violation::new(
                "redirections lead to the owner",
                format!("{:?}", self.transaction),
            )),
        }
    }
}
