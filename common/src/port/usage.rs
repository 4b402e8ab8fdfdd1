//! Keeps the usage of this process in the port's counters.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::Counters;
use crate::os::usage::{cgroup, disk_bytes, free_bytes, processor_times, resident_bytes};

/// The time between two measurements.
const INTERVAL: Duration = Duration::from_secs(5);

/// Records in `counters` how much memory and time this process uses, and how much space the files at
/// `paths`. It ends when nothing else uses the counters. It runs on its own thread, so a hanging
/// disk delays nothing else.
pub fn watch(paths: Vec<PathBuf>, counters: &Arc<Counters>) {
    let counters = Arc::downgrade(counters);
    let measure = move || {
        while let Some(counters) = counters.upgrade() {
            counters.set_disk_free(paths.iter().filter_map(|path| free_bytes(path)).min());
            let disk_bytes = paths.iter().map(|path| disk_bytes(path)).sum();
            counters.set_usage(resident_bytes(), disk_bytes);
            counters.set_cgroup(cgroup::memory().map(|it| (it.used_bytes, it.limit_bytes)));
            let (user, system) = processor_times();
            counters.set_processor_times(user, system);
            counters.tools().sample(INTERVAL);
            drop(counters);
            thread::sleep(INTERVAL);
        }
    };
    // If no thread can be started, nothing is measured, and everything else works.
    let _ = thread::Builder::new().name("usage".to_owned()).spawn(measure);
}
