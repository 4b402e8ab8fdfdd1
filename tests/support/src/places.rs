//! Limits how many test clusters run at once.
//!
//! Most tests spend their time waiting for processes, elections and timeouts, so several can share
//! the machine. A test that needs the machine's full speed takes all slots, called *places*, and
//! runs alone.

use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};

/// Clusters at a time, by the cores that this program may use. The threads for tests in
/// `.cargo/config.toml` bound it, too.
static PLACES: LazyLock<usize> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    cores * 5 / 2
});

/// The queue for places: first come, first served. Otherwise a test that wants all of them could
/// wait for ever.
#[derive(Debug)]
struct Queue {
    taken: usize,
    /// The number of the next test that asks.
    next: u64,
    /// The number of the test that is served next.
    served: u64,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue { taken: 0, next: 0, served: 0 });
static CHANGED: Condvar = Condvar::new();

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Places of a test; free again when it is dropped.
#[derive(Debug)]
pub struct Places(usize);

impl Places {
    /// For a cluster that shares the places of another one.
    pub fn shared() -> Places {
        Places(0)
    }

    /// Waits for so many places.
    fn wait_for(count: usize) -> Places {
        let mut queue = queue();
        let number = queue.next;
        queue.next += 1;
        while queue.served != number || queue.taken + count > *PLACES {
            queue = CHANGED.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        queue.served += 1;
        queue.taken += count;
        CHANGED.notify_all();
        Places(count)
    }
}

impl Drop for Places {
    fn drop(&mut self) {
        queue().taken -= self.0;
        CHANGED.notify_all();
    }
}

/// For a cluster that gets more load than it can bear beside another one. Nothing runs beside it.
pub fn undisturbed() -> Places {
    Places::wait_for(*PLACES)
}

/// For a cluster that mostly waits.
pub fn beside_another() -> Places {
    Places::wait_for(1)
}

/// For so many clusters of one test. Taken one by one, two tests could wait for each other.
pub fn several(clusters: usize) -> Places {
    Places::wait_for(clusters.min(*PLACES))
}
