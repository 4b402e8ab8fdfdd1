//! Limits how many test clusters run at once.
//!
//! Most tests spend their time waiting for processes, elections and timeouts, so several can share
//! the machine. A test that needs the machine's full speed takes all slots, called *places*, and
//! runs alone.

use std::iter;
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

/// Clusters at a time, by the cores that this program may use. The threads for tests in
/// `.cargo/config.toml` bound it, too.
static PLACES: LazyLock<usize> = LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    cores * 5 / 2
});

/// The queue for places: first come, first served. Otherwise a test that wants all of them could
/// wait forever.
#[derive(Debug)]
struct Queue {
    /// The thread that took each place that is in use.
    holders: Vec<ThreadId>,
    /// The number of the next test that asks.
    next: u64,
    /// The number of the test that is served next.
    served: u64,
}

/// The places of one test program.
#[derive(Debug)]
struct Pool {
    queue: Mutex<Queue>,
    changed: Condvar,
}

static POOL: Pool = Pool::new();

impl Pool {
    const fn new() -> Pool {
        let queue = Queue { holders: Vec::new(), next: 0, served: 0 };
        Pool { queue: Mutex::new(queue), changed: Condvar::new() }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `count` places are free, and takes them.
    ///
    /// A test that already holds a place gets further ones at once, even beyond the limit. In the
    /// queue, it would deadlock with an earlier test that waits for all places.
    fn take(&'static self, count: usize) -> Places {
        let holder = thread::current().id();
        let mut queue = self.queue();
        if !queue.holders.contains(&holder) {
            let number = queue.next;
            queue.next += 1;
            while queue.served != number || queue.holders.len() + count > *PLACES {
                queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
            }
            queue.served += 1;
        }
        queue.holders.extend(iter::repeat_n(holder, count));
        self.changed.notify_all();
        Places { pool: self, holder, count }
    }
}

/// Places of a test; free again when it is dropped.
#[derive(Debug)]
pub struct Places {
    pool: &'static Pool,
    holder: ThreadId,
    count: usize,
}

impl Drop for Places {
    fn drop(&mut self) {
        let mut queue = self.pool.queue();
        let own = queue.holders.extract_if(.., |holder| *holder == self.holder);
        own.take(self.count).for_each(drop);
        self.pool.changed.notify_all();
    }
}

/// For a cluster that gets more load than it can bear beside another one. Nothing runs beside it.
pub fn undisturbed() -> Places {
    POOL.take(*PLACES)
}

/// For a cluster that mostly waits.
pub fn beside_another() -> Places {
    POOL.take(1)
}

/// For a test that runs `clusters` clusters at once.
pub fn several(clusters: usize) -> Places {
    POOL.take(clusters.min(*PLACES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_gets_a_second_place_while_another_test_waits_for_all() {
        static POOL: Pool = Pool::new();
        let first = POOL.take(1);
        let exclusive = thread::spawn(|| {
            let _all = POOL.take(*PLACES);
            POOL.queue().holders.len()
        });
        while POOL.queue().next < 2 {
            thread::yield_now();
        }
        let second = POOL.take(1);
        drop(first);
        assert_eq!(POOL.queue().holders, [thread::current().id()]);
        drop(second);
        assert_eq!(exclusive.join().unwrap(), *PLACES);
    }
}
