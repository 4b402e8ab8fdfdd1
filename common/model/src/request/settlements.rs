//! Lets a node report to the cluster whether the replies to its blocking pops were delivered. See
//! `commands/families/unacked.rs` for the protocol.

use serde::{Deserialize, Serialize};

use super::channels::transaction;
use crate::transaction::{Reply, Transaction};

/// A node's report on which replies to blocking pops were delivered. Each attempt of a pop is
/// identified by its *delivery tag*. The report can safely be sent more than once.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Settlements {
    /// The tags whose replies reached the client. The cluster forgets their elements.
    pub acked: Vec<u64>,
    /// The tags whose replies reached no client. Their elements are returned to their queues.
    pub requeued: Vec<u64>,
}

impl Settlements {
    /// Returns the total number of tags.
    pub fn len(&self) -> usize {
        self.acked.len() + self.requeued.len()
    }

    /// Returns whether there are no tags.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds the tags of `other`.
    pub fn extend(&mut self, other: Settlements) {
        self.acked.extend(other.acked);
        self.requeued.extend(other.requeued);
    }

    /// Decodes the settlements that `transaction` applies. Returns `None` for any other transaction.
    pub fn from_transaction(transaction: &Transaction) -> Option<Settlements> {
        Settlements::unpack(transaction.single_command("unacked.settle")?.skip(1))
    }

    /// Builds the transaction that applies these settlements.
    pub fn transaction(&self) -> Transaction {
        let [acked, requeued] = self.pack();
        transaction(&[&b"unacked.settle"[..], &acked, &requeued])
    }

    /// Builds the reply with which a load balancer returns the settlements that it could not
    /// deliver, because their shards are down.
    pub fn undelivered(&self) -> Reply {
        Reply::Array(self.pack().map(Reply::bulk).into())
    }

    /// Decodes a reply of [`Settlements::undelivered`]. Returns `None` for any other reply.
    pub fn from_reply(reply: &Reply) -> Option<Settlements> {
        let Reply::Array(parts) = reply else { return None };
        Settlements::unpack(parts.iter().map_while(|part| match part {
            Reply::Bulk(tags) => Some(&tags[..]),
            _ => None,
        }))
    }

    fn pack(&self) -> [Vec<u8>; 2] {
        [&self.acked, &self.requeued]
            .map(|it| it.iter().flat_map(|tag| tag.to_be_bytes()).collect())
    }

    fn unpack<'a>(mut parts: impl Iterator<Item = &'a [u8]>) -> Option<Settlements> {
        let mut next = || match parts.next()?.as_chunks() {
            (tags, []) => Some(tags.iter().copied().map(u64::from_be_bytes).collect()),
            _ => None,
        };
        Some(Settlements { acked: next()?, requeued: next()? })
    }
}
