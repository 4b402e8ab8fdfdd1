//! A priority queue of future events, ordered by virtual time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Virtual microseconds since the start of the run. This is the true time, which no host sees.
pub(crate) type Micros = u64;

/// A queue of events by time.
pub(crate) struct Queue<E> {
    /// Time, number and place of each event. The number breaks ties in order of scheduling, so that
    /// a run has one order only. The events stay in their places: the heap moves little.
    heap: BinaryHeap<Reverse<(Micros, u64, usize)>>,
    events: Vec<Option<E>>,
    free: Vec<usize>,
    next_number: u64,
}

impl<E> Queue<E> {
    pub(crate) fn new() -> Self {
        Queue { heap: BinaryHeap::new(), events: Vec::new(), free: Vec::new(), next_number: 0 }
    }

    pub(crate) fn push(&mut self, at: Micros, event: E) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[place] = Some(event);
        self.heap.push(Reverse((at, self.next_number, place)));
        self.next_number += 1;
    }

    pub(crate) fn pop(&mut self) -> Option<(Micros, E)> {
        let Reverse((at, _, place)) = self.heap.pop()?;
        self.free.push(place);
        Some((at, self.events[place].take()?))
    }
}

#[cfg(test)]
mod tests {
    use super::Queue;

    #[test]
    fn queue_pops_by_time_and_breaks_ties_in_insertion_order() {
        let mut queue = Queue::new();
        for (at, event) in [(5, 'c'), (1, 'a'), (5, 'd'), (3, 'b')] {
            queue.push(at, event);
        }
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [(1, 'a'), (3, 'b'), (5, 'c'), (5, 'd')]);
    }
}
