//! Plays through the life of a server directory, and captures its files and expected state at
//! several moments.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cluster::ids::{ClusterId, ServerId};
use model::operation::{Operation, Store, StoreVerb};
use raft::{Body, Entry, HardState, Index, NodeId, Position, Term};
use state::command::{Command, Payload};
use storage::identity::{Identity, ServerDir};
use storage::keystore_file::{self, CheckpointMeta};
use storage::log_file::{LogFile, high_water};
use tempfile::TempDir;

use super::crash::scratch;
use super::start::{Outcome, replay, start};
use super::workload::{OPTIONS, key, membership};

/// File contents, keyed by their path relative to the server's directory.
pub(super) type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The files and the expected state if the process is killed at one particular moment.
#[derive(Debug)]
pub(super) struct Moment {
    pub(super) name: &'static str,
    pub(super) files: Files,
    pub(super) identity: Identity,
    pub(super) hard_state: HardState,
    /// All entries, from index 1 on.
    pub(super) entries: Vec<Entry<Payload>>,
    /// The end of the log as last recorded in a second location.
    pub(super) noted: Position,
}

impl Moment {
    /// Returns the end of the log.
    pub(super) fn last(&self) -> Position {
        position(&self.entries)
    }
}

fn position(entries: &[Entry<Payload>]) -> Position {
    entries
        .last()
        .map_or_else(Position::default, |entry| Position { index: entry.index, term: entry.term })
}

struct Life {
    home: TempDir,
    /// Present while the process runs.
    running: Option<(ServerDir, LogFile)>,
    hard_state: HardState,
    entries: Vec<Entry<Payload>>,
    noted: Position,
    moments: Vec<Moment>,
}

/// Runs the whole scenario and returns the captured moments.
pub(super) fn moments() -> Vec<Moment> {
    let mut life = Life::begin();
    life.note("it was taken into a cluster");
    life.vote(1);
    life.append(3);
    life.note("its first entries");
    life.append(12);
    life.note("other segments have followed");
    life.vote(2);
    life.append(2);
    life.checkpoint(10);
    life.note("a checkpoint was written");
    life.log().compact(9).unwrap();
    life.log().sync().unwrap();
    life.noted = position(&life.entries);
    life.append(14);
    life.note("old segments were freed and used again");
    life.restart();
    life.append(1);
    life.note("it has started again");
    fs::write(life.dir().join("keystore-file.incoming"), [7; 300]).unwrap();
    life.append(1);
    life.note("a snapshot arrives");
    life.install(5);
    life.append(2);
    life.note("the snapshot was installed");
    let told = high_water(&life.dir().join("log-file")).unwrap();
    life.folder().record_membership(ClusterId(7), ServerId(4), told).unwrap();
    life.vote(9);
    life.note("it came back under another id");
    life.log().finish().unwrap();
    life.noted = position(&life.entries);
    life.note("it has stopped");
    life.moments
}

impl Life {
    /// Creates a server that has just joined a cluster.
    fn begin() -> Self {
        let home = scratch();
        let dir = home.path();
        let address = |port| std::net::SocketAddr::from(([127, 0, 0, 1], port));
        let mut identity = Identity::new("srv-1", address(6001), address(7001), vec![address(1)]);
        identity.incarnations.begin(1);
        let mut folder = ServerDir::open(dir).unwrap();
        folder.save(identity).unwrap();
        let (log, _) = LogFile::open(&dir.join("log-file"), OPTIONS, 0).unwrap();
        log.settle();
        write_checkpoint(dir, &[]);
        keystore_file::write_members(&dir.join("keystore-file"), &membership()).unwrap();
        let told = high_water(&dir.join("log-file")).unwrap();
        folder.record_membership(ClusterId(7), ServerId(3), told).unwrap();
        Life {
            home,
            running: Some((folder, log)),
            hard_state: HardState::default(),
            entries: Vec::new(),
            noted: Position::default(),
            moments: Vec::new(),
        }
    }

    fn dir(&self) -> &Path {
        self.home.path()
    }

    fn folder(&mut self) -> &mut ServerDir {
        &mut self.running.as_mut().unwrap().0
    }

    fn log(&mut self) -> &mut LogFile {
        &mut self.running.as_mut().unwrap().1
    }

    /// Captures the current files and state as a moment called `name`.
    fn note(&mut self, name: &'static str) {
        self.log().settle();
        let moment = Moment {
            name,
            files: files_in(self.dir()),
            identity: self.folder().identity().unwrap().clone(),
            hard_state: self.hard_state,
            entries: self.entries.clone(),
            noted: self.noted,
        };
        self.moments.push(moment);
    }

    fn vote(&mut self, term: Term) {
        self.hard_state = HardState { term, vote: Some(NodeId(2)) };
        let hard_state = self.hard_state;
        self.log().append(Some(hard_state), &[], 0).unwrap();
        self.log().sync().unwrap();
        self.noted = position(&self.entries);
    }

    fn append(&mut self, count: usize) {
        for _ in 0..count {
            let entry = entry(self.entries.len() as Index + 1, self.hard_state.term);
            self.log().append(None, std::slice::from_ref(&entry), entry.index - 1).unwrap();
            self.log().sync().unwrap();
            self.log().settle();
            self.entries.push(entry);
        }
    }

    fn checkpoint(&mut self, index: usize) {
        write_checkpoint(self.dir(), &self.entries[..index]);
    }

    fn restart(&mut self) {
        self.running = None;
        let Outcome::Member(started) = start(self.dir(), OPTIONS) else { panic!("it starts") };
        let (mut folder, log) = started.run();
        let mut identity = folder.identity().unwrap().clone();
        identity.incarnations.begin(2);
        identity.log = high_water(&self.dir().join("log-file")).unwrap();
        folder.save(identity).unwrap();
        self.running = Some((folder, log));
        self.noted = position(&self.entries);
    }

    /// Installs a snapshot from the leader, which is ahead of the log.
    fn install(&mut self, more: usize) {
        self.vote(5);
        for _ in 0..more {
            self.entries.push(entry(self.entries.len() as Index + 1, 5));
        }
        write_checkpoint(self.dir(), &self.entries);
        fs::remove_file(self.dir().join("keystore-file.incoming")).unwrap();
        let end = position(&self.entries);
        self.log().reset(end).unwrap();
        self.log().sync().unwrap();
        self.noted = end;
    }
}

fn entry(index: Index, term: Term) -> Entry<Payload> {
    let key = key(index as u32 % 5);
    let value = format!("{index:0400}");
    let verb = StoreVerb::Set;
    let key = key.as_bytes();
    let value = value.as_bytes();
    let operation = Operation::Store(Store { verb, key, flags: 0, exptime: 0, value });
    let mut bytes = Vec::new();
    Command::write(index, None, operation).encode(&mut bytes);
    Entry { index, term, body: Body::Command(Payload(Bytes::from(bytes))) }
}

fn write_checkpoint(dir: &Path, entries: &[Entry<Payload>]) {
    let Position { index, term } = position(entries);
    let meta = CheckpointMeta { index, term, membership: membership() };
    keystore_file::write(&dir.join("keystore-file"), &replay(entries.iter()).freeze(), &meta)
        .unwrap();
}

/// Reads all files under `dir` except the lock.
pub(super) fn files_in(dir: &Path) -> Files {
    let mut files = BTreeMap::new();
    let mut folders = vec![dir.to_owned()];
    while let Some(folder) = folders.pop() {
        for item in fs::read_dir(folder).unwrap() {
            let path = item.unwrap().path();
            match path.is_dir() {
                true => folders.push(path),
                false => {
                    let name = path.strip_prefix(dir).unwrap().to_owned();
                    files.insert(name, fs::read(&path).unwrap());
                }
            }
        }
    }
    files.remove(Path::new("lock"));
    files
}
