//! Tracks the batches of requests that a [forwarder](super) has sent to a server and that are
//! awaiting a reply.

use std::collections::BTreeMap;
use std::time::Duration;

use super::PendingBatch;

/// The batches awaiting a reply, keyed by the number of their latest attempt. `L` identifies the
/// server or link to which a batch was sent, and `J` is the forwarder's type for a batch (a *job*).
#[derive(Debug)]
pub struct InFlight<L, J> {
    last_number: u64,
    sent: BTreeMap<u64, (L, J)>,
}

impl<L: Copy + PartialEq, J: PendingBatch> InFlight<L, J> {
    /// Creates an empty set whose attempt numbers start above `last_number`. The numbers must
    /// differ from those used before a restart, because late replies to those attempts may still
    /// arrive.
    pub fn new(last_number: u64) -> Self {
        InFlight { last_number, sent: BTreeMap::new() }
    }

    /// Allocates the number for the next attempt.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Adds a batch that was sent to `over` with `number`.
    pub fn insert(&mut self, number: u64, over: L, job: J) {
        self.sent.insert(number, (over, job));
    }

    /// Removes and returns the batch to which `from` has replied. Returns `None` if attempt
    /// `number` was not sent to `from`, or is no longer awaiting a reply.
    pub fn take(&mut self, from: L, number: u64) -> Option<J> {
        if self.sent.get(&number)?.0 != from {
            return None;
        }
        self.sent.remove(&number).map(|(_, job)| job)
    }

    /// Removes the batches that match, in the order in which they were sent.
    pub fn take_if(&mut self, mut matches: impl FnMut(L, &mut J) -> bool) -> Vec<(L, J)> {
        let taken = self.sent.extract_if(.., |_, (over, job)| matches(*over, job));
        taken.map(|(_, sent)| sent).collect()
    }

    /// Removes the batches that have reached their deadline.
    pub fn take_overdue(&mut self, now: Duration) -> Vec<(L, J)> {
        self.take_if(|_, job| job.deadline() <= now)
    }

    /// Returns an iterator over all batches.
    pub fn jobs_mut(&mut self) -> impl Iterator<Item = &mut J> {
        self.sent.values_mut().map(|(_, job)| job)
    }

    /// Returns an iterator over the batches that were sent to `over`.
    pub fn sent_to(&mut self, over: L) -> impl Iterator<Item = &mut J> {
        self.sent.values_mut().filter(move |(to, _)| *to == over).map(|(_, job)| job)
    }

    /// Returns the number of batches.
    pub fn len(&self) -> usize {
        self.sent.len()
    }

    /// Returns whether there are no batches.
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl PendingBatch for u64 {
        fn deadline(&self) -> Duration {
            Duration::from_secs(*self)
        }

        fn bytes(&self) -> usize {
            0
        }
    }

    #[test]
    fn take_accepts_one_reply_from_the_original_receiver() {
        let mut sent = InFlight::new(7);
        let first = sent.next_number();
        let second = sent.next_number();
        assert_eq!((first, second), (8, 9));
        sent.insert(second, 'a', 1);
        assert_eq!(sent.take('a', first), None);
        assert_eq!(sent.take('b', second), None);
        assert_eq!(sent.take('a', second), Some(1));
        assert_eq!(sent.take('a', second), None);
        assert!(sent.is_empty());
    }

    #[test]
    fn unanswered_batches_are_removed_in_send_order() {
        let mut sent = InFlight::new(0);
        for (over, deadline) in [('a', 3), ('b', 1), ('a', 2), ('b', 5)] {
            let number = sent.next_number();
            sent.insert(number, over, deadline);
        }
        assert_eq!(sent.take_overdue(Duration::from_secs(1)), [('b', 1)]);
        assert_eq!(sent.take_if(|over, _| over == 'a'), [('a', 3), ('a', 2)]);
        assert_eq!(sent.len(), 1);
    }
}
