//! Reads the journal in which `tests/preload/journal.c` records the changes that `store` and its
//! child processes make to the files under a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crashed_disk::{FileId, Op};
use tempfile::TempDir;

use super::preload;

/// Six numbers stand in front of each record.
const HEAD_BYTES: usize = 6 * 8;

/// The journal of a folder.
#[derive(Debug)]
pub struct Journal {
    root: PathBuf,
    /// Elsewhere: it is not part of what it is about.
    dir: TempDir,
    /// What the folder had when the journal began. A file's id is its inode number.
    present: Vec<Op>,
}

impl Journal {
    /// The journal of an empty folder.
    pub fn of(root: &Path) -> Journal {
        let root = root.canonicalize().unwrap();
        Journal { root, dir: TempDir::new().unwrap(), present: Vec::new() }
    }

    /// The journal of a folder whose present files count as durable.
    pub fn of_existing(root: &Path) -> Journal {
        let mut journal = Journal::of(root);
        File::create(journal.file()).unwrap();
        journal.add_present(Path::new(""));
        journal
    }

    fn add_present(&mut self, dir: &Path) {
        for entry in fs::read_dir(self.root.join(dir)).unwrap().map(Result::unwrap) {
            let name = dir.join(entry.file_name());
            let metadata = entry.metadata().unwrap();
            if metadata.is_dir() {
                self.present.push(Op::PresentDir(name.clone()));
                self.add_present(&name);
            } else if metadata.is_file() {
                let bytes = fs::read(entry.path()).unwrap();
                self.present.push(Op::Present(name, FileId(metadata.ino()), bytes));
            }
        }
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("journal")
    }

    /// The words before a command that record it.
    pub fn prefix(&self) -> Vec<String> {
        let set = |name: &str, path: &Path| format!("{name}={}", path.display());
        vec![
            "env".to_owned(),
            set("LD_PRELOAD", &preload::library("journal")),
            set("STORE_JOURNAL", &self.file()),
            set("STORE_JOURNAL_ROOT", &self.root),
        ]
    }

    /// Writes a note of the test's own, in order with the rest.
    pub fn note(&self, number: u64) {
        let mut file = File::options().append(true).create(true).open(self.file()).unwrap();
        file.lock().unwrap();
        let head = [u64::from(b'N'), 0, number, 0, 0, 0];
        file.write_all(&head.map(u64::to_le_bytes).concat()).unwrap();
    }

    /// Everything up to now.
    pub fn read(&self) -> Vec<Op> {
        let file = File::open(self.file()).unwrap();
        file.lock().unwrap();
        let bytes = fs::read(self.file()).unwrap();
        drop(file);
        let mut reader = Reader { rest: &bytes, ..Reader::default() };
        let mut ops = self.present.clone();
        for op in &ops {
            if let Op::Present(name, file, _) = op {
                reader.add_file(file.0, *file, name);
                reader.next = reader.next.max(file.0);
            }
        }
        while !reader.rest.is_empty() {
            ops.extend(reader.next());
        }
        ops
    }
}

#[derive(Default)]
struct Reader<'a> {
    rest: &'a [u8],
    /// Numbers of inodes are used again.
    files: BTreeMap<u64, FileId>,
    /// The logs of processes, which no process reads again.
    logs: BTreeSet<FileId>,
    next: u64,
}

impl Reader<'_> {
    fn add_file(&mut self, inode: u64, file: FileId, name: &Path) {
        self.files.insert(inode, file);
        if name.extension() == Some(OsStr::new("log")) {
            self.logs.insert(file);
        }
    }

    fn take(&mut self, bytes: u64) -> Vec<u8> {
        let (taken, rest) = self.rest.split_at(bytes as usize);
        self.rest = rest;
        taken.to_vec()
    }

    fn next(&mut self) -> Option<Op> {
        let head = self.take(HEAD_BYTES as u64);
        let head: Vec<_> =
            head.chunks(8).map(|number| u64::from_le_bytes(number.try_into().unwrap())).collect();
        let [kind, inode, offset, length, name, other] = head[..] else { unreachable!() };
        let [name, other] =
            [name, other].map(|bytes| PathBuf::from(OsStr::from_bytes(&self.take(bytes))));
        let kind = kind as u8;
        if kind == b'C' {
            self.next += 1;
            self.add_file(inode, FileId(self.next), &name);
        }
        let file = self.files.get(&inode).copied().unwrap_or_default();
        let op = match kind {
            b'C' | b'H' => Op::Create(name, file),
            b'W' => Op::Write(file, offset, self.take(length)),
            b'Z' => Op::Write(file, offset, vec![0; length as usize]),
            b'L' => Op::SetLen(file, offset),
            b'S' => Op::Sync(file),
            b'R' => Op::Rename(name, other),
            b'U' => Op::Remove(name),
            b'M' => Op::MakeDir(name),
            b'D' => Op::SyncDir(name),
            b'N' => Op::Note(offset),
            other => panic!("a record of kind {other}"),
        };
        (!self.logs.contains(&file)).then_some(op)
    }
}
