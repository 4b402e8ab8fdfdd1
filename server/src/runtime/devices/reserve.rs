//! The `reserve` file sets aside space on a disk that is nearly full. When the log runs out of
//! space, the file is truncated, and the freed space is only used for deletes. This lets a store
//! recover from a full disk.

use std::path::{Path, PathBuf};

use base::os::usage::free_disk_bytes;
use replica::control::RESERVE_BYTES;
use storage::files::{self, File};

use super::file_job::FileJob;

pub(super) const FILE_NAME: &str = "reserve";

pub(super) struct Reserve {
    dir: PathBuf,
    /// Last known file size. Zero marks the reserve as used, across restarts.
    length: Option<u64>,
    /// Changes the file, and returns its new size.
    job: FileJob<Option<u64>>,
}

impl Reserve {
    /// Opens the reserve in the server directory `dir`.
    pub(super) fn open(dir: &Path) -> Self {
        let length = length_of(&dir.join(FILE_NAME));
        Reserve { dir: dir.to_owned(), length, job: FileJob::default() }
    }

    /// Releases the reserve if it `is_needed`, and otherwise refills it if there is space. Returns
    /// whether the reserve is currently released. A failed operation is retried by a later call.
    pub(super) fn release_or_refill(&mut self, is_needed: bool) -> bool {
        self.length = self.job.poll().unwrap_or(self.length);
        let is_filled = self.length.is_some_and(|length| length > 0);

        // There is work to do if the reserve is filled but needed, or empty and no longer needed.
        if is_filled == is_needed {
            let dir = self.dir.clone();
            let has_started = self.job.start(move || {
                let path = dir.join(FILE_NAME);
                if is_needed {
                    let _ = File::create(&path);
                } else if free_disk_bytes(&dir).is_some_and(|free| free >= 4 * RESERVE_BYTES) {
                    fill(&path);
                }
                length_of(&path)
            });
            // Report the reserve as released before the job has freed the space. Writes other than
            // deletes are then already refused, and cannot use up that space.
            if has_started && is_needed {
                self.length = Some(0);
            }
        }
        self.length == Some(0)
    }
}

fn length_of(path: &Path) -> Option<u64> {
    File::open_rw(path).and_then(|file| file.len()).ok()
}

/// Fills the reserve with random bytes, which take up space even on a compressing file system.
fn fill(path: &Path) {
    let mut bytes = vec![0_u8; RESERVE_BYTES as usize];
    rand::fill(&mut bytes[..]);
    if File::create(path).and_then(|file| file.write_all_at(&bytes, 0)).is_err() {
        let _ = files::remove_file(path);
    }
}
