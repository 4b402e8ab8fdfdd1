//! Watched folders, for tests. Calls on their files can be refused, delayed or recorded in a
//! journal.
//!
//! A test watches its own folder with [`Faults::watch`]. Calls on other files are not affected, so
//! tests can run in parallel. Files that were opened before are not watched.

mod journal;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use crashed_disk::{FileId, Op};

use super::Mode;
use journal::{Change, Journal};

/// Errors of the operating system, with their numbers on Linux.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Errno {
    /// Operation not permitted.
    NotPermitted = 1,
    /// Interrupted system call.
    Interrupted = 4,
    /// Input/output error: the disk is broken.
    Io = 5,
    /// Try again.
    Again = 11,
    /// Out of memory.
    NoMemory = 12,
    /// Permission denied.
    Denied = 13,
    /// Invalid argument.
    Invalid = 22,
    /// Too many open files in the system.
    SystemFiles = 23,
    /// Too many open files.
    Files = 24,
    /// No space left on device.
    NoSpace = 28,
    /// Read-only file system.
    ReadOnly = 30,
    /// Quota exceeded.
    Quota = 122,
}

/// A kind of call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Reading from a file.
    Read,
    /// Writing to a file or changing its length.
    Write,
    /// Syncing a file or a folder.
    Sync,
    /// Creating, renaming and removing files and folders.
    Name,
}

/// Watches a folder until it is dropped.
#[derive(Debug)]
pub struct Faults {
    root: Arc<Root>,
}

/// The watched folder and the id of an open file, if it is watched.
#[derive(Debug)]
pub(super) struct Watch(Option<(Arc<Root>, FileId)>);

#[derive(Debug)]
struct Root {
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    journal: Journal,
    failures: Vec<Failure>,
    /// The file whose next sync fails.
    failing_sync: Option<FileId>,
    read_only: bool,
    quota: Option<u64>,
    slow_sync: Duration,
    calls: [u64; 4],
}

/// The next `skip` calls of a kind succeed, then `times` calls fail.
#[derive(Debug)]
struct Failure {
    kind: Kind,
    skip: u64,
    times: u64,
    errno: Errno,
}

static ROOTS: Mutex<Vec<Arc<Root>>> = Mutex::new(Vec::new());

impl Faults {
    /// Watches the existing folder `dir` from now on.
    pub fn watch(dir: &Path) -> Faults {
        let state = State { journal: Journal::begin(dir), ..State::default() };
        let root = Arc::new(Root { dir: dir.to_owned(), state: Mutex::new(state) });
        lock(&ROOTS).push(Arc::clone(&root));
        Faults { root }
    }

    /// Lets `skip` calls of this kind succeed, and the following `times` calls fail.
    pub fn fail(&self, kind: Kind, skip: u64, times: u64, errno: Errno) {
        lock(&self.root.state).failures.push(Failure { kind, skip, times, errno });
    }

    /// Lets the next sync of this file fail, whatever other threads sync before.
    pub fn fail_sync_of(&self, path: &Path) {
        let mut state = lock(&self.root.state);
        state.failing_sync = Some(state.journal.opened(path, Mode::Read));
    }

    /// Makes the file system read-only, or writable again.
    pub fn read_only(&self, read_only: bool) {
        lock(&self.root.state).read_only = read_only;
    }

    /// Limits the total length of all files. Beyond that, the disk is full. `None` removes the
    /// limit.
    pub fn quota(&self, bytes: Option<u64>) {
        lock(&self.root.state).quota = bytes;
    }

    /// Total length of all files.
    pub fn used(&self) -> u64 {
        lock(&self.root.state).journal.used()
    }

    /// Makes every sync take this much longer.
    pub fn slow_sync(&self, by: Duration) {
        lock(&self.root.state).slow_sync = by;
    }

    /// Removes all faults.
    pub fn heal(&self) {
        let mut state = lock(&self.root.state);
        let (journal, calls) = (std::mem::take(&mut state.journal), state.calls);
        *state = State { journal, calls, ..State::default() };
    }

    /// Number of calls of this kind, including failed ones.
    pub fn calls(&self, kind: Kind) -> u64 {
        lock(&self.root.state).calls[kind as usize]
    }

    /// Starts a journal with the current content of the folder.
    pub fn record(&self) {
        let mut state = lock(&self.root.state);
        state.journal.record(&self.root.dir);
    }

    /// Adds a note of the test to the journal.
    pub fn note(&self, what: u64) {
        lock(&self.root.state).journal.push(Op::Note(what));
    }

    /// Ends the journal and returns it.
    pub fn journal(&self) -> Vec<Op> {
        lock(&self.root.state).journal.end()
    }
}

impl Drop for Faults {
    fn drop(&mut self) {
        lock(&ROOTS).retain(|root| !Arc::ptr_eq(root, &self.root));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A test that panics must not affect others.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn root_of(path: &Path) -> Option<Arc<Root>> {
    lock(&ROOTS).iter().find(|root| path.starts_with(&root.dir)).cloned()
}

fn refuse(errno: Errno) -> io::Result<()> {
    Err(io::Error::from_raw_os_error(errno as i32))
}

impl State {
    /// Counts a call, and fails it if the test wants that.
    fn admit(&mut self, kind: Kind) -> io::Result<()> {
        self.calls[kind as usize] += 1;
        let mut answer = Ok(());
        for failure in self.failures.iter_mut().filter(|failure| failure.kind == kind) {
            match (failure.skip, failure.times) {
                (0, 0) => {}
                (0, _) => {
                    failure.times -= 1;
                    answer = refuse(failure.errno);
                }
                _ => failure.skip -= 1,
            }
        }
        if self.read_only && matches!(kind, Kind::Write | Kind::Name) {
            return refuse(Errno::ReadOnly);
        }
        answer
    }

    /// By how many bytes a file may grow.
    fn room(&self) -> u64 {
        self.quota.map_or(u64::MAX, |quota| quota.saturating_sub(self.journal.used()))
    }
}

impl Root {
    /// Only the thread that syncs is delayed.
    fn sync_slowly(&self) {
        let slow_sync = lock(&self.state).slow_sync;
        if !slow_sync.is_zero() {
            std::thread::sleep(slow_sync);
        }
    }
}

impl Watch {
    pub(super) fn open(
        path: &Path,
        mode: Mode,
        act: impl FnOnce() -> io::Result<fs::File>,
    ) -> io::Result<(fs::File, Watch)> {
        let Some(root) = root_of(path) else {
            return Ok((act()?, Watch(None)));
        };
        let mut state = lock(&root.state);
        match mode {
            Mode::Read => {}
            Mode::Write if state.read_only => refuse(Errno::ReadOnly)?,
            Mode::Write => {}
            Mode::Create | Mode::CreateNew => state.admit(Kind::Name)?,
        }
        let file = act()?;
        let id = state.journal.opened(path, mode);
        drop(state);
        Ok((file, Watch(Some((root, id)))))
    }

    pub(super) fn make_dirs(dir: &Path, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        Self::change(Change::MakeDirs(dir), act)
    }

    pub(super) fn rename(
        from: &Path,
        to: &Path,
        act: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        Self::change(Change::Rename(from, to), act)
    }

    pub(super) fn remove(path: &Path, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        Self::change(Change::Remove(path), act)
    }

    pub(super) fn sync_dir(dir: &Path, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        Self::change(Change::SyncDir(dir), act)
    }

    fn change(change: Change<'_>, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let (kind, path) = match change {
            Change::MakeDirs(path) | Change::Rename(_, path) | Change::Remove(path) => {
                (Kind::Name, path)
            }
            Change::SyncDir(path) => (Kind::Sync, path),
        };
        let Some(root) = root_of(path) else {
            return act();
        };
        if kind == Kind::Sync {
            root.sync_slowly();
        }
        let mut state = lock(&root.state);
        state.admit(kind)?;
        let before = state.journal.before(change, &root.dir);
        act()?;
        state.journal.changed(change, before);
        Ok(())
    }

    pub(super) fn read<T>(&self, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if let Some((root, _)) = &self.0 {
            lock(&root.state).admit(Kind::Read)?;
        }
        act()
    }

    /// A disk that becomes full writes the part that fits. A write that is to fail writes its first
    /// half.
    pub(super) fn write(
        &self,
        bytes: &[u8],
        offset: impl FnOnce() -> io::Result<u64>,
        act: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some((root, id)) = &self.0 else {
            return act(bytes);
        };
        let offset = offset()?;
        let mut state = lock(&root.state);
        if let Err(error) = state.admit(Kind::Write) {
            if error.kind() != io::ErrorKind::ReadOnlyFilesystem {
                let half = &bytes[..bytes.len() / 2];
                act(half)?;
                state.journal.wrote(*id, offset, half);
            }
            return Err(error);
        }
        let bound = state.journal.len(*id).saturating_add(state.room());
        let fits = bound.saturating_sub(offset).min(bytes.len() as u64) as usize;
        act(&bytes[..fits])?;
        state.journal.wrote(*id, offset, &bytes[..fits]);
        if fits < bytes.len() { refuse(Errno::NoSpace) } else { Ok(()) }
    }

    pub(super) fn set_len(
        &self,
        bytes: u64,
        act: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let Some((root, id)) = &self.0 else {
            return act();
        };
        let mut state = lock(&root.state);
        state.admit(Kind::Write)?;
        act()?;
        state.journal.set_len(*id, bytes);
        Ok(())
    }

    /// A watched file always uses the cache, because a write that fails in the middle may end
    /// anywhere.
    pub(super) fn set_direct(&self, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.0.is_some() { Ok(()) } else { act() }
    }

    pub(super) fn sync(&self, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let Some((root, id)) = &self.0 else {
            return act();
        };
        root.sync_slowly();
        let mut state = lock(&root.state);
        state.admit(Kind::Sync)?;
        if state.failing_sync.take_if(|failing| failing == id).is_some() {
            return refuse(Errno::Io);
        }
        act()?;
        state.journal.push(Op::Sync(*id));
        Ok(())
    }
}
