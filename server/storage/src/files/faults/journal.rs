//! The journal of all changes to the files of a folder.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crashed_disk::{FileId, Op};

use crate::files::Mode;

/// A change of names.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change<'a> {
    /// A folder and missing folders above it are created.
    MakeDirs(&'a Path),
    /// A file or folder is renamed, and replaces what had that name.
    Rename(&'a Path, &'a Path),
    /// A name is removed.
    Remove(&'a Path),
    /// The names in a folder become durable.
    SyncDir(&'a Path),
}

/// Names and lengths are always tracked, operations only while recording.
#[derive(Debug, Default)]
pub(super) struct Journal {
    dir: PathBuf,
    names: BTreeMap<PathBuf, FileId>,
    lens: BTreeMap<FileId, u64>,
    next: u64,
    recording: bool,
    ops: Vec<Op>,
}

impl Journal {
    pub(super) fn begin(dir: &Path) -> Journal {
        let mut journal = Journal { dir: dir.to_owned(), ..Journal::default() };
        journal.look_around(dir);
        journal
    }

    /// Notes all existing files, with their content while recording.
    fn look_around(&mut self, dir: &Path) {
        for item in fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = item.path();
            if path.is_dir() {
                self.push(Op::PresentDir(self.relative(&path)));
                self.look_around(&path);
            } else {
                self.found(&path);
            }
        }
    }

    fn relative(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.dir).unwrap_or(path).to_owned()
    }

    fn found(&mut self, path: &Path) -> FileId {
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

    pub(super) fn record(&mut self, dir: &Path) {
        self.recording = true;
        self.ops.clear();
        self.look_around(dir);
    }

    pub(super) fn end(&mut self) -> Vec<Op> {
        self.recording = false;
        std::mem::take(&mut self.ops)
    }

    pub(super) fn push(&mut self, op: Op) {
        if self.recording {
            self.ops.push(op);
        }
    }

    /// Total length of all files that have names.
    pub(super) fn used(&self) -> u64 {
        self.names.values().map(|id| self.len(*id)).sum()
    }

    pub(super) fn len(&self, id: FileId) -> u64 {
        self.lens.get(&id).copied().unwrap_or(0)
    }

    pub(super) fn opened(&mut self, path: &Path, mode: Mode) -> FileId {
        let name = self.relative(path);
        match (self.names.get(&name), mode) {
            (Some(&id), Mode::Create) => {
                self.set_len(id, 0);
                id
            }
            (Some(&id), _) => id,
            (None, Mode::Read | Mode::Write) => self.found(path),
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

    pub(super) fn wrote(&mut self, id: FileId, offset: u64, bytes: &[u8]) {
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

    pub(super) fn set_len(&mut self, id: FileId, len: u64) {
        if self.lens.insert(id, len) != Some(len) {
            self.push(Op::SetLen(id, len));
        }
    }

    /// Finds out which folders a change will create, before it is done.
    pub(super) fn before(&self, change: Change<'_>, root: &Path) -> Vec<PathBuf> {
        let Change::MakeDirs(dir) = change else {
            return Vec::new();
        };
        let within = dir.ancestors().take_while(|dir| dir.starts_with(root));
        let mut new: Vec<_> = within.filter(|dir| !dir.exists()).map(Path::to_owned).collect();
        new.reverse();
        new
    }

    pub(super) fn changed(&mut self, change: Change<'_>, new_dirs: Vec<PathBuf>) {
        match change {
            Change::MakeDirs(_) => {
                for dir in new_dirs {
                    self.push(Op::MakeDir(self.relative(&dir)));
                }
            }
            Change::Rename(from, to) => {
                let (from, to) = (self.relative(from), self.relative(to));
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

    /// Renames a folder with everything in it.
    fn move_names(&mut self, from: &Path, to: &Path) {
        let inside: BTreeSet<_> =
            self.names.keys().filter(|name| name.starts_with(from)).cloned().collect();
        for name in inside {
            if let (Some(id), Ok(rest)) = (self.names.remove(&name), name.strip_prefix(from)) {
                let to = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
                self.names.insert(to, id);
            }
        }
    }
}
