//! Where Redis's directives put its files, and which of them a start loads.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use base::os::files::folder_of;
use serde::{Deserialize, Serialize};
use storage::files::{self, File};

/// Redis's directives about its files, under their own names.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    /// The folder of all files.
    pub dir: PathBuf,
    /// The snapshot.
    pub dbfilename: String,
    /// Whether Redis loads its AOF.
    pub appendonly: bool,
    /// The folder of an AOF in several files.
    pub appenddirname: String,
    /// The start of their names, or the name of an AOF in one file.
    pub appendfilename: String,
    /// Whether an AOF may end in the middle of a command.
    pub aof_load_truncated: bool,
    /// `None` without that directive.
    pub save: Option<Vec<SavePoint>>,
}

/// A snapshot is due after both so many seconds and so many writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SavePoint {
    /// Since the last snapshot.
    pub seconds: u64,
    /// Since then, too.
    pub writes: u64,
}

impl SavePoint {
    /// The points in a value of `save`.
    pub fn all_of(value: &str) -> Vec<SavePoint> {
        let numbers: Vec<u64> = value.split_whitespace().flat_map(str::parse).collect();
        numbers
            .as_chunks()
            .0
            .iter()
            .map(|&[seconds, writes]| SavePoint { seconds, writes })
            .collect()
    }
}

/// The data of a Redis.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// An RDB file.
    Snapshot(PathBuf),
    /// An AOF in one file, as up to Redis 6.
    Aof(PathBuf),
    /// The manifest of an AOF in several files.
    Manifest(PathBuf),
}

impl Layout {
    /// The path of the snapshot.
    pub fn snapshot(&self) -> PathBuf {
        self.dir.join(&self.dbfilename)
    }

    pub(super) fn aof(&self) -> PathBuf {
        self.dir.join(&self.appendfilename)
    }

    pub(super) fn aof_folder(&self) -> PathBuf {
        self.dir.join(&self.appenddirname)
    }

    pub(super) fn manifest_name(&self) -> String {
        format!("{}.manifest", self.appendfilename)
    }

    /// The files and folders that may have data.
    pub fn present(&self) -> Vec<PathBuf> {
        [self.aof_folder(), self.aof(), self.snapshot()]
            .into_iter()
            .filter(|it| may_have_data(it))
            .collect()
    }

    /// What a start loads. With `appendonly` and no AOF, that is the snapshot, which Redis would ignore.
    pub fn source(&self) -> Option<Source> {
        if self.appendonly && may_have_data(&self.aof_folder()) {
            Some(Source::Manifest(self.aof_folder().join(self.manifest_name())))
        } else if self.appendonly && self.aof().exists() {
            Some(Source::Aof(self.aof()))
        } else {
            may_have_data(&self.snapshot()).then(|| Source::Snapshot(self.snapshot()))
        }
    }
}

/// What cannot be read may have data, and so stops a load.
fn may_have_data(path: &Path) -> bool {
    match path.metadata() {
        Ok(found) if found.is_dir() => !files::list(path).is_ok_and(|it| it.is_empty()),
        Ok(found) => found.len() > 0,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

impl Source {
    /// What a user means by this file or folder.
    ///
    /// # Errors
    /// It cannot be read, or is only a part of an AOF.
    pub fn at(path: &Path) -> anyhow::Result<Source> {
        let name = path.display();
        let has_extension = |wanted: &str| path.extension().is_some_and(|it| it == wanted);
        let found = path.metadata().with_context(|| format!("cannot read {name}"))?;
        if !found.is_file() {
            let [manifest] = &manifests_in(path)[..] else {
                bail!("{name} is no regular file: name an RDB file, an AOF, or the folder of one");
            };
            return Ok(Source::Manifest(manifest.clone()));
        }
        if has_extension("manifest") {
            return Ok(Source::Manifest(path.to_owned()));
        }
        let mut first = [0];
        let read = File::open(path).and_then(|mut file| file.read(&mut first));
        read.with_context(|| format!("cannot read {name}"))?;
        if !has_extension("aof") && first != *b"*" {
            return Ok(Source::Snapshot(path.to_owned()));
        }
        ensure!(
            manifests_in(folder_of(path)).is_empty(),
            "{name} is a part of an AOF: name its folder"
        );
        Ok(Source::Aof(path.to_owned()))
    }

    /// Its file or folder.
    pub fn path(&self) -> &Path {
        match self {
            Source::Snapshot(path) | Source::Aof(path) => path,
            Source::Manifest(path) => folder_of(path),
        }
    }
}

fn manifests_in(folder: &Path) -> Vec<PathBuf> {
    let paths = files::list(folder).into_iter().flatten();
    paths.filter(|path| path.extension().is_some_and(|it| it == "manifest")).collect()
}
