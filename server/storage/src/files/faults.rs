//! Fault injection for tests. File system calls within a watched directory can be failed, delayed
//! or recorded in a journal.
//!
//! Each test watches its own directory with [`Faults::watch`]. Calls on other files are unaffected,
//! so tests can run in parallel. Files that were opened before the watch began are not watched.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use super::Mode;

pub use crashed_disk::{FileId, Op};

/// The errors that can be injected, with their errno values on Linux.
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

/// A category of file system calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Reading from a file.
    Read,
    /// Writing to a file or changing its length.
    Write,
    /// Syncing a file or a directory.
    Sync,
    /// Creating, renaming or removing a file or a directory.
    Name,
}

/// Injects faults into the calls within a directory until this value is dropped.
#[derive(Debug)]
pub struct Faults {
    root: Arc<Root>,
}

/// The watched directory that an open file belongs to and the file's id, or `None` if the file is
/// not watched.
#[derive(Debug)]
pub(super) struct Watch(Option<(Arc<Root>, FileId)>);

#[derive(Debug)]
struct Root {
    dir: PathBuf,
    state: Mutex<WatchedDir>,
}

#[derive(Debug, Default)]
struct WatchedDir {
    journal: Journal,
    failures: Vec<Failure>,
    /// The file whose next sync fails.
    failing_sync: Option<FileId>,
    read_only: bool,
    quota: Option<u64>,
    slow_sync: Duration,
    /// The number of calls so far, indexed by [`Kind`].
    calls: [u64; 4],
}

/// A scheduled failure: the next `skip` calls of `kind` succeed, and then `times` calls fail.
#[derive(Debug)]
struct Failure {
    kind: Kind,
    skip: u64,
    times: u64,
    errno: Errno,
}

static ROOTS: Mutex<Vec<Arc<Root>>> = Mutex::new(Vec::new());

impl Faults {
    /// Starts watching `dir`, which must exist.
    pub fn watch(dir: &Path) -> Faults {
        let state = WatchedDir { journal: Journal::begin(dir), ..WatchedDir::default() };
        let root = Arc::new(Root { dir: dir.to_owned(), state: Mutex::new(state) });
        lock(&ROOTS).push(Arc::clone(&root));
        Faults { root }
    }

    /// Lets `skip` calls of this kind succeed, and the following `times` calls fail.
    pub fn fail(&self, kind: Kind, skip: u64, times: u64, errno: Errno) {
        lock(&self.root.state).failures.push(Failure { kind, skip, times, errno });
    }

    /// Makes the next sync of the file at `path` fail, regardless of which other files are synced
    /// first.
    pub fn fail_sync_of(&self, path: &Path) {
        let mut state = lock(&self.root.state);
        state.failing_sync = Some(state.journal.opened(path, Mode::Read));
    }

    /// Makes the file system read-only, or writable again.
    pub fn read_only(&self, read_only: bool) {
        lock(&self.root.state).read_only = read_only;
    }

    /// Simulates a disk that is full once the total length of all files reaches `bytes`. `None`
    /// removes the limit.
    pub fn quota(&self, bytes: Option<u64>) {
        lock(&self.root.state).quota = bytes;
    }

    /// Returns the total length of all files in the watched directory.
    pub fn used(&self) -> u64 {
        lock(&self.root.state).journal.used()
    }

    /// Delays every sync by the given duration.
    pub fn slow_sync(&self, by: Duration) {
        lock(&self.root.state).slow_sync = by;
    }

    /// Removes all faults.
    pub fn heal(&self) {
        let mut state = lock(&self.root.state);
        let journal = std::mem::take(&mut state.journal);
        let calls = state.calls;
        *state = WatchedDir { journal, calls, ..WatchedDir::default() };
    }

    /// Returns the number of calls of `kind` so far, including failed ones.
    pub fn calls(&self, kind: Kind) -> u64 {
        lock(&self.root.state).calls[kind as usize]
    }

    /// Starts recording a journal, which begins with the current contents of the directory.
    pub fn record(&self) {
        let mut state = lock(&self.root.state);
        state.journal.record(&self.root.dir);
    }

    /// Adds a marker chosen by the test to the journal.
    pub fn note(&self, what: u64) {
        lock(&self.root.state).journal.push(Op::Note(what));
    }

    /// Stops recording and returns the journal.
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
    // Ignore poisoning so that a panicking test does not affect other tests.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn root_of(path: &Path) -> Option<Arc<Root>> {
    lock(&ROOTS).iter().find(|root| path.starts_with(&root.dir)).cloned()
}

fn fail_with(errno: Errno) -> io::Result<()> {
    Err(io::Error::from_raw_os_error(errno as i32))
}

impl WatchedDir {
    /// Counts a call and returns an error if a fault applies to it.
    fn admit(&mut self, kind: Kind) -> io::Result<()> {
        self.calls[kind as usize] += 1;
        let mut result = Ok(());
        for failure in self.failures.iter_mut().filter(|failure| failure.kind == kind) {
            match (failure.skip, failure.times) {
                (0, 0) => {}
                (0, _) => {
                    failure.times -= 1;
                    result = fail_with(failure.errno);
                }
                _ => failure.skip -= 1,
            }
        }
        if self.read_only && matches!(kind, Kind::Write | Kind::Name) {
            return fail_with(Errno::ReadOnly);
        }
        result
    }

    /// Returns the number of bytes left under the quota.
    fn free_bytes(&self) -> u64 {
        self.quota.map_or(u64::MAX, |quota| quota.saturating_sub(self.journal.used()))
    }
}

impl Root {
    /// Sleeps for the configured sync delay without holding the lock, so that only the syncing
    /// thread is delayed.
    fn sync_slowly(&self) {
        let slow_sync = lock(&self.state).slow_sync;
        if !slow_sync.is_zero() {
            std::thread::sleep(slow_sync);
        }
    }
}

// Each method wraps one file system call, which `act` performs. For a watched file, the method
// applies the configured faults and records the call in the journal.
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
            Mode::Write if state.read_only => fail_with(Errno::ReadOnly)?,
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
        let before = state.journal.dirs_to_create(change, &root.dir);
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

    /// Performs a write, subject to faults. A write that exceeds the quota writes the part that
    /// fits. A write with an injected error writes its first half, unless the error is that the
    /// file system is read-only.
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
        let bound = state.journal.len(*id).saturating_add(state.free_bytes());
        let fits = bound.saturating_sub(offset).min(bytes.len() as u64) as usize;
        act(&bytes[..fits])?;
        state.journal.wrote(*id, offset, &bytes[..fits]);
        if fits < bytes.len() { fail_with(Errno::NoSpace) } else { Ok(()) }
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

    /// Does nothing for a watched file. Such a file always uses the page cache, because a simulated
    /// partial write may end at an unaligned offset.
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
            return fail_with(Errno::Io);
        }
        act()?;
        state.journal.push(Op::Sync(*id));
        Ok(())
    }
}

/// An operation on directory entries.
#[derive(Clone, Copy, Debug)]
enum Change<'a> {
    /// Creates a directory and any missing parents.
    MakeDirs(&'a Path),
    /// Renames a file or directory, replacing the destination.
    Rename(&'a Path, &'a Path),
    /// Removes a file or directory.
    Remove(&'a Path),
    /// Makes the entries of a directory durable.
    SyncDir(&'a Path),
}

/// Tracks the names and lengths of the watched files and, while recording, the operations on them.
#[derive(Debug, Default)]
struct Journal {
    dir: PathBuf,
    names: BTreeMap<PathBuf, FileId>,
    lens: BTreeMap<FileId, u64>,
    next: u64,
    recording: bool,
    ops: Vec<Op>,
}

impl Journal {
    fn begin(dir: &Path) -> Journal {
        let mut journal = Journal { dir: dir.to_owned(), ..Journal::default() };
        journal.register_existing_files(dir);
        journal
    }

    /// Registers all existing files under `dir`. While recording, their contents are added to the
    /// journal as well.
    fn register_existing_files(&mut self, dir: &Path) {
        for item in fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = item.path();
            if path.is_dir() {
                self.push(Op::PresentDir(self.relative(&path)));
                self.register_existing_files(&path);
            } else {
                self.register_file(&path);
            }
        }
    }

    fn relative(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.dir).unwrap_or(path).to_owned()
    }

    /// Registers a file that exists on disk, and adds its contents to the journal.
    fn register_file(&mut self, path: &Path) -> FileId {
        let name = self.relative(path);
        let bytes = fs::read(path).unwrap_or_default();
        let id = *self.names.entry(name.clone()).or_insert_with(|| {
            self.next += 1;
            FileId(self.next)
        });
        self.lens.insert(id, bytes.len() as u64);
        self.push(Op::Present(name, id, bytes));
        id
    }

    fn record(&mut self, dir: &Path) {
        self.recording = true;
        self.ops.clear();
        self.register_existing_files(dir);
    }

    fn end(&mut self) -> Vec<Op> {
        self.recording = false;
        std::mem::take(&mut self.ops)
    }

    fn push(&mut self, op: Op) {
        if self.recording {
            self.ops.push(op);
        }
    }

    /// Returns the total length of all files that have not been unlinked.
    fn used(&self) -> u64 {
        self.names.values().map(|id| self.len(*id)).sum()
    }

    fn len(&self, id: FileId) -> u64 {
        self.lens.get(&id).copied().unwrap_or(0)
    }

    /// Records that `path` was opened in `mode`, and returns the file's id.
    fn opened(&mut self, path: &Path, mode: Mode) -> FileId {
        let name = self.relative(path);
        match (self.names.get(&name), mode) {
            (Some(&id), Mode::Create) => {
                self.set_len(id, 0);
                id
            }
            (Some(&id), _) => id,
            (None, Mode::Read | Mode::Write) => self.register_file(path),
            (None, Mode::Create | Mode::CreateNew) => {
                self.next += 1;
                let id = FileId(self.next);
                self.names.insert(name.clone(), id);
                self.lens.insert(id, 0);
                self.push(Op::Create(name, id));
                id
            }
        }
    }

    fn wrote(&mut self, id: FileId, offset: u64, bytes: &[u8]) {
        if !bytes.is_empty() {
            let len = self.lens.entry(id).or_default();
            *len = (*len).max(offset + bytes.len() as u64);
            self.push_with(|| Op::Write(id, offset, bytes.to_vec()));
        }
    }

    fn push_with(&mut self, op: impl FnOnce() -> Op) {
        if self.recording {
            self.ops.push(op());
        }
    }

    fn set_len(&mut self, id: FileId, len: u64) {
        if self.lens.insert(id, len) != Some(len) {
            self.push(Op::SetLen(id, len));
        }
    }

    /// Returns the directories that `change` will create. Must be called before the change is made.
    fn dirs_to_create(&self, change: Change<'_>, root: &Path) -> Vec<PathBuf> {
        let Change::MakeDirs(dir) = change else {
            return Vec::new();
        };
        let within = dir.ancestors().take_while(|dir| dir.starts_with(root));
        let mut new: Vec<_> = within.filter(|dir| !dir.exists()).map(Path::to_owned).collect();
        new.reverse();
        new
    }

    /// Records a completed `change`. `new_dirs` lists the directories that it created.
    fn changed(&mut self, change: Change<'_>, new_dirs: Vec<PathBuf>) {
        match change {
            Change::MakeDirs(_) => {
                for dir in new_dirs {
                    self.push(Op::MakeDir(self.relative(&dir)));
                }
            }
            Change::Rename(from, to) => {
                let from = self.relative(from);
                let to = self.relative(to);
                self.move_names(&from, &to);
                self.push(Op::Rename(from, to));
            }
            Change::Remove(path) => {
                let name = self.relative(path);
                self.names.remove(&name);
                self.push(Op::Remove(name));
            }
            Change::SyncDir(dir) => self.push(Op::SyncDir(self.relative(dir))),
        }
    }

    /// Updates the tracked names after a rename, including those of all files inside a renamed
    /// directory.
    fn move_names(&mut self, from: &Path, to: &Path) {
        let inside: BTreeSet<_> =
            self.names.keys().filter(|name| name.starts_with(from)).cloned().collect();
        for name in inside {
            if let (Some(id), Ok(rest)) = (self.names.remove(&name), name.strip_prefix(from)) {
                let to = if rest.is_empty() { to.to_owned() } else { to.join(rest) };
                self.names.insert(to, id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::path::Path;
    use std::time::{Duration, Instant};

    use super::{Errno, Faults, FileId, Kind, Op};
    use crate::files::{self, File};

    fn errno(error: &std::io::Error) -> Option<i32> {
        error.raw_os_error()
    }

    #[test]
    fn journal_records_operations_in_order() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("old"), b"old").unwrap();
        let faults = Faults::watch(dir.path());
        faults.record();
        let sub = dir.path().join("sub");
        files::create_dir_all(&sub).unwrap();
        let mut file = File::create(&sub.join("a")).unwrap();
        file.write_all(b"one").unwrap();
        file.write_all(b"two").unwrap();
        file.write_all_at(b"x", 1).unwrap();
        file.sync_data().unwrap();
        faults.note(7);
        files::rename(&sub.join("a"), &sub.join("b")).unwrap();
        files::sync_dir(&sub).unwrap();
        files::remove_file(&dir.path().join("old")).unwrap();
        assert_eq!(files::read(&sub.join("b")).unwrap(), b"oxetwo");
        let old = FileId(1);
        let a = FileId(2);
        let name = |name: &str| Path::new(name).to_owned();
        let expected = [
            Op::Present(name("old"), old, b"old".to_vec()),
            Op::MakeDir(name("sub")),
            Op::Create(name("sub/a"), a),
            Op::Write(a, 0, b"one".to_vec()),
            Op::Write(a, 3, b"two".to_vec()),
            Op::Write(a, 1, b"x".to_vec()),
            Op::Sync(a),
            Op::Note(7),
            Op::Rename(name("sub/a"), name("sub/b")),
            Op::SyncDir(name("sub")),
            Op::Remove(name("old")),
        ];
        assert_eq!(faults.journal(), expected);
        assert_eq!(faults.used(), 6);
    }

    #[test]
    fn only_the_scheduled_calls_fail() {
        let dir = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        let faults = Faults::watch(dir.path());
        let file = File::create(&dir.path().join("a")).unwrap();
        let other = File::create(&elsewhere.path().join("a")).unwrap();
        faults.fail(Kind::Write, 1, 1, Errno::Io);
        faults.fail(Kind::Sync, 0, 2, Errno::NoSpace);
        file.write_all_at(b"a", 0).unwrap();
        assert_eq!(errno(&file.write_all_at(b"b", 0).unwrap_err()), Some(5));
        file.write_all_at(b"c", 0).unwrap();
        assert_eq!(errno(&file.sync_data().unwrap_err()), Some(28));
        assert_eq!(errno(&files::sync_dir(dir.path()).unwrap_err()), Some(28));
        file.sync_all().unwrap();
        other.write_all_at(b"a", 0).unwrap();
        other.sync_all().unwrap();
        assert_eq!((faults.calls(Kind::Write), faults.calls(Kind::Sync)), (3, 3));
    }

    #[test]
    fn quota_allows_partial_writes_and_recovers_with_space() {
        let dir = tempfile::tempdir().unwrap();
        let faults = Faults::watch(dir.path());
        let file = File::create(&dir.path().join("a")).unwrap();
        faults.quota(Some(5));
        file.write_all_at(b"abc", 0).unwrap();
        assert_eq!(errno(&file.write_all_at(b"defg", 3).unwrap_err()), Some(28));
        assert_eq!(files::read(&dir.path().join("a")).unwrap(), b"abcde");
        // Overwriting existing bytes needs no free space.
        file.write_all_at(b"xyz", 0).unwrap();
        faults.quota(Some(7));
        file.write_all_at(b"fg", 5).unwrap();
        assert!(file.write_all_at(b"h", 7).is_err());
        File::create(&dir.path().join("a")).unwrap();
        file.write_all_at(b"h", 6).unwrap();
    }

    #[test]
    fn read_only_mode_rejects_writes_but_allows_reads() {
        let dir = tempfile::tempdir().unwrap();
        let faults = Faults::watch(dir.path());
        let path = dir.path().join("a");
        let file = File::create(&path).unwrap();
        file.write_all_at(b"abc", 0).unwrap();
        faults.read_only(true);
        assert_eq!(errno(&file.write_all_at(b"d", 0).unwrap_err()), Some(30));
        assert_eq!(errno(&File::open_rw(&path).unwrap_err()), Some(30));
        assert_eq!(errno(&File::create(&dir.path().join("b")).unwrap_err()), Some(30));
        assert_eq!(errno(&files::remove_file(&path).unwrap_err()), Some(30));
        assert_eq!(files::read(&path).unwrap(), b"abc");
        faults.heal();
        files::remove_file(&path).unwrap();
    }

    #[test]
    fn slow_sync_delays_syncs() {
        let dir = tempfile::tempdir().unwrap();
        let faults = Faults::watch(dir.path());
        let file = File::create(&dir.path().join("a")).unwrap();
        faults.slow_sync(Duration::from_millis(50));
        let start = Instant::now();
        file.sync_data().unwrap();
        assert!(start.elapsed() >= Duration::from_millis(50));
    }
}
