//! A server's data directory and the identity stored in it. The *identity* records the server's
//! name, addresses and cluster, so that it restarts as the same member.
//!
//! The file `identity` holds JSON of the form `{"crc32c": "…", "identity": {…}}`. The checksum
//! covers the inner object, serialized as compact JSON with sorted keys.
//!
//! A server that is unsure of its identity must not vote, so there is a second copy,
//! `identity.copy`. Each write replaces the copies one after the other (see `base::os::files`). If
//! one copy is damaged or missing, the other is used, and if they differ, the newer one is used. In
//! either case, both copies are then rewritten.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use base::os::files::FileSystem as _;
use base::os::folder_lock::{FolderLock, FolderLockError, holder};
use cluster::control::Incarnation;
use cluster::ids::{ClusterId, FolderId, ServerId};
use cluster::incarnations::Incarnations;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::files::errors::{Reaction, diagnose};
use crate::files::{self, Disk, sync_dir};
use crate::legacy::identity::{CONVERTED, convert, is_converted};
use crate::log_file::{LogEnd, REJOIN_ADVICE};

const IDENTITY: &str = "identity";
const COPY: &str = "identity.copy";

/// The version of the identity file's format. Versions 2 to [`CONVERTED`] are reserved for
/// directories that were created in format 0.
const FORMAT: u32 = 1;

/// The persistent identity of the server that owns a data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// Version of the file's format.
    pub format: u32,
    /// The directory's id, which is chosen at random when the directory is created and never
    /// changes.
    pub folder: FolderId,
    /// The server's name, e.g. `srv-1`.
    pub name: String,
    /// The UDP address for other servers and load balancers.
    pub peer: SocketAddr,
    /// The TCP address for clients.
    pub client: SocketAddr,
    /// The load balancers that the server registers with.
    pub lbs: Vec<SocketAddr>,
    /// The id of the server's cluster, or `None` until it has joined one.
    pub cluster: Option<ClusterId>,
    /// The server's id in the cluster.
    pub server: Option<ServerId>,
    /// The incarnations of the directory. Each start of a server on it is one incarnation.
    pub incarnations: Incarnations,
    /// The end of the log at the time the identity was written.
    pub log: Option<LogEnd>,
}

impl Identity {
    /// Creates the identity for a new directory, with a random directory id.
    pub fn new(name: &str, peer: SocketAddr, client: SocketAddr, lbs: Vec<SocketAddr>) -> Self {
        Identity {
            format: FORMAT,
            folder: FolderId(rand::random()),
            name: name.to_owned(),
            peer,
            client,
            lbs,
            cluster: None,
            server: None,
            incarnations: Incarnations::default(),
            log: None,
        }
    }

    /// Returns whether the log's high-water files may be missing without any damage. A converted
    /// directory only needs them once its identity records a position after the start of the log.
    pub fn may_lack_high_water_files(&self) -> bool {
        is_converted(self.format) && !self.log.is_some_and(LogEnd::is_after_records)
    }
}

/// An error from opening a data directory or saving its identity.
#[derive(Debug, thiserror::Error)]
pub enum ServerDirError {
    /// The directory is in use by another process or cannot be locked.
    #[error(transparent)]
    Lock(#[from] FolderLockError),
    /// The operating system reported an error.
    #[error("{what} {path}: {source}", path = path.display())]
    Io {
        /// A description of the operation that failed.
        what: &'static str,
        /// The file or directory being accessed.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Both copies of the identity are damaged or missing.
    #[error(
        "{file} is damaged: {what}; restore it from a copy, or {advice}", file = file.display()
    )]
    Damaged {
        /// The path of the identity file.
        file: PathBuf,
        /// A description of the damage.
        what: String,
        /// Advice on how to recover.
        advice: &'static str,
    },
    /// The identity was written by a newer version of this program.
    #[error(
        "{file} has format version {version}, this program reads up to {CONVERTED}: \
         start the newer program again", file = file.display()
    )]
    NewerVersion {
        /// The path of the identity file.
        file: PathBuf,
        /// The format version found in the file.
        version: u32,
    },
}

impl ServerDirError {
    /// Returns whether the error is a temporary inability to write, such as a full disk. Existing
    /// files can still be read.
    pub fn is_temporary(&self) -> bool {
        let ServerDirError::Io { source, .. } = self else { return false };
        diagnose(source).reaction == Reaction::Wait
    }
}

/// A server's data directory, locked by this process.
#[derive(Debug)]
pub struct ServerDir {
    dir: PathBuf,
    identity: Option<Identity>,
    /// The sequence number of the latest write of the identity.
    writes: u64,
    /// Declared before `lock` so that dropping waits for a pending write before releasing the lock.
    saving: BackgroundSave,
    /// `None` if the server has no files and keeps its identity only in memory.
    lock: Option<FolderLock>,
}

/// A background thread that writes the identity. Dropping this value joins the thread.
#[derive(Debug, Default)]
struct BackgroundSave(Option<JoinHandle<()>>);

impl Drop for BackgroundSave {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            // The thread logs its errors itself.
            let _ = thread.join();
        }
    }
}

impl ServerDir {
    /// Creates the directory `dir` if necessary, locks it and reads its identity.
    ///
    /// # Errors
    /// Returns a [`ServerDirError`] if the directory is in use, or if its identity is damaged or
    /// was written by a newer version.
    pub fn open(dir: &Path) -> Result<ServerDir, ServerDirError> {
        let io = |what, path: &Path| {
            let path = path.to_owned();
            move |source| ServerDirError::Io { what, path, source }
        };
        files::create_dir_all(dir).map_err(io("cannot make", dir))?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.is_empty()) {
            sync_dir(parent).map_err(io("cannot sync", parent))?;
        }
        let lock = FolderLock::acquire(dir)?;
        let copies = Copies::read(dir)?;
        let repair = copies.repair_reason();
        let (writes, identity) = copies.choose()?.unzip();
        let writes = writes.unwrap_or(0);

        // A directory that has data but no identity is damaged and must not be treated as new.
        if identity.is_none()
            && let Some(data) = ["log-file", "keystore-file"].iter().find(|d| dir.join(d).exists())
        {
            let what = format!("it is missing, although there is a {data}");
            return Err(damaged(&dir.join(IDENTITY), what));
        }

        // If one copy is missing, damaged or outdated, rewrite both from the chosen one.
        if let (Some(identity), Some(reason)) = (&identity, repair) {
            tracing::warn!(dir = %dir.display(), "{reason}: both copies of the identity are written again");
            write_copies(dir, identity, writes).map_err(io("cannot write the identity in", dir))?;
        }
        let saving = BackgroundSave::default();
        Ok(ServerDir { dir: dir.to_owned(), identity, writes, saving, lock: Some(lock) })
    }

    /// Creates a substitute for the directory of a memory-only server, which never accesses the
    /// disk.
    pub fn in_memory() -> ServerDir {
        ServerDir {
            dir: PathBuf::new(),
            identity: None,
            writes: 0,
            saving: BackgroundSave::default(),
            lock: None,
        }
    }

    /// Reads the identity in `dir` without locking or modifying anything. Returns `None` if there
    /// is no identity.
    ///
    /// # Errors
    /// Fails like [`ServerDir::open`].
    pub fn read_identity(dir: &Path) -> Result<Option<Identity>, ServerDirError> {
        Ok(Copies::read(dir)?.choose()?.map(|(_, identity)| identity))
    }

    /// Reads the two copies of the identity separately, so that each can be verified. Returns them
    /// in the order in which they are written.
    pub fn read_identity_copies(
        dir: &Path,
    ) -> [(PathBuf, Result<Option<VersionedIdentity>, ServerDirError>); 2] {
        // Read in the reverse of the write order, so that a concurrent write cannot make the first
        // copy appear older than the second.
        let [second, first] =
            [COPY, IDENTITY].map(|name| (dir.join(name), Copies::read_one(dir, name)));
        [first, second]
    }

    /// Returns the id of the live process that holds the lock on `dir`, if any.
    pub fn read_pid(dir: &Path) -> Option<u32> {
        holder(dir)
    }

    /// Returns whether the directory exists on disk, as opposed to being an in-memory substitute.
    pub fn is_on_disk(&self) -> bool {
        self.lock.is_some()
    }

    /// Returns the path of the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the server's identity, or `None` if the directory is new.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// Writes the identity durably.
    ///
    /// # Errors
    /// Returns any file system error. The old identity then remains in effect.
    pub fn save(&mut self, mut identity: Identity) -> Result<(), ServerDirError> {
        if self.identity.as_ref().is_some_and(|it| is_converted(it.format)) {
            identity.format = CONVERTED;
        }
        if self.lock.is_none() || self.identity.as_ref() == Some(&identity) {
            self.identity = Some(identity);
            return Ok(());
        }

        // Dropping the old value waits for any background write, which could otherwise overwrite
        // this one.
        self.saving = BackgroundSave::default();
        self.writes += 1;
        write_copies(&self.dir, &identity, self.writes).map_err(|source| ServerDirError::Io {
            what: "cannot write",
            path: self.dir.join(IDENTITY),
            source,
        })?;
        self.identity = Some(identity);
        Ok(())
    }

    /// Notes that the cluster has recorded `incarnation`, which identifies one start of a server on
    /// this directory.
    ///
    /// The identity is saved on a background thread, and the caller does not wait for it. If the
    /// write is lost, the only consequence is that the identity keeps listing more incarnations
    /// than necessary.
    pub fn confirm(&mut self, incarnation: Incarnation) {
        self.write_confirmed(|incarnations| incarnations.confirm(incarnation));
    }

    /// Notes that the cluster has recorded the latest incarnation. Call this when the cluster has
    /// removed this server, which implies that it had recorded that incarnation.
    pub fn confirm_last(&mut self) {
        self.write_confirmed(Incarnations::confirm_last);
    }

    /// Calls `confirm` on the incarnations. If it returns `true`, saves the identity on a
    /// background thread.
    fn write_confirmed(&mut self, confirm: impl FnOnce(&mut Incarnations) -> bool) {
        let Some(identity) = &mut self.identity else { return };
        if !confirm(&mut identity.incarnations) || self.lock.is_none() {
            return;
        }
        let earlier = std::mem::take(&mut self.saving);
        self.writes += 1;
        let dir = self.dir.clone();
        let identity = identity.clone();
        let writes = self.writes;
        let write = move || {
            // Wait for the previous write on the new thread, because the caller must not block.
            drop(earlier);
            if let Err(error) = write_copies(&dir, &identity, writes) {
                tracing::warn!(dir = %dir.display(), %error, "the confirmed incarnation could not be recorded");
            }
        };
        match std::thread::Builder::new().name("identity".to_owned()).spawn(write) {
            Ok(thread) => self.saving = BackgroundSave(Some(thread)),
            Err(error) => tracing::warn!(%error, "the confirmed incarnation could not be recorded"),
        }
    }

    /// Forgets the identity so that the directory is treated as new. Used after its contents have
    /// been set aside.
    pub fn forget(&mut self) {
        self.identity = None;
    }

    /// Durably records the server's cluster, its id in that cluster and the end of its log.
    ///
    /// # Errors
    /// Fails like [`ServerDir::save`], and also if the directory has no identity yet.
    pub fn record_membership(
        &mut self,
        cluster: ClusterId,
        server: ServerId,
        log: Option<LogEnd>,
    ) -> Result<(), ServerDirError> {
        let Some(identity) = self.identity.clone() else {
            let what = "it was not written before the server joined a cluster".to_owned();
            return Err(damaged(&self.dir.join(IDENTITY), what));
        };
        self.save(Identity { cluster: Some(cluster), server: Some(server), log, ..identity })
    }
}

fn damaged(file: &Path, what: impl Into<String>) -> ServerDirError {
    ServerDirError::Damaged { file: file.to_owned(), what: what.into(), advice: REJOIN_ADVICE }
}

fn checksum(identity: &Value) -> String {
    format!("{:08x}", crc32c::crc32c(identity.to_string().as_bytes()))
}

/// Writes both copies of the identity. The sequence number `writes` identifies the newer copy if
/// they differ later.
fn write_copies(dir: &Path, identity: &Identity, writes: u64) -> io::Result<()> {
    let format = if is_converted(identity.format) { CONVERTED } else { identity.format };
    let mut identity = serde_json::to_value(identity)?;
    identity["format"] = format.into();
    identity["writes"] = writes.into();
    let outer = serde_json::json!({ "crc32c": checksum(&identity), "identity": identity });
    let mut bytes = serde_json::to_vec_pretty(&outer)?;
    bytes.push(b'\n');
    Disk::replace_with_copy(&dir.join(IDENTITY), &bytes)
}

/// An identity together with the sequence number of the write that stored it, starting at 1.
pub type VersionedIdentity = (u64, Identity);

/// The results of reading the two copies of the identity.
struct Copies {
    first: Result<Option<VersionedIdentity>, ServerDirError>,
    second: Result<Option<VersionedIdentity>, ServerDirError>,
}

impl Copies {
    /// Reads both copies.
    ///
    /// # Errors
    /// Fails if a copy cannot be read or was written by a newer version. A damaged copy is not an
    /// error here.
    fn read(dir: &Path) -> Result<Copies, ServerDirError> {
        let read = |name| match Self::read_one(dir, name) {
            found @ (Ok(_) | Err(ServerDirError::Damaged { .. })) => Ok(found),
            Err(error) => Err(error),
        };
        Ok(Copies { first: read(IDENTITY)?, second: read(COPY)? })
    }

    fn read_one(dir: &Path, name: &str) -> Result<Option<VersionedIdentity>, ServerDirError> {
        let file = dir.join(name);
        match files::read(&file) {
            Ok(bytes) => parse(&file, &bytes).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if diagnose(&error).reaction == Reaction::Restart => {
                Err(damaged(&file, format!("the disk cannot read it: {error}")))
            }
            Err(source) => Err(ServerDirError::Io { what: "cannot read", path: file, source }),
        }
    }

    /// Returns the reason why both copies must be rewritten, if there is one.
    fn repair_reason(&self) -> Option<String> {
        match (&self.first, &self.second) {
            (Ok(first), Ok(second)) if first == second => None,
            (Ok(Some(_)), Ok(Some(_))) => Some("they differ".to_owned()),
            (Ok(_), Ok(_)) => Some("one is missing".to_owned()),
            (Err(error), _) | (_, Err(error)) => Some(error.to_string()),
        }
    }

    /// Returns the newest valid copy.
    fn choose(self) -> Result<Option<VersionedIdentity>, ServerDirError> {
        match (self.first, self.second) {
            (Ok(Some(first)), Ok(Some(second))) if second.0 > first.0 => Ok(Some(second)),
            (Ok(Some(written)), _) | (Ok(None) | Err(_), Ok(Some(written))) => Ok(Some(written)),
            (Ok(None), second) => second,
            (first, _) => first,
        }
    }
}

/// Verifies and decodes one copy of the identity. `file` is used only in error messages.
fn parse(file: &Path, bytes: &[u8]) -> Result<VersionedIdentity, ServerDirError> {
    let outer: Value =
        serde_json::from_slice(bytes).map_err(|error| damaged(file, error.to_string()))?;
    let mut inner = outer["identity"].clone();
    if outer["crc32c"].as_str() != Some(checksum(&inner).as_str()) {
        return Err(damaged(file, "its checksum does not match"));
    }
    if let Some(version) = inner["format"].as_u64().filter(|it| *it > u64::from(CONVERTED)) {
        return Err(ServerDirError::NewerVersion {
            file: file.to_owned(),
            version: u32::try_from(version).unwrap_or(u32::MAX),
        });
    }
    convert(&mut inner);
    let identity = Identity::deserialize(&inner);
    let identity = identity.map_err(|error| damaged(file, error.to_string()))?;
    Ok((inner["writes"].as_u64().unwrap_or(0), identity))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn identity() -> Identity {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Identity::new("srv-1", address(6001), address(7001), vec![address(5001)])
    }

    #[test]
    fn identity_survives_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("data").join("srv-1");
        let mut folder = ServerDir::open(&dir).unwrap();
        assert_eq!(folder.identity(), None);
        assert!(folder.record_membership(ClusterId(1), ServerId(1), None).is_err());
        let mut expected = identity();
        folder.save(expected.clone()).unwrap();
        folder.record_membership(ClusterId(7), ServerId(3), None).unwrap();
        (expected.cluster, expected.server) = (Some(ClusterId(7)), Some(ServerId(3)));
        assert_eq!(folder.identity(), Some(&expected));
        assert_eq!(ServerDir::read_identity(&dir).unwrap().as_ref(), Some(&expected));
        drop(folder);
        assert_eq!(ServerDir::open(&dir).unwrap().identity(), Some(&expected));
        assert_ne!(identity().folder, expected.folder, "each directory has an id of its own");
    }

    #[test]
    fn a_second_process_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let folder = ServerDir::open(dir.path()).unwrap();
        assert_eq!(ServerDir::read_pid(dir.path()), Some(std::process::id()));
        let error = ServerDir::open(dir.path()).unwrap_err();
        assert!(matches!(error, ServerDirError::Lock(FolderLockError::Held { .. })), "{error}");
        drop(folder);
        assert_eq!(ServerDir::read_pid(dir.path()), None);
        ServerDir::open(dir.path()).unwrap();
    }

    #[test]
    fn open_rejects_a_damaged_identity_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("identity");
        ServerDir::open(dir.path()).unwrap().save(identity()).unwrap();
        let saved = ServerDir::read_identity(dir.path()).unwrap();
        let whole = fs::read(&file).unwrap();
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let parsed = parse(&file, &flipped);
            // Only changes to whitespace may go undetected.
            assert!(parsed.is_err() || parsed.ok().map(|(_, identity)| identity) == saved);
        }
        for end in 0..whole.len() - 1 {
            assert!(parse(&file, &whole[..end]).is_err());
        }
        fs::write(&file, &whole[..whole.len() / 2]).unwrap();
        fs::write(dir.path().join("identity.copy"), b"{}").unwrap();
        let error = ServerDir::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("identity is damaged") && error.contains("move this"), "{error}");
    }

    #[test]
    fn open_repairs_the_identity_from_either_copy() {
        let dir = tempfile::tempdir().unwrap();
        let first = dir.path().join("identity");
        let second = dir.path().join("identity.copy");
        ServerDir::open(dir.path()).unwrap().save(identity()).unwrap();
        let saved = ServerDir::read_identity(dir.path()).unwrap();
        let whole = fs::read(&first).unwrap();
        assert!(saved.is_some());
        for lost in [&first, &second] {
            for damage in [None, Some(&whole[..whole.len() / 2]), Some(b"")] {
                match damage {
                    None => fs::remove_file(lost).unwrap(),
                    Some(bytes) => fs::write(lost, bytes).unwrap(),
                }
                assert_eq!(ServerDir::read_identity(dir.path()).unwrap(), saved);
                assert_eq!(ServerDir::open(dir.path()).unwrap().identity(), saved.as_ref());
                assert_eq!(fs::read(&first).unwrap(), whole);
                assert_eq!(fs::read(&second).unwrap(), whole);
            }
        }
        // The newer copy wins after a crash between the two writes, or if either copy is reverted.
        let newer = Identity { name: "srv-2".to_owned(), ..saved.unwrap() };
        ServerDir::open(dir.path()).unwrap().save(newer.clone()).unwrap();
        for older in [&first, &second] {
            fs::write(older, &whole).unwrap();
            assert_eq!(ServerDir::read_identity(dir.path()).unwrap().as_ref(), Some(&newer));
            assert_eq!(ServerDir::open(dir.path()).unwrap().identity(), Some(&newer));
            assert_eq!(fs::read(&first).unwrap(), fs::read(&second).unwrap());
        }
    }

    #[test]
    fn data_without_an_identity_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("log-file")).unwrap();
        let error = ServerDir::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("identity") && error.contains("missing"), "{error}");
    }

    #[test]
    fn a_newer_identity_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let newer = Identity { format: 4, ..identity() };
        ServerDir::open(dir.path()).unwrap().save(newer).unwrap();
        let error = ServerDir::open(dir.path()).unwrap_err();
        assert!(matches!(error, ServerDirError::NewerVersion { version: 4, .. }), "{error}");
    }

    #[test]
    fn confirm_last_persists_the_incarnation_of_a_removed_server() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = ServerDir::open(dir.path()).unwrap();
        let mut identity = identity();
        for nonce in 1..=40 {
            identity.incarnations.begin(nonce);
        }
        let dismissed = identity.incarnations.last().unwrap();
        folder.save(identity).unwrap();
        folder.confirm_last();
        drop(folder);
        let mut found = ServerDir::read_identity(dir.path()).unwrap().unwrap();
        assert_eq!(found.incarnations.last(), Some(dismissed));
        assert_eq!(found.incarnations.begin(50).count, dismissed.count + 1);
    }

    #[test]
    fn confirm_saves_in_the_background_in_order_with_other_writes() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = ServerDir::open(dir.path()).unwrap();
        let mut identity = identity();
        let first = identity.incarnations.begin(1);
        let second = identity.incarnations.begin(2);
        folder.save(identity.clone()).unwrap();
        folder.confirm(second);
        // A later write must be ordered after the background write.
        folder.record_membership(ClusterId(7), ServerId(3), None).unwrap();
        folder.confirm(first);
        drop(folder);
        identity.incarnations.confirm(second);
        let found = ServerDir::read_identity(dir.path()).unwrap().unwrap();
        assert_eq!((found.incarnations, found.server), (identity.incarnations, Some(ServerId(3))));
    }
}
