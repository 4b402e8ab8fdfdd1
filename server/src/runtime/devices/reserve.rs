//! The file `reserve` keeps some room on a disk that has little left. When the log finds none, the file is
//! emptied, and that room is only for deletes. So a store that has filled its disk can free itself.

use std::path::{Path, PathBuf};

use base::os::usage::free_bytes;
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
    /// The reserve in a server's folder.
    pub(super) fn of(dir: &Path) -> Self {
        let length = length_of(&dir.join(FILE_NAME));
        Reserve { dir: dir.to_owned(), length, job: FileJob::default() }
    }

    /// Spends it if it `is_needed`, and fills it if there is room. Returns whether it is spent. What fails is
    /// tried again by a later call.
    pub(super) fn tend(&mut self, is_needed: bool) -> bool {
        self.length = self.job.poll().unwrap_or(self.length);
        let is_filled = self.length.is_some_and(|length| length > 0);
        if is_filled == is_needed {
            let dir = self.dir.clone();
            let has_started = self.job.start(move || {
                let path = dir.join(FILE_NAME);
                if is_needed {
                    let _ = File::create(&path);
                } else if free_bytes(&dir).is_some_and(|free| free >= 4 * RESERVE_BYTES) {
                    fill(&path);
                }
                length_of(&path)
            });
            // Other writes must be refused before the log gets the room.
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

/// Random bytes also take room on a disk that compresses.
fn fill(path: &Path) {
    let mut bytes = vec![0_u8; RESERVE_BYTES as usize];
    rand::fill(&mut bytes[..]);
    if File::create(path).and_then(|file| file.write_all_at(&bytes, 0)).is_err() {
        let _ = files::remove_file(path);
    }
}
