//! Injects file system errors into running processes. A preloaded library fails the calls that a
//! test selects, and the test can switch the errors on and off at any time.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use tempfile::TempDir;

use super::preload;

/// A kind of call, in the order of `enum kind` in `tests/preload/errors.c`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Call {
    Write,
    Sync,
    /// Of files that may be written.
    Open,
    Rename,
    Truncate,
    Unlink,
    /// A new thread; its path is `thread`.
    Thread,
}

/// Where the fields of `struct control` lie, there.
const ON: u64 = 0;
const SKIP: u64 = 4;
const HITS: u64 = 20;
const PATH: usize = 24;
const BYTES: usize = 1024;

/// Calls that fail.
#[derive(Clone, Debug)]
pub struct Fault<'a> {
    pub calls: &'a [Call],
    /// 0: a write takes half of its bytes. -200: the call succeeds, but takes 200 ms.
    pub errno: i32,
    /// How many calls; `None`: all, until [`Errors::heal`].
    pub times: Option<i32>,
    /// Only files whose path contains this.
    pub path: &'a str,
}

/// Steers the library in every process that was started with its words.
#[derive(Debug)]
pub struct Errors {
    control: File,
    library: PathBuf,
    dir: TempDir,
}

impl Errors {
    pub fn build() -> Errors {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("control");
        let control = File::options().read(true).write(true).create_new(true).open(path).unwrap();
        control.set_len(BYTES as u64).unwrap();
        Errors { control, library: preload::library("errors"), dir }
    }

    /// The words before a command that load the library.
    pub fn prefix(&self) -> Vec<String> {
        let control = self.dir.path().join("control");
        vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", self.library.display()),
            format!("STORE_ERRORS={}", control.display()),
        ]
    }

    /// From now on these calls fail, and no others.
    pub fn fail(&self, fault: &Fault<'_>) {
        self.heal();
        let kinds = fault.calls.iter().fold(0, |kinds, call| kinds | 1 << *call as u32);
        let mut bytes = vec![0; BYTES - SKIP as usize];
        for (field, value) in [0, fault.times.unwrap_or(-1), kinds, fault.errno].iter().enumerate()
        {
            bytes[field * 4..][..4].copy_from_slice(&value.to_ne_bytes());
        }
        bytes[PATH - SKIP as usize..][..fault.path.len()].copy_from_slice(fault.path.as_bytes());
        self.control.write_all_at(&bytes, SKIP).unwrap();
        self.control.write_all_at(&1u32.to_ne_bytes(), ON).unwrap();
    }

    /// No call fails any more.
    pub fn heal(&self) {
        self.control.write_all_at(&0u32.to_ne_bytes(), ON).unwrap();
    }

    /// How many calls have failed since [`Errors::fail`].
    pub fn hits(&self) -> u32 {
        let mut bytes = [0; 4];
        self.control.read_exact_at(&mut bytes, HITS).unwrap();
        u32::from_ne_bytes(bytes)
    }
}
