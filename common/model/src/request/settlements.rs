//! What a node tells the cluster about the replies to its blocking pops.
//! `commands/families/unacked` has the idea.

use serde::{Deserialize, Serialize};

use super::channels::transaction;
use crate::transaction::Transaction;

/// Delivery tags, by what has become of their replies. They may be sent more than once.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Settlements {
    /// The client has got the reply, so the cluster forgets the elements.
    pub acked: Vec<u64>,
    /// No client has got it, so they go back into their queue.
    pub requeued: Vec<u64>,
}

impl Settlements {
    /// The number of tags.
    pub fn len(&self) -> usize {
        self.acked.len() + self.requeued.len()
    }

    /// Whether there is no tag.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds those of `other`.
    pub fn extend(&mut self, other: Settlements) {
        self.acked.extend(other.acked);
        self.requeued.extend(other.requeued);
    }

    /// The transaction that carries them out.
    pub fn transaction(&self) -> Transaction {
        let pack = |tags: &[u64]| Vec::from_iter(tags.iter().flat_map(|tag| tag.to_be_bytes()));
        transaction(&[&b"unacked.settle"[..], &pack(&self.acked), &pack(&self.requeued)])
    }
}
