//! Generates the commands that clients send for collections.
//!
//! A run uses one or two types, each with two keys in both databases. Most commands target the
//! first key in database 0, so that it grows into a tree with several leaves before a flush or
//! `DEL` removes it. In some runs, one of the types is a string long enough to be stored in chunks.

use bytes::Bytes;
use model::item::{Db, ItemType};
use model::transaction::ReplyShape;

use super::verbs::{Span, Verb};
use super::{Command, Transaction, value_of};
use crate::history::{Key, OpId, db_of, key_in};
use crate::plan::Plan;
use crate::rng::Rng;

/// Hashes come twice, because only their events have elements.
const TYPES: [ItemType; 6] = [
    ItemType::Hash,
    ItemType::Hash,
    ItemType::List,
    ItemType::Set,
    ItemType::SortedSet,
    ItemType::Stream,
];

/// The keys of collections begin here. No other command names them.
const FIRST_KEY: Key = 61;

/// A collection has so many elements at most as fit into these bytes, besides short ones.
const FULL_BYTES: u64 = 8_000;

/// The splices for so many elements do not fit into one change.
const BURST: u64 = 70;

/// The collections of a run.
pub(super) struct Collections {
    types: [ItemType; 2],
    /// The longest element. With the least of these sizes, a hash outgrows a leaf and stays packed.
    element_bytes: u64,
    other_db: Db,
    /// The keys that memcached's requests use, too.
    shared: Vec<Key>,
    read_permille: u64,
}

impl Plan {
    /// Whether the transactions of this run use all types, and collections of several leaves.
    pub(crate) fn has_collections(&self) -> bool {
        self.has_transactions() && Rng::new(self.seed, 66).chance(500)
    }

    /// Adapts a run to its collections, if it has any.
    pub(super) fn with_collections(mut self) -> Self {
        if self.has_collections() {
            let more = Rng::new(self.seed, 67).between(FULL_BYTES / 2, 2 * FULL_BYTES);
            self.work.memory_bytes = self.work.memory_bytes.map(|bytes| bytes + more);
        }
        self
    }
}

impl Collections {
    /// `None` in a run without them.
    pub(super) fn new(plan: &Plan, other_db: Db, shared: &[Key], reads: u64) -> Option<Self> {
        let rng = &mut Rng::new(plan.seed, 68);
        let mut types = [*rng.pick(&TYPES), *rng.pick(&TYPES)];
        if Rng::new(plan.seed, 166).chance(250) {
            types[1] = ItemType::String;
        }
        plan.has_collections().then(|| Collections {
            types,
            element_bytes: *rng.pick(&[64, 300, 300, 700]),
            other_db,
            shared: shared.into(),
            read_permille: reads,
        })
    }

    /// Invents the transaction with this number.
    pub(super) fn invent(&self, rng: &mut Rng, number: OpId) -> Transaction {
        let item_type = *rng.pick(&self.types);
        let db = if rng.chance(150) { self.other_db } else { 0 };
        Inventor { all: self, rng, number, item_type, db }.invent()
    }
}

/// Invents a transaction for one type, mostly in one database.
struct Inventor<'a> {
    all: &'a Collections,
    rng: &'a mut Rng,
    number: OpId,
    item_type: ItemType,
    db: Db,
}

impl Inventor<'_> {
    fn invent(&mut self) -> Transaction {
        let key = self.key();
        let number = self.number;
        if self.rng.chance(self.all.read_permille) {
            return Transaction::single(self.read_all(key));
        }
        match self.rng.below(100) {
            // The entry of an edited string would not tell its operation.
            0..35 if self.item_type != ItemType::String => Transaction::single(self.add(key)),
            35..38 => Transaction::single(Command::Watch(vec![key])),
            38..58 => {
                let by_sha = self.rng.chance(400);
                let commands = self.commands();
                Transaction::single(Command::EvalEach { by_sha, number, commands })
            }
            kind => {
                let mut commands = self.commands();
                if kind >= 98 {
                    let at = self.rng.below(commands.len() as u64 + 1) as usize;
                    commands.insert(at, Command::Flush(*self.rng.pick(&[0, self.all.other_db])));
                }
                Transaction::new(
                    ReplyShape::Exec,
                    [Command::Echo(number)].into_iter().chain(commands),
                )
            }
        }
    }

    fn commands(&mut self) -> Vec<Command> {
        (0..self.rng.between(1, 4)).map(|_| self.command()).collect()
    }

    fn command(&mut self) -> Command {
        let key = self.key();
        match self.rng.below(100) {
            0..38 => self.add(key),
            38..74 => self.change(key),
            74..84 => self.read(key),
            84..88 => Command::Rename(key, self.beside(key)),
            88..93 => Command::Copy(key, self.beside(key)),
            93..95 => {
                let db = if db_of(key) == 0 { self.all.other_db } else { 0 };
                Command::Copy(key, key_in(db, key))
            }
            95..97 => Command::Delete(key),
            _ => Command::Expire(key, self.rng.between(1, 1_500)),
        }
    }

    /// A command that adds elements. At least one of them has the number of the operation.
    fn add(&mut self, key: Key) -> Command {
        let numbered = [value_of(self.number)];
        let verb = match self.item_type {
            ItemType::List => {
                let elements = (0..self.count()).map(|_| self.value()).collect();
                Verb::Push { is_left: self.rng.chance(400), elements }
            }
            ItemType::Set => Verb::Add(self.members().into_iter().chain(numbered).collect()),
            ItemType::SortedSet => {
                let members = self.members().into_iter().chain(numbered);
                Verb::Score(members.map(|member| (member, self.score())).collect())
            }
            ItemType::Stream => {
                let value = self.value().repeat(3).into();
                Verb::Record(value, self.rng.between(self.most() / 4, self.most() / 2) as usize)
            }
            ItemType::String => {
                let at = self.rng.below(FULL_BYTES * 3 / 4) as usize;
                return Command::SetRange(key, at, self.value());
            }
            ItemType::Hash => {
                let count = self.count();
                let is_burst = self.rng.chance(40);
                let ranks = if is_burst { self.burst() } else { self.ranks(count) };
                let mut value = || if is_burst { value_of(self.number) } else { self.value() };
                let fields = ranks.into_iter().map(|rank| (field(rank), value()));
                return Command::HashSet(key, fields.collect());
            }
        };
        Command::Collection(key, verb)
    }

    /// A command that changes or removes elements.
    fn change(&mut self, key: Key) -> Command {
        let rank = self.rng.below(self.most());
        let kind = self.rng.below(10);
        let verb = match (self.item_type, kind) {
            (ItemType::String, 0) => {
                let value = self.value().repeat(self.most() as usize * 3 / 4).into();
                return Command::Set { key, value, only_new: false, lasts_ms: None };
            }
            (ItemType::String, _) => return Command::Append(key, self.value()),
            (ItemType::List, 0..3) => {
                Verb::Pop { is_left: self.rng.chance(500), count: self.count().min(6) as usize }
            }
            (ItemType::List, 3..7) => {
                Verb::Trim([self.rng.below(3), self.most()].map(u64::cast_signed))
            }
            (ItemType::List, 7) => Verb::SetAt(self.span()[0], self.value()),
            (ItemType::List, _) => Verb::Move(self.beside(key)),
            (ItemType::Set, 0..8) => Verb::Remove(self.members()),
            (ItemType::Set, _) => Verb::Unite(self.beside(key)),
            (ItemType::SortedSet, 0..4) => Verb::Unscore(self.members()),
            (ItemType::SortedSet, 4..8) => Verb::Raise(self.member(rank), 1 + self.score().abs()),
            (ItemType::SortedSet, _) => Verb::RemoveRanks(self.span()),
            (ItemType::Stream, 0..5) => Verb::Erase(1 + rank),
            (ItemType::Stream, _) => return self.add(key),
            _ if kind < 5 => return Command::HashDelete(key, field(rank)),
            _ => return Command::HashIncrement(key, "count".into(), 1 + self.score().abs()),
        };
        Command::Collection(key, verb)
    }

    /// A read with a short reply in a certain order.
    fn read(&mut self, key: Key) -> Command {
        let verb = match self.item_type {
            ItemType::String => {
                let first = self.rng.below(FULL_BYTES) as usize;
                return Command::GetRange(key, [first, first + self.rng.below(600) as usize]);
            }
            ItemType::List if self.rng.chance(700) => Verb::Range(self.span()),
            ItemType::SortedSet if self.rng.chance(700) => Verb::Ranks(self.span()),
            ItemType::Stream if self.rng.chance(700) => Verb::Newest(2),
            item_type => Verb::Len(item_type),
        };
        Command::Collection(key, verb)
    }

    /// Often a read of all elements.
    fn read_all(&mut self, key: Key) -> Command {
        let verb = match self.item_type {
            _ if self.rng.chance(600) => return self.read(key),
            ItemType::List => Verb::Range([0, -1]),
            ItemType::Set => Verb::Members,
            ItemType::SortedSet => Verb::Ranks([0, -1]),
            ItemType::Stream => Verb::Newest(self.most() as usize),
            ItemType::String => return Command::Get(key),
            ItemType::Hash => return Command::HashGetAll(key),
        };
        Command::Collection(key, verb)
    }

    /// The number of long elements in a full collection.
    fn most(&self) -> u64 {
        (FULL_BYTES / self.all.element_bytes).min(BURST)
    }

    /// The number of elements in a command.
    fn count(&mut self) -> u64 {
        let most = if self.rng.chance(250) { self.most() } else { 3 };
        self.rng.between(1, most)
    }

    /// The distinct numbers of so many long members.
    fn ranks(&mut self, count: u64) -> Vec<u64> {
        let first = self.rng.below(self.most());
        (first..first + count).map(|rank| rank % self.most()).collect()
    }

    /// Those of many short ones.
    fn burst(&self) -> Vec<u64> {
        (self.most()..self.most() + BURST).collect()
    }

    fn members(&mut self) -> Vec<Bytes> {
        let count = self.count();
        let ranks = if self.rng.chance(40) { self.burst() } else { self.ranks(count) };
        ranks.into_iter().map(|rank| self.member(rank)).collect()
    }

    /// Every second long member differs from the others only at its end.
    fn member(&self, rank: u64) -> Bytes {
        let width = if rank < self.most() { self.all.element_bytes as usize } else { 0 };
        match rank % 2 {
            0 => format!("{rank:m<width$}").into(),
            _ => format!("{rank:m>width$}").into(),
        }
    }

    fn value(&mut self) -> Bytes {
        let mut value = value_of(self.number).to_vec();
        let bytes = self.rng.between(self.all.element_bytes / 2, self.all.element_bytes);
        value.resize(bytes as usize, b'a' + self.rng.below(26) as u8);
        value.into()
    }

    /// Many members have equal scores.
    fn score(&mut self) -> i64 {
        self.rng.below(9).cast_signed() - 4
    }

    /// A few ranks, often counted from the end.
    fn span(&mut self) -> Span {
        let first = self.rng.below(self.most()).cast_signed();
        let last = first + self.rng.below(4).cast_signed();
        if self.rng.chance(400) { [-1 - last, -1 - first] } else { [first, last] }
    }

    fn keys(&self) -> [Key; 2] {
        let first = FIRST_KEY + 4 * Key::from(self.item_type.code());
        [first, first + 2].map(|key| key_in(self.db, key))
    }

    fn key(&mut self) -> Key {
        match self.rng.below(100) {
            0..75 => self.keys()[0],
            75..97 => self.keys()[1],
            // The model of memcached's commands knows no chunks.
            _ if self.item_type == ItemType::String => self.keys()[1],
            _ => key_in(self.db, *self.rng.pick(&self.all.shared)),
        }
    }

    /// Another key of the same database.
    fn beside(&mut self, key: Key) -> Key {
        let [first, second] = self.keys();
        let other = self.key();
        match key {
            _ if other != key => other,
            _ if key == first => second,
            _ => first,
        }
    }
}

fn field(rank: u64) -> Bytes {
    format!("f{rank}").into()
}
