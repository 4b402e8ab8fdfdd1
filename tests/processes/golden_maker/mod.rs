//! Writes a server directory and a backup that contain an example of everything the current formats
//! support. IDs and salts are random, so each run produces different bytes with the same meaning.

mod collections;
mod format5;
mod transactions;

use std::fs;
use std::path::Path;

use cluster::control::MemberInfo;
use cluster::ids::{ClusterId, ServerId};
use model::item::Stamp;
use model::operation::{Arithmetic, Delete, DeletePrefix, Delta, Operation, Store, StoreVerb};
use raft::{Body, Entry, HardState, Member, Membership, NodeId, Suffrage};
use state::command::{Action, Command, Payload, RequestId};
use storage::backup_file::{self, BackupMeta};
use storage::identity::{Identity, ServerDir};
use storage::keystore_file;
use storage::log_file::{LogFile, LogOptions};
use storage::replay::ReplayedState;

/// Small, so that there are several segments.
const SEGMENT_BYTES: usize = 4096;

/// Time of the first command.
const BEGIN_MS: u64 = 1_772_366_400_000;

/// The expiry time of some items.
const IN_2080_S: i64 = 3_471_292_800;

/// Makes the folder `dir`, which must not exist.
pub(crate) fn make(dir: &Path) -> anyhow::Result<()> {
    anyhow::ensure!(!dir.exists(), "{} exists", dir.display());
    let server = dir.join("srv-1");
    let identity = identity(&server)?;
    settings(&server)?;

    let members = memberships(&identity);
    let (mut log, _) = LogFile::open(
        &server.join("log-file"),
        LogOptions { segment_bytes: SEGMENT_BYTES, keep: true },
        0,
    )?;
    let mut state = ReplayedState::empty();
    state.meta.membership = members[0].clone();
    let mut history = History { next: 1, term: 1, members, entries: Vec::new() };
    history.write(&mut log, &mut state)?;

    let checkpoint = server.join("keystore-file");
    let half = state.meta.index / 2;
    let mut early = ReplayedState::empty();
    early.meta.membership = history.members[0].clone();
    for entry in history.entries.iter().take_while(|entry| entry.index <= half) {
        early.apply(entry)?;
    }
    keystore_file::write(&checkpoint, &early.keystore.freeze(), &early.meta)?;
    log.compact(half + 1)?;
    log.sync()?;
    // An entry that is not known to be committed is not printed.
    let last = Entry { index: history.next, term: history.term, body: Body::Noop };
    log.append(None, &[last], 0)?;
    log.finish()?;
    drop(log);

    let frozen = state.keystore.freeze();
    let about = BackupMeta {
        cluster: identity.cluster,
        server: identity.name,
        id: identity.server,
        ..BackupMeta::new(&frozen, &state.meta, BEGIN_MS + 1_000_000)
    };
    let file = fs::File::create(dir.join("backup"))?;
    backup_file::write_to(file, &frozen, &state.meta, &about)?.sync_all()?;
    fs::remove_file(server.join("lock"))?;
    Ok(())
}

fn identity(server: &Path) -> anyhow::Result<Identity> {
    let mut folder = ServerDir::open(server)?;
    let peer = "127.0.0.1:6001".parse()?;
    let client = "127.0.0.1:7001".parse()?;
    let mut identity = Identity {
        cluster: Some(ClusterId(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff)),
        server: Some(ServerId(1)),
        ..Identity::new("srv-1", peer, client, vec!["127.0.0.1:5001".parse()?])
    };
    let incarnation = identity.incarnations.begin(0x00aa_bbcc_ddee_ff00);
    identity.incarnations.confirm(incarnation);
    folder.save(identity.clone())?;
    Ok(identity)
}

/// As the command `store` of this version writes it.
fn settings(server: &Path) -> anyhow::Result<()> {
    let settings = serde_json::json!({
        "kind": "server",
        "client": "127.0.0.1:7001",
        "peer": "127.0.0.1:6001",
        "lbs": ["127.0.0.1:5001"],
        "options": { "keep_log": "true" },
        "registered": true,
        "removed": false,
    });
    let mut text = serde_json::to_vec_pretty(&settings)?;
    text.push(b'\n');
    Ok(fs::write(server.join("settings.json"), text)?)
}

/// Alone; with a learner; alone again.
fn memberships(identity: &Identity) -> Vec<Membership> {
    let Identity { folder, peer, client, .. } = *identity;
    let incarnation = identity.incarnations.last();
    let info = |name: &str| {
        let info =
            MemberInfo { folder, name: name.to_owned(), peer, client, incarnation, standby: false };
        serde_json::to_vec(&info).unwrap_or_default().into()
    };
    let alone = Membership::from_voters([(NodeId(1), info("srv-1"))]);
    let mut with_learner = alone.clone();
    let learner = Member { suffrage: Suffrage::Learner, info: info("srv-2") };
    with_learner.members.insert(NodeId(2), learner);
    with_learner.next_id = 3;
    let again = Membership { next_id: 3, ..alone.clone() };
    vec![alone, with_learner, again]
}

/// The history of the server.
struct History {
    next: u64,
    term: u64,
    members: Vec<Membership>,
    entries: Vec<Entry<Payload>>,
}

impl History {
    fn write(&mut self, log: &mut LogFile, state: &mut ReplayedState) -> anyhow::Result<()> {
        self.commit(log, state, vec![Body::Noop])?;
        for number in 1..=120 {
            self.commit(log, state, vec![numbered(number)])?;
        }
        for body in commands() {
            self.commit(log, state, vec![body])?;
        }
        for body in transactions::entries() {
            self.commit(log, state, vec![body])?;
        }
        let change = br#"{"source":{"operator":{"who":"alice","order":7}},"values":{"keep":"3"}}"#;
        self.commit(log, state, vec![entry(140, Action::Configure { change })])?;
        for line in collections::COMMANDS {
            let body = collections::effects(140, line, &state.keystore);
            self.commit(log, state, vec![body])?;
        }
        self.commit(log, state, vec![entry(140, Action::Check { algorithm: 1 })])?;
        state.keystore.settle();
        let index = state.meta.index;
        let digest = state.keystore.digest();
        self.commit(log, state, vec![entry(140, Action::Verdict { index, digest })])?;
        // Entries of another leader, replaced in a later term.
        let replaced: Vec<_> = (0..3)
            .map(|offset| Entry { index: self.next + offset, term: 1, body: Body::Noop })
            .collect();
        log.append(None, &replaced, 0)?;
        log.sync()?;
        self.term = 3;
        let promise = HardState { term: 3, vote: Some(NodeId(1)) };
        log.append(Some(promise), &[], 0)?;
        let [_, with_learner, again] = self.members.as_slice() else { return Ok(()) };
        let changes = vec![
            Body::Noop,
            Body::Membership(with_learner.clone()),
            Body::Membership(again.clone()),
        ];
        self.commit(log, state, changes)?;
        for number in 150..=170 {
            self.commit(log, state, vec![numbered(number)])?;
        }
        let entries = format5::entries(&state.keystore);
        self.commit(log, state, entries)?;
        self.commit(log, state, vec![numbered(172)])?;
        // Only `store recover` leaves one within a log.
        let resignation = entry(180, Action::Resign { keeps: self.next - 1 });
        self.commit(log, state, vec![resignation, numbered(181), numbered(182), numbered(183)])?;
        collections::RELIABLE_QUEUES.iter().try_for_each(|line| {
            let body = collections::effects(183, line, &state.keystore);
            self.commit(log, state, vec![body])
        })
    }

    fn commit(
        &mut self,
        log: &mut LogFile,
        state: &mut ReplayedState,
        bodies: Vec<Body<Payload>>,
    ) -> anyhow::Result<()> {
        let begin = self.entries.len();
        for body in bodies {
            self.entries.push(Entry { index: self.next, term: self.term, body });
            self.next += 1;
        }
        let entries = &self.entries[begin..];
        log.append(None, entries, self.next - 2)?;
        log.sync()?;
        log.record_commit(self.next - 1)?;
        entries.iter().try_for_each(|entry| state.apply(entry))?;
        Ok(())
    }
}

fn command(second: u64, operation: Operation<&[u8]>) -> Body<Payload> {
    entry(second, Action::Write(operation))
}

fn entry(second: u64, action: Action<'_>) -> Body<Payload> {
    named(second, None, action)
}

fn named(second: u64, id: Option<RequestId>, action: Action<'_>) -> Body<Payload> {
    let mut bytes = Vec::new();
    // The cluster is upgraded, its time is reset, and it is upgraded six more times.
    let version =
        [0, 20, 50, 140, 150, 180, 182, 183].map(|from| u32::from(second >= from)).iter().sum();
    let offset_ms = if second < 30 { 0 } else { 123 };
    let stamp = Stamp { clock_ms: BEGIN_MS + second * 1000 + offset_ms, offset_ms, version };
    Command::new(stamp, id, action).encode(&mut bytes);
    Body::Command(Payload(bytes.into()))
}

fn set(second: u64, key: &[u8], value: &[u8]) -> Body<Payload> {
    store(second, StoreVerb::Set, key, value)
}

/// Few keys, and values of all lengths.
fn numbered(number: u64) -> Body<Payload> {
    let key = format!("key-{}", number % 40);
    let value = "x".repeat(number as usize);
    set(number, key.as_bytes(), value.as_bytes())
}

fn store(second: u64, verb: StoreVerb, key: &[u8], value: &[u8]) -> Body<Payload> {
    let flags = second as u32;
    let exptime = if second.is_multiple_of(7) { IN_2080_S } else { 0 };
    command(second, Operation::Store(Store { verb, key, flags, exptime, value }))
}

/// One of each kind, and values that are no plain text.
fn commands() -> Vec<Body<Payload>> {
    let arithmetic = |second, delta| {
        command(second, Operation::Arithmetic(Arithmetic { key: b"count", delta, initial: None }))
    };
    let later = (BEGIN_MS / 1000 + 4_000_000_000) as i64;
    let verb = StoreVerb::Set;
    let key = b"expires".as_slice();
    let value = b"late".as_slice();
    vec![
        set(121, b"greeting", b"hello world"),
        store(122, StoreVerb::APPEND, b"greeting", b"!\r\n"),
        store(123, StoreVerb::PREPEND, b"greeting", b"> "),
        store(124, StoreVerb::Add, b"added", b"once"),
        store(125, StoreVerb::Add, b"added", b"twice"),
        store(126, StoreVerb::Replace, b"added", b"(replaced)"),
        store(127, StoreVerb::Cas(99), b"added", b"not this"),
        set(128, b"count", b"10"),
        arithmetic(129, Delta::Incr(5)),
        arithmetic(130, Delta::Decr(2)),
        set(131, b"gone", b"x"),
        command(132, Operation::Delete(Delete { key: b"gone" })),
        set(132, b"many/1", b"x"),
        set(132, b"many/2", b"x"),
        command(132, Operation::DeletePrefix(DeletePrefix { prefix: b"many/" })),
        set(132, b"many/2", b"later"),
        set(132, b"old/1", b"x"),
        entry(132, Action::Evict { up_to: u64::MAX, keys: b"\x05old/1\x05key-7" }),
        set(133, b"empty", b""),
        set(134, b"raw \xff key", b"\x00\xfe\n"),
        set(135, "schl\u{fc}ssel".as_bytes(), "gr\u{fc}n".as_bytes()),
        command(136, Operation::Store(Store { verb, key, flags: 1, exptime: later, value })),
    ]
}
