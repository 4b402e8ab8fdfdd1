//! Tests for behavior that the differential tests against Redis (tests/shipping/redis_differential)
//! cannot cover: newer commands, the passage of time, limits, scopes, and the properties that the
//! command table declares.

mod bits;
mod channels;
mod field_expiry;
mod forms;
mod limits;
mod lists;
mod migration;
mod numbers;
mod objects;
mod properties;
mod rules;
mod scripts;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
mod unacked;

use std::cell::Cell;
use std::collections::BTreeMap;

use collections::types::Chunks;
use collections::{DetachedNodes, Tree};

use crate::item::{Db, ItemType, Stamp};
use crate::limits::DEFAULT_MAX_VALUE_BYTES;
use crate::settings::ClusterSettings;
use crate::transaction::{
    Aborted, Base, Budget, Builder, CommandCallback, Edit, Interpreter, Reply, ReplyEncoding,
    ReplyShape, RunOutput, Scope, Script, ServerInfo, Size, Source, StoredItem, Swap, Transaction,
};

const NOW_MS: u64 = 1_800_000_000_000;

/// A budget small enough for tests to exceed quickly.
const BUDGET: Budget = Budget {
    work_bytes: 128 << 20,
    draft_bytes: 64 << 20,
    reply_bytes: 15 << 20,
    effects_bytes: 4 << 20,
    ..Budget::UNLIMITED
};

/// An in-memory keystore, together with the scope and limits of the client that uses it.
#[derive(Clone)]
struct Store {
    items: BTreeMap<(Db, Vec<u8>), StoredItem>,
    now_ms: u64,
    version: u32,
    random: Cell<u64>,
    cas_counter: u64,
    facts: ServerInfo,
    /// The number of times that the items have been accessed.
    reads: Cell<usize>,
    scope: Scope,
    max_value_bytes: usize,
    settings: Option<ClusterSettings>,
}

impl Store {
    fn new() -> Store {
        Store {
            items: BTreeMap::new(),
            now_ms: NOW_MS,
            version: crate::version::NEWEST,
            random: Cell::new(1),
            cas_counter: 0,
            facts: ServerInfo::default(),
            reads: Cell::new(0),
            scope: Scope::default(),
            max_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            settings: None,
        }
    }

    fn transaction<W: AsRef<[u8]>>(&self, shape: ReplyShape, commands: &[&[W]]) -> Transaction {
        let mut builder = Builder::default();
        commands.iter().for_each(|words| builder.then(words));
        let body = builder.body(shape, 0);
        let transaction =
            Transaction::new(body, ReplyEncoding::Packed, self.max_value_bytes).unwrap();
        Transaction { scope: self.scope.clone(), ..transaction }
    }

    fn run(&mut self, transaction: &Transaction) -> RunOutput {
        let mut done = transaction.run(self, &mut Lines, BUDGET);
        done.reply = done.reply.unpacked();
        let effects = done.effects(None, &[]);
        let last_token = self.cas_counter;
        let holds = effects.iter().filter(|effect| effect.edit == Edit::Hold);
        let swap = effects.swap().unwrap_or(Swap::NONE);
        let held: Vec<_> =
            holds.map(|it| tree_of(&self.items[&(swap.origin(it.db), it.key.to_vec())])).collect();
        effects.flushed().for_each(|db| self.items.retain(|(of, _), _| *of != db));
        for effect in effects.iter().filter(|effect| effect.edit != Edit::Hold) {
            let place = (effect.db, effect.key.to_vec());
            let old = self.items.remove(&place);
            let new = match effect.edit {
                Edit::Remove | Edit::Hold | Edit::Publish(..) | Edit::Configure(_) => continue,
                Edit::Swap(_) => {
                    let new =
                        |old| swap.changed().find(|db| swap.origin(*db) == old).unwrap_or(old);
                    let items = std::mem::take(&mut self.items).into_iter();
                    self.items = items.map(|((db, key), item)| ((new(db), key), item)).collect();
                    continue;
                }
                Edit::Deadline(deadline_ms) => StoredItem { deadline_ms, ..old.unwrap() },
                Edit::Splice(spliced) => {
                    let mut tree = match spliced.base {
                        Base::Empty => Tree::default(),
                        Base::Own => tree_of(&old.unwrap()),
                        Base::Held(number) => held[number].clone(),
                    };
                    spliced
                        .splices
                        .for_each(|splice| tree.apply(splice, &mut DetachedNodes::default()));
                    assert!(!spliced.is_last || tree.totals().bytes == spliced.tree_bytes);
                    StoredItem {
                        item_type: spliced.item_type,
                        value: tree.totals().encode().to_vec().into(),
                        tree: Some(tree),
                        flags: spliced.flags,
                        deadline_ms: spliced.deadline_ms,
                        cas: last_token + u64::from(spliced.token),
                        revision: 0,
                    }
                }
                Edit::Put(put) => StoredItem {
                    tree: None,
                    item_type: put.item_type,
                    value: put.value(&old.map_or_default(|old| old.value)).into(),
                    flags: put.flags,
                    deadline_ms: put.deadline_ms,
                    cas: last_token + u64::from(put.token),
                    revision: 0,
                },
            };
            self.cas_counter = self.cas_counter.max(new.cas);
            self.items.insert(place, new);
        }
        done
    }

    fn reply(&mut self, words: &[impl AsRef<[u8]>]) -> Reply {
        self.run(&self.transaction(ReplyShape::Single, &[words])).reply
    }

    /// Runs one command, or several commands separated by `; ` as a `MULTI`, and returns the
    /// formatted reply.
    fn ask(&mut self, line: &str) -> String {
        let commands: Vec<Vec<_>> = line.split("; ").map(|it| it.split(' ').collect()).collect();
        let commands: Vec<_> = commands.iter().map(Vec::as_slice).collect();
        let shape = if commands.len() == 1 { ReplyShape::Single } else { ReplyShape::Exec };
        show(&self.run(&self.transaction(shape, &commands)).reply)
    }

    /// Runs lines of the form `get a -> nil`, and checks each reply. An expected reply that ends in
    /// `...` matches as a prefix.
    #[track_caller]
    fn play(&mut self, lines: &str) {
        for line in lines.lines().map(str::trim) {
            let (command, expected) = line.split_once(" -> ").unwrap();
            let reply = self.ask(command);
            match expected.strip_suffix("...") {
                Some(beginning) => assert!(reply.starts_with(beginning), "{line}, but {reply}"),
                None => assert_eq!(reply, expected, "{command}"),
            }
        }
    }

    fn live(&self, db: Db) -> impl Iterator<Item = (&[u8], &StoredItem)> {
        self.reads.update(|reads| reads + 1);
        let items = self.items.range((db, Vec::new())..(db + 1, Vec::new()));
        items.map(|((_, key), item)| (&key[..], item)).filter(|(_, item)| self.is_live(item))
    }

    fn is_live(&self, item: &StoredItem) -> bool {
        item.deadline_ms == 0 || item.deadline_ms > self.now_ms
    }
}

/// Returns the tree that an item provides as the base for splices.
fn tree_of(item: &StoredItem) -> Tree {
    assert!(item.tree.is_some() || item.item_type == ItemType::String);
    item.tree.clone().unwrap_or_else(|| Chunks::build_tree(&item.value))
}

impl Source for Store {
    fn now(&self) -> Stamp {
        Stamp { clock_ms: self.now_ms, offset_ms: 0, version: self.version }
    }

    fn revision(&self) -> u64 {
        77
    }

    fn cas_counter(&self) -> u64 {
        self.cas_counter
    }

    fn random(&self) -> u64 {
        self.random.update(|old| old.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1));
        self.random.get() ^ self.random.get() >> 32
    }

    fn get(&self, db: Db, key: &[u8]) -> Option<StoredItem> {
        self.reads.update(|reads| reads + 1);
        self.items.get(&(db, key.to_vec())).filter(|item| self.is_live(item)).cloned()
    }

    fn was_stored_after(&self, _: Db, _: &[u8], _: u64) -> bool {
        false
    }

    fn size(&self, db: Db) -> Size {
        self.live(db).fold(Size::default(), |size, (key, item)| Size {
            items: size.items + 1,
            expiring: size.expiring + u64::from(item.deadline_ms != 0),
            bytes: size.bytes + (key.len() + item.value.len()) as u64,
        })
    }

    /// Visits 500 items per part.
    fn scan(&self, db: Db, cursor: u64, visit: &mut dyn FnMut(&[u8], ItemType)) -> (u64, usize) {
        let part = self.live(db).skip(cursor as usize).take(500);
        let examined = part.map(|(key, item)| visit(key, item.item_type)).count();
        (if examined == 500 { cursor + 500 } else { 0 }, examined)
    }

    fn scan_start(&self, cursor: u64) -> u64 {
        cursor
    }

    /// Cursors are ranks in this test store, so new keys have no stable position and are returned
    /// with the last part.
    fn cursor_of(&self, _: &[u8]) -> u64 {
        u64::MAX
    }

    fn settings(&self) -> Option<&ClusterSettings> {
        self.settings.as_ref()
    }

    fn facts(&self) -> ServerInfo {
        self.facts.clone()
    }
}

/// An interpreter for a test language in which each line is a command. A script returns an array of
/// all replies.
struct Lines;

impl Interpreter for Lines {
    fn compile(&mut self, _: &str, source: &[u8]) -> Result<(), Reply> {
        if source == b"invalid" { Err(Reply::static_error("ERR does not compile")) } else { Ok(()) }
    }

    fn run(
        &mut self,
        script: Script<'_>,
        call: &mut CommandCallback<'_>,
    ) -> Result<Reply, Aborted> {
        let lines = str::from_utf8(script.source).unwrap().lines();
        let replies =
            lines.filter(|line| !line.is_empty() && !line.starts_with("--")).map(|line| {
                call(&line.split(' ').map(|word| word.to_owned().into()).collect::<Vec<_>>(), false)
            });
        replies.collect::<Result<_, _>>().map(Reply::Array)
    }
}

/// Formats a reply on a single line.
fn show(reply: &Reply) -> String {
    let list = |parts: Vec<String>| format!("[{}]", parts.join(", "));
    match reply {
        Reply::Double(text)
        | Reply::Status(text)
        | Reply::Error(text)
        | Reply::Bulk(text)
        | Reply::Text(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Nil => "nil".to_owned(),
        Reply::Array(parts) | Reply::Set(parts) => list(parts.iter().map(show).collect()),
        Reply::Map(pairs) => {
            list(pairs.iter().map(|(name, it)| format!("{}={}", show(name), show(it))).collect())
        }
        other => format!("{other:?}"),
    }
}
