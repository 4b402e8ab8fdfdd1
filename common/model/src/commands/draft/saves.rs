//! The checkpoints that clients ask of a server.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Numbers a server's checkpoints, so that a client can ask for the next one and wait for it. Clones
/// share the numbers, because a command may run on another thread.
#[derive(Clone, Default, Debug)]
pub struct Saves(Arc<Numbers>);

/// For each of these, the number of the newest such checkpoint.
#[derive(Default, Debug)]
struct Numbers {
    wanted: AtomicU64,
    begun: AtomicU64,
    ended: AtomicU64,
    written: AtomicU64,
    dump: Mutex<Option<DumpStatus>>,
}

/// The RDB file that a server in Redis's place writes with these checkpoints.
#[derive(Clone, Default, Debug)]
pub struct DumpStatus {
    /// Redis's `dir`.
    pub dir: String,
    /// Redis's `dbfilename`.
    pub name: String,
    /// The Unix time at which it was last written, or else that of the start.
    pub saved_at_s: u64,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    /// Whether that folder has files of Redis that the store has neither loaded nor written.
    pub has_foreign_files: bool,
    /// The number of writes that this server has executed.
    pub writes: u64,
    /// Whether another server leads, and so gets the saves.
    pub follows: bool,
}

impl Saves {
    /// Asks for a checkpoint of the present state or a later one, and returns its number.
    pub fn request(&self) -> u64 {
        let number = self.0.begun.load(Relaxed) + 1;
        self.0.wanted.fetch_max(number, Relaxed);
        number
    }

    /// The state of the RDB file, if there is one.
    pub fn dump(&self) -> MutexGuard<'_, Option<DumpStatus>> {
        self.0.dump.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why the last save has not written that file.
    pub fn dump_error(&self) -> Option<String> {
        self.dump().as_ref()?.error.clone()
    }

    /// Whether a checkpoint that was asked for has not ended yet.
    pub fn is_pending(&self) -> bool {
        self.outcome(self.0.wanted.load(Relaxed)).is_none()
    }

    /// Whether that checkpoint or a later one is on the disk. `None` until it has ended.
    pub fn outcome(&self, number: u64) -> Option<bool> {
        (self.0.ended.load(Relaxed) >= number).then(|| self.0.written.load(Relaxed) >= number)
    }

    /// The server has frozen its state for a checkpoint.
    pub fn begin(&self) {
        self.0.begun.fetch_add(1, Relaxed);
    }

    /// The checkpoint that began last has ended.
    pub fn end(&self, is_written: bool) {
        let number = self.0.begun.load(Relaxed);
        if is_written {
            self.0.written.store(number, Relaxed);
        }
        self.0.ended.store(number, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_that_began_earlier_does_not_count() {
        let saves = Saves::default();
        saves.begin();
        assert!(!saves.is_pending());
        let number = saves.request();
        saves.end(true);
        assert!(saves.is_pending());
        for is_written in [false, true] {
            saves.begin();
            saves.end(is_written);
            assert_eq!((saves.outcome(number), saves.is_pending()), (Some(is_written), false));
        }
    }
}
