//! Measures the space that a server has for its log and its checkpoints.
//!
//! A checkpoint that is being written or freed takes space in a file that the gauge does not count,
//! and would make the disk seem smaller. So the gauge measures only between checkpoints.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::os::files::parent_dir;
use base::os::sync::locked;
use base::os::usage::{disk_usage_bytes, free_disk_bytes};
use replica::control::DiskSpace;
use storage::files;

use super::{reserve, snapshot_files};
use crate::config::ServerConfig;

/// The interval between measurements. `SHORT_INTERVAL` applies when the disk has little free space.
const INTERVAL: Duration = Duration::from_secs(5);
const SHORT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct DiskGauge {
    log_file: PathBuf,
    keystore_file: PathBuf,
    reserve: PathBuf,
    /// Held during a measurement or a checkpoint.
    busy: Mutex<()>,
    last: Mutex<Option<DiskSpace>>,
}

impl DiskGauge {
    /// Takes a first measurement, and starts a thread that repeats it until the gauge is dropped.
    pub(super) fn start(config: &ServerConfig) -> Arc<Self> {
        let gauge = Arc::new(DiskGauge {
            log_file: config.log_file.clone(),
            keystore_file: config.keystore_file.clone(),
            reserve: config.dir.join(reserve::FILE_NAME),
            ..DiskGauge::default()
        });
        drop(gauge.measure_and_pause());
        let watched = Arc::downgrade(&gauge);
        // If the thread cannot start, the space is measured only at checkpoints.
        let _ = std::thread::Builder::new().name("disk-gauge".to_owned()).spawn(move || {
            while let Some(gauge) = watched.upgrade() {
                drop(gauge.measure_and_pause());
                let is_little = gauge.last().is_some_and(DiskSpace::is_little);
                drop(gauge);
                std::thread::sleep(if is_little { SHORT_INTERVAL } else { INTERVAL });
            }
        });
        gauge
    }

    /// Returns the last measurement, or `None` if the file system reports no size.
    pub(super) fn last(&self) -> Option<DiskSpace> {
        *locked(&self.last)
    }

    /// Measures now, and pauses further measurements until the returned guard is dropped.
    pub(super) fn measure_and_pause(&self) -> MutexGuard<'_, ()> {
        let busy = locked(&self.busy);
        let space = self.measure();
        *locked(&self.last) = space;
        busy
    }

    fn measure(&self) -> Option<DiskSpace> {
        let dir = parent_dir(&self.keystore_file);
        let incoming = snapshot_files::incoming_path(&self.keystore_file);
        let paths = [&self.keystore_file, &incoming, &self.reserve];
        let own_bytes = || {
            files::bytes_of_files_in(&self.log_file)
                + paths.iter().map(|path| disk_usage_bytes(path)).sum::<u64>()
        };
        // Measure the files both before and after the free space, so that a log segment that is
        // created or deleted in between counts as either free or used.
        let own_before = own_bytes();
        let free_bytes = free_disk_bytes(dir)?.min(free_disk_bytes(&self.log_file)?);
        Some(DiskSpace {
            free_bytes,
            total_bytes: free_bytes.saturating_add(own_before.max(own_bytes())),
            is_one_disk: files::is_same_disk(&self.log_file, dir),
        })
    }
}
