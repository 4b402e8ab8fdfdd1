//! Periodically records this process's resource usage in the port's counters.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use base::os::sync::locked;
use base::os::usage::{
    self, cpu_times, disk_usage_bytes, free_disk_bytes, resident_bytes, usable_memory_bytes,
};

use super::counters::Counters;

/// The time between two measurements.
const INTERVAL: Duration = Duration::from_secs(5);

/// Starts a thread that records in `counters` the memory and CPU time of this process, and the disk
/// space used by the files at `paths`. The thread exits when the counters are dropped. Using a
/// separate thread means that a hung disk delays nothing else.
pub fn watch(paths: Vec<PathBuf>, counters: &Arc<Counters>) {
    let counters = Arc::downgrade(counters);
    let measure = move || {
        let mut totals = [0; 4];
        while let Some(counters) = counters.upgrade() {
            counters.usable_bytes.set(usable_memory_bytes().unwrap_or(0));
            // Set the used space first. As soon as the free space is known, readers add the two
            // together.
            counters.disk_bytes.set(paths.iter().map(|path| disk_usage_bytes(path)).sum());
            *locked(&counters.disk_free_bytes) =
                paths.iter().filter_map(|it| free_disk_bytes(it)).min();
            wake_allocator();
            counters.resident_bytes.set(resident_bytes());
            *locked(&counters.cgroup) =
                usage::cgroup_memory().map(|it| (it.used_bytes, it.limit_bytes));
            let (user, system) = cpu_times();
            counters.user_us.set(user.as_micros() as u64);
            counters.system_us.set(system.as_micros() as u64);
            let rates = [
                (&counters.requests_per_second, counters.requests()),
                (&counters.read_per_second, counters.bytes_read()),
                (&counters.written_per_second, counters.bytes_written()),
                (&counters.rdb_bytes_per_second, counters.rdb_bytes()),
            ];
            for ((rate, total), before) in rates.into_iter().zip(&mut totals) {
                let more = total.saturating_sub(std::mem::replace(before, total));
                rate.set((more as f64 / INTERVAL.as_secs_f64()).round() as u64);
            }
            drop(counters);
            thread::sleep(INTERVAL);
        }
    };
    // If the thread cannot be started, the measurements are missing but everything else works.
    let _ = thread::Builder::new().name("usage".to_owned()).spawn(measure);
}

/// Prompts mimalloc to return freed memory to the OS. mimalloc checks for such memory only once
/// every 10,000 large allocations, and an idle server makes none. This loop makes that many, which
/// takes under a millisecond.
fn wake_allocator() {
    (0..10_000).for_each(|_| drop(std::hint::black_box(Vec::<u8>::with_capacity(2048))));
}
