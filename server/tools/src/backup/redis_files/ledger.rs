//! Which of Redis's files the store has loaded or written. Any other one is *foreign*, and is never
//! touched.
//!
//! A file is known by its fingerprint, so it stays known in a copy of the folder. The fingerprint is on
//! disk before the file has its name.

use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use base::os::files::{FILE_MODE, FileSystem as _, beside};
use model::rdb::Format;
use model::settings::RDB_FORMAT;
use serde::{Deserialize, Serialize};
use state::keystore::Frozen;
use storage::files::{self, Disk, File, Ownership};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Layout, SavePoint, Source, aof};
use crate::backup::rdb::Items;

/// Its name in the data folder.
const FILE_NAME: &str = "redis-files.json";

/// Ends the name of a file that the store has written, and that no longer has its data.
const OUTDATED: &str = ".outdated";

/// A fingerprint covers so many bytes at each end of a file. A snapshot ends with its checksum.
const END_BYTES: u64 = 4096;

const BUFFER_BYTES: usize = 256 * 1024;

/// Those of a Redis without the directive `save`.
const SAVE_POINTS: [SavePoint; 3] = [
    SavePoint { seconds: 3600, writes: 1 },
    SavePoint { seconds: 300, writes: 100 },
    SavePoint { seconds: 60, writes: 10_000 },
];

/// See the top of this file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ledger {
    #[serde(skip)]
    data_dir: PathBuf,
    /// That of the last start. On disk, its `dir` is relative if the data folder is in there.
    pub layout: Layout,
    /// Set if the store began with Redis's files.
    predecessor: Option<Predecessor>,
    /// The fingerprints of those, until they are set aside.
    loaded: Vec<u64>,
    written: Vec<u64>,
    /// The server that has written last.
    writer: Option<String>,
    /// Whether the files were written at a stop, and no server has started since.
    pub is_final: bool,
}

/// What the Redis before this store needs in order to read its files again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Predecessor {
    format: String,
    has_single_aof: bool,
    mode: u32,
    uid: u32,
    gid: u32,
}

impl Ledger {
    /// That of a data folder. `None` if the store has never run in Redis's place.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn read(data_dir: &Path) -> anyhow::Result<Option<Ledger>> {
        let path = data_dir.join(FILE_NAME);
        let text = match files::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let damaged = || format!("{} is damaged: remove it", path.display());
        let mut ledger: Ledger = serde_json::from_slice(&text).with_context(damaged)?;
        ledger.data_dir = data_dir.to_owned();
        let dir = data_dir.join(&ledger.layout.dir);
        ledger.layout.dir = dir.canonicalize().unwrap_or(dir);
        Ok(Some(ledger))
    }

    /// The same for a start with these directives.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn open(data_dir: &Path, mut layout: Layout) -> anyhow::Result<Ledger> {
        layout.dir = layout.dir.canonicalize().unwrap_or(layout.dir);
        let ledger = match Ledger::read(data_dir)? {
            Some(before) if before.layout == layout => return Ok(before),
            Some(before) => Ledger { layout, ..before },
            None => Ledger {
                data_dir: data_dir.to_owned(),
                layout,
                predecessor: None,
                loaded: Vec::new(),
                written: Vec::new(),
                writer: None,
                is_final: false,
            },
        };
        // A full disk must not keep nodes from starting.
        if let Err(error) = ledger.record() {
            tracing::warn!("{error:#}");
        }
        Ok(ledger)
    }

    fn record(&self) -> anyhow::Result<()> {
        let mut stored = self.clone();
        let leads_there =
            |it: &&str| self.data_dir.join(it).canonicalize().is_ok_and(|it| it == self.layout.dir);
        if let Some(relative) = [".", ".."].into_iter().find(leads_there) {
            stored.layout.dir = relative.into();
        }
        let path = self.data_dir.join(FILE_NAME);
        Disk::replace(&path, &serde_json::to_vec_pretty(&stored)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Whether the store has ever loaded or written such files. Then somebody relies on them.
    pub fn is_in_use(&self) -> bool {
        self.predecessor.is_some() || self.writer.is_some()
    }

    /// When the snapshot is written without a client's command.
    pub fn save_points(&self) -> &[SavePoint] {
        self.layout.save.as_deref().unwrap_or(if self.is_in_use() { &SAVE_POINTS } else { &[] })
    }

    /// The names that the store's snapshot may have. None while nothing makes it write one.
    pub fn snapshot_paths(&self) -> Vec<PathBuf> {
        if !self.is_in_use() && self.save_points().is_empty() {
            return Vec::new();
        }
        vec![self.layout.snapshot(), beside(&self.layout.snapshot(), OUTDATED)]
    }

    /// The files that the store has neither loaded nor written.
    pub fn foreign(&self) -> Vec<PathBuf> {
        let is_known = |path: &Path| is_among(path, &self.loaded) || is_among(path, &self.written);
        self.layout.present().into_iter().filter(|path| !is_known(path)).collect()
    }

    /// Notes that the store begins with the data of `source`. A snapshot beside an AOF has older ones.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn note_load(&mut self, source: &Source, format: Format) -> anyhow::Result<()> {
        let Ownership { mode, uid, gid } = Ownership::of(source.path())?;
        self.predecessor = Some(Predecessor {
            format: format.to_string(),
            has_single_aof: matches!(source, Source::Aof(_)),
            mode: mode | FILE_MODE,
            uid,
            gid,
        });
        self.loaded =
            [source.path(), &self.layout.snapshot()].into_iter().flat_map(fingerprint).collect();
        self.record()
    }

    /// Renames the files that were loaded, and returns their new names.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn set_loaded_aside(&mut self) -> anyhow::Result<Vec<PathBuf>> {
        let mut moved = Vec::new();
        for path in self.layout.present().iter().filter(|path| is_among(path, &self.loaded)) {
            let mut names = (1_u32..).map(|number| beside(path, &format!(".loaded-{number}")));
            let free = names.find(|name| !name.exists()).expect("numbers do not end");
            Disk::place(path, &free)
                .with_context(|| format!("cannot rename {}", path.display()))?;
            moved.push(free);
        }
        if !std::mem::take(&mut self.loaded).is_empty() {
            self.record()?;
        }
        Ok(moved)
    }

    /// Renames the files that `server` has written, because they will not follow its data.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn outdate(&mut self, server: &str) -> anyhow::Result<()> {
        if self.written.is_empty() || self.writer.as_deref() != Some(server) {
            return Ok(());
        }
        for path in self.layout.present().iter().filter(|path| is_among(path, &self.written)) {
            let outdated = beside(path, OUTDATED);
            remove(&outdated);
            Disk::place(path, &outdated)
                .with_context(|| format!("cannot rename {}", path.display()))?;
        }
        self.written.clear();
        self.is_final = false;
        self.record()
    }

    /// Writes the snapshot. It gives up once the server `stops`.
    ///
    /// # Errors
    /// A foreign file has its name, or the disk fails.
    pub fn save(&mut self, server: &str, state: &Frozen, stops: &AtomicBool) -> anyhow::Result<()> {
        self.replace(server, &self.layout.snapshot(), |this, side| {
            this.write_rdb(side, state, stops)
        })
    }

    /// Writes what Redis would load with the same directives, after the stop of `server`. Returns its path.
    ///
    /// # Errors
    /// As [`Ledger::save`].
    pub fn save_final(&mut self, server: &str, state: &Frozen) -> anyhow::Result<PathBuf> {
        let never = &AtomicBool::new(false);
        let has_snapshot = is_among(&self.layout.snapshot(), &self.written);
        self.outdate(server)?;
        let path = match &self.predecessor {
            _ if !self.layout.appendonly => self.layout.snapshot(),
            Some(it) if it.has_single_aof => self.layout.aof(),
            _ => self.layout.aof_folder(),
        };
        self.is_final = true;
        self.replace(server, &path, |this, side| {
            if path != this.layout.aof_folder() {
                return this.write_rdb(side, state, never);
            }
            files::create_dir_all(side)?;
            this.hand_over(side)?;
            let base = format!("{}.1.base.rdb", this.layout.appendfilename);
            this.write_rdb(&side.join(&base), state, never)?;
            let manifest = side.join(this.layout.manifest_name());
            Disk::replace(&manifest, aof::manifest_of(&base).as_bytes())?;
            this.hand_over(&manifest)
        })?;
        if has_snapshot && self.layout.appendonly {
            self.save(server, state, never)?;
        }
        Ok(path)
    }

    /// Lets `fill` make a file or a folder beside `path`, and gives it that name.
    fn replace(
        &mut self,
        server: &str,
        path: &Path,
        fill: impl FnOnce(&Ledger, &Path) -> io::Result<()>,
    ) -> anyhow::Result<()> {
        let name = path.display();
        let is_free =
            || !self.layout.present().iter().any(|it| it == path) || is_among(path, &self.written);
        ensure!(is_free(), "{name} has data that this store has not written: move it away");
        let side = beside(path, &format!(".{server}.tmp"));
        remove(&side);
        let filled =
            fill(self, &side).and_then(|()| fingerprint(&side)).inspect_err(|_| remove(&side));
        let new = filled.with_context(|| format!("cannot write {name}"))?;
        self.written.push(new);
        self.writer = Some(server.to_owned());
        self.record()?;
        Disk::place(&side, path).with_context(|| format!("cannot write {name}"))?;
        remove(&beside(path, OUTDATED));
        // If an earlier one comes back, somebody has restored it.
        let present = Vec::from_iter(self.layout.present().iter().flat_map(|it| fingerprint(it)));
        self.written.retain(|it| *it != new && present.contains(it));
        self.written.push(new);
        self.record()
    }

    fn write_rdb(&self, path: &Path, state: &Frozen, stops: &AtomicBool) -> io::Result<()> {
        let items = Items::Frozen(state);
        let inherited = self.predecessor.as_ref().and_then(|it| it.format.parse().ok());
        let outline = match state.settings().get(RDB_FORMAT) {
            Some(chosen) => items.outline(chosen)?,
            // Clients may have stored more than that Redis could.
            None => items
                .outline(inherited.unwrap_or_default())
                .or_else(|_| items.outline(Format::default()))?,
        };
        let mut file = Disk::create(path)?;
        let mut out =
            BufWriter::with_capacity(BUFFER_BYTES, Interruptible { file: &mut file, stops });
        items.write(&outline, &mut out)?;
        out.flush()?;
        drop(out);
        self.hand_over(path)?;
        Disk::sync(&file)
    }

    /// Gives a new file or folder the owner and the permissions that Redis's had.
    fn hand_over(&self, path: &Path) -> io::Result<()> {
        let Some(Predecessor { mode, uid, gid, .. }) = self.predecessor else { return Ok(()) };
        Ownership { mode, uid, gid }.give_to(path)
    }
}

struct Interruptible<'a> {
    file: &'a mut File,
    stops: &'a AtomicBool,
}

impl io::Write for Interruptible<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.stops.load(Ordering::Relaxed) {
            true => Err(io::Error::other("the server stops")),
            false => self.file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Removes a file or a folder of the store's own, if it is there.
fn remove(path: &Path) {
    let _ = files::remove_all(path);
}

fn is_among(path: &Path, fingerprints: &[u64]) -> bool {
    fingerprint(path).is_ok_and(|it| fingerprints.contains(&it))
}

/// A hash of the length and both ends of a file, or of all files in a folder.
fn fingerprint(path: &Path) -> io::Result<u64> {
    let of_file = |path: &Path| -> io::Result<u64> {
        let found = path.metadata()?;
        if !found.is_file() {
            return Ok(0);
        }
        let file = File::open(path)?;
        let mut end = vec![0; found.len().min(END_BYTES) as usize];
        [0, found.len() - end.len() as u64].into_iter().try_fold(found.len(), |hash, offset| {
            file.read_exact_at(&mut end, offset).map(|()| xxh3_64_with_seed(&end, hash))
        })
    };
    if !path.is_dir() {
        return of_file(path);
    }
    files::list(path)?.iter().try_fold(1_u64, |sum, it| Ok(sum.wrapping_add(of_file(it)?)))
}
