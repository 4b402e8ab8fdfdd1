//! Identifies a Redis snapshot or AOF on disk, and names the copies that `copies.rs` keeps of it.

use std::io::{BufReader, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use base::os::files::{parent_dir, with_suffix};
use model::rdb::{Section, Snapshot};
use storage::files::{self, File};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::aof;
use crate::backup::rdb::Origin;

/// The suffix of the copy of the files that the store first loaded.
pub const LOADED_SUFFIX: &str = ".loaded-1";

/// The suffix of the copy of a file that the store wrote earlier, and that somebody may have put
/// back as a backup.
pub const KEPT_SUFFIX: &str = ".kept";

/// The suffix of the copy of the last foreign file that the store has replaced.
pub(super) const FOREIGN_SUFFIX: &str = ".foreign";

/// The number of bytes at each end of a file that its fingerprint covers. The end of a snapshot
/// includes its checksum.
const FINGERPRINT_END_BYTES: u64 = 4096;

/// A file from which Redis loads its data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// An RDB file.
    Snapshot(PathBuf),
    /// A single-file AOF, as used up to Redis 6.
    Aof(PathBuf),
    /// The manifest of an AOF in several files.
    Manifest(PathBuf),
}

impl Source {
    /// Determines the kind of source at a user-supplied file or directory path.
    ///
    /// # Errors
    /// Fails if the path cannot be read, or names only one part of a multi-part AOF.
    pub fn detect(path: &Path) -> anyhow::Result<Source> {
        let name = path.display();
        let has_extension = |wanted: &str| path.extension().is_some_and(|it| it == wanted);
        let found = path.metadata().with_context(|| format!("cannot read {name}"))?;
        if !found.is_file() {
            let [manifest] = &manifests_in(path)[..] else {
                bail!(
                    "{name} is not a regular file: name an RDB file, an AOF, or the \
                         directory of one"
                );
            };
            return Ok(Source::Manifest(manifest.clone()));
        }
        if has_extension("manifest") {
            return Ok(Source::Manifest(path.to_owned()));
        }

        // The file is an AOF if its name says so, or if it begins with a RESP command.
        let mut first = [0];
        let read = File::open(path).and_then(|mut file| file.read(&mut first));
        read.with_context(|| format!("cannot read {name}"))?;
        let is_aof = !has_extension("rdb")
            && path.file_name().is_some_and(|it| it.to_string_lossy().contains(".aof"));
        if !is_aof && first != *b"*" {
            return Ok(Source::Snapshot(path.to_owned()));
        }
        ensure!(
            manifests_in(parent_dir(path)).is_empty(),
            "{name} is a part of an AOF: name its directory"
        );
        Ok(Source::Aof(path.to_owned()))
    }

    /// Returns the file that Redis opens first.
    pub fn path(&self) -> &Path {
        let (Source::Snapshot(path) | Source::Aof(path) | Source::Manifest(path)) = self;
        path
    }

    /// Returns the files that hold the data, in load order.
    pub(super) fn parts(&self) -> anyhow::Result<Vec<PathBuf>> {
        match self {
            Source::Snapshot(path) | Source::Aof(path) => Ok(vec![path.clone()]),
            Source::Manifest(path) => aof::read_manifest(path),
        }
    }

    /// Returns the existing data files, followed by the file that Redis opens first.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let mut files = self.parts().unwrap_or_default();
        files.retain(|it| it.exists() && it != self.path());
        files.push(self.path().to_owned());
        files
    }

    /// Returns whether this is a guard: an AOF without data that only keeps Redis from starting.
    pub fn is_guard(&self) -> bool {
        !matches!(self, Source::Snapshot(_))
            && self.parts().is_ok_and(|it| it.iter().any(|it| aof::is_guard(it)))
    }

    /// Hashes the length and both ends of each file. The result is the same for a copy of the
    /// volume.
    pub(super) fn fingerprint(&self) -> Option<u64> {
        let of_file = |path: &Path| {
            let bytes = path.metadata().ok().filter(|it| it.is_file())?.len();
            let file = File::open(path).ok()?;
            let mut end = vec![0; bytes.min(FINGERPRINT_END_BYTES) as usize];
            [0, bytes - end.len() as u64].into_iter().try_fold(bytes, |hash, offset| {
                file.read_exact_at(&mut end, offset).ok().map(|()| xxh3_64_with_seed(&end, hash))
            })
        };
        let start = u64::from(matches!(self, Source::Manifest(_)));
        self.files().iter().try_fold(start, |sum, it| Some(sum.wrapping_add(of_file(it)?)))
    }

    /// Reads the RDB version and the leading auxiliary fields of the snapshot with which the data
    /// begins.
    pub(super) fn header(&self) -> Option<(u16, Vec<[String; 2]>)> {
        let path = self.parts().ok()?.into_iter().next().filter(|it| it.is_file())?;
        let mut snapshot = Snapshot::open(BufReader::new(File::open(&path).ok()?)).ok()?;
        let mut fields = Vec::new();
        while let Ok(Some(Section::Auxiliary(name, value))) = snapshot.section() {
            fields.push([name, value].map(|it| String::from_utf8_lossy(&it).into_owned()));
        }
        Some((snapshot.version(), fields))
    }

    /// Returns the cluster and log index from which a store wrote this source. Returns `None` if no
    /// store wrote it, or if Redis may have appended to it.
    pub fn origin(&self) -> Option<Origin> {
        let is_empty = |path: &PathBuf| path.metadata().is_ok_and(|it| it.len() == 0);
        let is_snapshot_only =
            !matches!(self, Source::Aof(_)) && self.parts().ok()?.iter().skip(1).all(is_empty);
        Origin::from_fields(&self.header().filter(|_| is_snapshot_only)?.1)
    }

    /// Returns whether this source was written from entries after `log_end`, which the server's log
    /// therefore no longer has.
    pub fn is_ahead_of(&self, log_end: Origin) -> bool {
        self.origin().is_some_and(|it| it.cluster == log_end.cluster && it.index > log_end.index)
    }

    /// Returns the location for a copy of this source with `suffix`, without copying anything.
    pub fn copy_location(&self, suffix: &str) -> Source {
        match self {
            Source::Snapshot(path) => Source::Snapshot(with_suffix(path, suffix)),
            Source::Aof(path) => Source::Aof(with_suffix(path, suffix)),
            Source::Manifest(path) => Source::Manifest(
                with_suffix(parent_dir(path), suffix).join(path.file_name().unwrap_or_default()),
            ),
        }
    }
}

fn manifests_in(folder: &Path) -> Vec<PathBuf> {
    let paths = files::list(folder).into_iter().flatten();
    paths.filter(|path| path.extension().is_some_and(|it| it == "manifest")).collect()
}
