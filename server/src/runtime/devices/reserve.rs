//! The file `reserve` keeps some room on a disk that has little left. When the log finds none, the file is
//! emptied, and that room is only for deletes. So a store that has filled its disk can free itself.

use std::path::{Path, PathBuf};

use base::os::usage::free_bytes;
use storage::files::{self, File};
use tokio::task::JoinHandle;

const BYTES: u64 = 8 << 20;

pub(super) struct Reserve {
    dir: PathBuf,
    /// Of the file, as last seen. An empty one is spent, which so outlasts a restart.
    length: Option<u64>,
    filling: Option<JoinHandle<()>>,
}

impl Reserve {
    /// The reserve in a server's folder.
    pub(super) fn of(dir: &Path) -> Self {
        let mut reserve = Reserve { dir: dir.to_owned(), length: None, filling: None };
        reserve.look();
        reserve
    }

    fn path(&self) -> PathBuf {
        self.dir.join("reserve")
    }

    fn look(&mut self) {
        self.length = File::open_rw(&self.path()).and_then(|file| file.len()).ok();
    }

    /// Spends it if it `is_needed`, and fills it if there is room. Returns whether it is spent. What fails is
    /// tried again by the next call.
    pub(super) fn tend(&mut self, is_needed: bool) -> bool {
        let has_room = |bytes| free_bytes(&self.dir).is_some_and(|free| free >= bytes);
        match self.length {
            _ if self.filling.as_ref().is_some_and(|it| !it.is_finished()) => return false,
            _ if self.filling.take().is_some() => {}
            Some(1..) if is_needed => drop(File::create(&self.path())),
            Some(0) if has_room(4 * BYTES) => drop(files::remove_file(&self.path())),
            None if !is_needed && has_room(4 * BYTES) => {
                let path = self.path();
                self.filling = Some(tokio::task::spawn_blocking(move || fill(&path)));
                return false;
            }
            length => return length == Some(0),
        }
        self.look();
        self.length == Some(0)
    }
}

/// Random bytes also take room on a disk that compresses.
fn fill(path: &Path) {
    let mut bytes = vec![0_u8; BYTES as usize];
    rand::fill(&mut bytes[..]);
    if File::create(path).and_then(|file| file.write_all_at(&bytes, 0)).is_err() {
        let _ = files::remove_file(path);
    }
}
