//! A bounded queue in which a [forwarder](super) *parks* the batches of requests that it cannot
//! send yet, for example during an election.

use std::collections::VecDeque;
use std::time::Duration;

use model::limits::{MAX_PARKED_BATCHES, MAX_PARKED_BYTES};

use super::PendingBatch;

/// The batches that are waiting for a leader, in order of arrival. The queue holds at most
/// [`MAX_PARKED_BATCHES`] batches and [`MAX_PARKED_BYTES`] bytes.
#[derive(Debug)]
pub struct ParkingLot<J> {
    waiting: VecDeque<J>,
    bytes: usize,
}

impl<J> Default for ParkingLot<J> {
    fn default() -> Self {
        ParkingLot { waiting: VecDeque::new(), bytes: 0 }
    }
}

impl<J: PendingBatch> ParkingLot<J> {
    /// Adds a batch.
    ///
    /// # Errors
    /// Returns the batch if the queue is full.
    pub fn park(&mut self, job: J) -> Result<(), J> {
        let bytes = self.bytes + job.bytes();
        if self.waiting.len() >= MAX_PARKED_BATCHES || bytes > MAX_PARKED_BYTES {
            return Err(job);
        }
        self.bytes = bytes;
        self.waiting.push_back(job);
        Ok(())
    }

    /// Removes all batches, to try them again.
    pub fn take_all(&mut self) -> VecDeque<J> {
        self.bytes = 0;
        std::mem::take(&mut self.waiting)
    }

    /// Removes the batches that have reached their deadline.
    pub fn take_overdue(&mut self, now: Duration) -> VecDeque<J> {
        self.take_if(|job| job.deadline() <= now)
    }

    /// Removes the matching batches.
    pub fn take_if(&mut self, matches: impl Fn(&J) -> bool) -> VecDeque<J> {
        if !self.waiting.iter().any(&matches) {
            return VecDeque::new();
        }
        let (taken, others) = self.take_all().into_iter().partition(matches);
        self.waiting = others;
        self.bytes = self.held_bytes();
        taken
    }

    /// Returns an iterator over all batches. The caller must not change their sizes.
    pub fn jobs_mut(&mut self) -> impl Iterator<Item = &mut J> {
        self.waiting.iter_mut()
    }

    /// Returns the total size of all batches, computed by iterating over them.
    pub fn held_bytes(&self) -> usize {
        self.waiting.iter().map(PendingBatch::bytes).sum()
    }

    /// Returns the number of batches.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns whether there are no batches.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test batch with a deadline in seconds and a size in bytes.
    #[derive(Clone, PartialEq, Debug)]
    struct Job(u64, usize);

    impl PendingBatch for Job {
        fn deadline(&self) -> Duration {
            Duration::from_secs(self.0)
        }

        fn bytes(&self) -> usize {
            self.1
        }
    }

    #[test]
    fn the_number_of_batches_is_bounded() {
        let mut lot = ParkingLot::default();
        for _ in 0..MAX_PARKED_BATCHES {
            lot.park(Job(1, 0)).unwrap();
        }
        assert_eq!(lot.park(Job(7, 0)), Err(Job(7, 0)));
        assert_eq!(lot.take_all().len(), MAX_PARKED_BATCHES);
        assert!(lot.is_empty() && lot.park(Job(1, 0)).is_ok());
    }

    #[test]
    fn byte_limit_accounts_for_removed_batches() {
        let mut lot = ParkingLot::default();
        let half = MAX_PARKED_BYTES / 2;
        lot.park(Job(1, half)).unwrap();
        lot.park(Job(2, half)).unwrap();
        assert_eq!(lot.park(Job(3, 1)), Err(Job(3, 1)));
        assert_eq!(lot.take_overdue(Duration::from_secs(1)), [Job(1, half)]);
        lot.park(Job(3, half)).unwrap();
        assert_eq!(lot.park(Job(4, 1)), Err(Job(4, 1)));
        assert_eq!(lot.take_all(), [Job(2, half), Job(3, half)], "in order of arrival");
        assert!(lot.park(Job(5, 2 * half)).is_ok());
    }

    #[test]
    fn take_overdue_removes_batches_at_their_deadline() {
        let mut lot = ParkingLot::default();
        for deadline in [3, 1, 2] {
            lot.park(Job(deadline, 1)).unwrap();
        }
        assert_eq!(lot.take_overdue(Duration::from_millis(999)), []);
        assert_eq!(lot.take_overdue(Duration::from_secs(2)), [Job(1, 1), Job(2, 1)]);
        assert_eq!(lot.len(), 1);
    }
}
