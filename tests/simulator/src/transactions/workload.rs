//! Generates the transactions that the clients send.
//!
//! | keys | operations |
//! | --- | --- |
//! | accounts | audits, and transfers that use cas token conditions, `WATCH` and `EXEC`, or a script |
//! | the keys of memcached requests, and the same names in another database | any command |
//! | one hash in each of the two databases | changes to individual fields among many |
//! | two keys that usually do not exist | watching, creating, and deleting or expiring |
//! | large collections | see `collections` |

use bytes::Bytes;
use model::item::Db;
use model::transaction::{ReplyEncoding, ReplyShape};

use super::collections::Collections;
use super::{Command, Script, Test, Transaction, Value, value_of};
use crate::faults::Fault;
use crate::history::{HOLDER, Key, OpId, db_of, delta_of, key_in};
use crate::plan::{NetworkPlan, Plan, WorkPlan};
use crate::queue::Micros;
use crate::rng::Rng;

const MS: Micros = 1_000;

/// These have one prefix, and are no locks. So a flush or the delete of a prefix takes all or none.
const ACCOUNTS: [Key; 4] = [101, 107, 113, 119];

const HASH: Key = 121;

/// The fields of a large hash. An entry holds only the changed part of it.
const FIELDS: u64 = 30;

const FLEETING: [Key; 2] = [123, 125];

/// Batches in a thousand that are one write without effects, whose reply shows all busy keys.
const POLL_PERMILLE: u64 = 200;

/// The memory of all loaded scripts, which are never evicted.
const SCRIPTS_BYTES: u64 = 1_000;

/// Some tables of sessions have room for a few replies only, though for the largest one.
const FEW_REPLY_BYTES: usize = 2_000;

/// What a client has read for its next transaction.
enum Intent {
    /// The tests for two accounts, and their balances.
    Transfer(ReplyShape, [(Key, Test, i64); 2]),
    /// The tests for the watched keys.
    Exec(Vec<(Key, Test)>),
}

struct Client {
    rng: Rng,
    intent: Option<Intent>,
}

/// The keys of a run, and how they are used.
struct Mix {
    /// Batches in a thousand that consist of transactions.
    permille: u64,
    read_permille: u64,
    clear_permille: u64,
    pipeline: u64,
    value_bytes: u64,
    accounts: Vec<Key>,
    other_db: Db,
    /// The keys that memcached's requests use, too.
    shared: Vec<Key>,
}

/// The transactions of a run.
pub(crate) struct Workload {
    mix: Mix,
    collections: Option<Collections>,
    clients: Vec<Client>,
}

/// Whether these keys are all the accounts.
pub(crate) fn is_audit(keys: &[Key]) -> bool {
    keys.first().is_some_and(|first| keys == ACCOUNTS.map(|key| key_in(db_of(*first), key)))
}

impl Plan {
    /// Whether the clients of this run send transactions. They have their own random streams.
    pub(crate) fn has_transactions(&self) -> bool {
        self.slow.is_none() && Rng::new(self.seed, 60).chance(400)
    }

    /// Adapts a run to its transactions, if it has any.
    pub(crate) fn with_transactions(mut self) -> Self {
        if !self.has_transactions() {
            return self;
        }
        let rng = &mut Rng::new(self.seed, 62);
        self.work.memory_bytes = self.work.memory_bytes.map(|bytes| bytes + SCRIPTS_BYTES);
        if rng.chance(200) && self.work.value_bytes <= 100 && !self.has_collections() {
            self.sessions.reply_bytes = FEW_REPLY_BYTES;
        }
        self = self.with_collections();
        let is_ordinary = self.work.think > 10 * MS && !self.faults.has(Fault::LongAbsence);
        if rng.chance(300) && is_ordinary { self.crowded() } else { self }
    }

    /// Makes this a short run in which a leader nearly always has entries that are not applied.
    /// Some of them flush, delete a prefix, or end a session that the next write needs.
    fn crowded(mut self) -> Self {
        (self.sessions.spare, self.sessions.replies) = (Some(1), 20);
        let work = WorkPlan {
            clients: 6,
            think: 15 * MS,
            pipeline: 8,
            read_permille: 200,
            elsewhere_permille: 600,
            clear_permille: 60,
            ..self.work
        };
        let network = NetworkPlan { latency: 5 * MS, ..self.network };
        Plan { faults_end: self.faults_end / 3, work, network, ..self }
    }
}

/// From this seed on, as in the nights, runs may use a database above 15. Tests and planted bugs
/// rely on what the lower seeds play.
const HIGH_DATABASES_FROM: u64 = 1_000_000_000;

impl Workload {
    /// `None` in a run without transactions.
    pub(crate) fn new(plan: &Plan) -> Option<Self> {
        let rng = &mut Rng::new(plan.seed, 61);
        let work = &plan.work;
        let is_high = plan.seed >= HIGH_DATABASES_FROM;
        let other_db = rng.between(1, if is_high { 30 } else { 15 }) as Db;
        let accounts_db = *rng.pick(&[0, other_db]);
        // The leader alone runs a transaction. It would pass on a flipped bit of its memory.
        let lasting = (work.registers + work.counters) as Key;
        let may_rot = |key: &Key| plan.faults.has(Fault::MemoryRot) && (1..lasting).contains(key);
        let all = 0..lasting + work.mortals as Key;
        let mix = Mix {
            permille: *rng.pick(&[200, 500, 800]),
            read_permille: if work.read_permille > 900 { work.read_permille } else { 200 },
            clear_permille: work.clear_permille,
            pipeline: work.pipeline,
            value_bytes: work.value_bytes,
            accounts: ACCOUNTS.map(|key| key_in(accounts_db, key)).into(),
            other_db,
            shared: all.filter(|key| *key == 0 || (!may_rot(key) && rng.chance(700))).collect(),
        };
        let client = |number| Client { rng: Rng::new(plan.seed, 400 + number), intent: None };
        let clients = (0..work.clients as u64).map(client).collect();
        let collections = Collections::new(plan, other_db, &mix.shared, mix.read_permille);
        plan.has_transactions().then_some(Workload { mix, collections, clients })
    }

    /// The next batch of `client`, if that consists of transactions. `first` is the number of its
    /// first operation. A batch with ids is one transaction, as the client library sends it.
    pub(crate) fn next(
        &mut self,
        client: usize,
        first: OpId,
        is_named: bool,
    ) -> Option<Vec<Transaction>> {
        let Client { rng, intent } = &mut self.clients[client];
        if !rng.chance(if intent.is_some() { 800 } else { self.mix.permille }) {
            return None;
        }
        let form = *rng.pick(&[ReplyEncoding::Packed, ReplyEncoding::Resp2, ReplyEncoding::Resp3]);
        let form = if is_named { ReplyEncoding::Packed } else { form };
        let is_alone = form == ReplyEncoding::Packed;
        if !is_alone && intent.is_none() && rng.chance(POLL_PERMILLE) {
            let keys = self.mix.shared.iter().copied().chain([FLEETING[0]]).collect();
            let poll = Transaction::single(Command::MultiGet(keys));
            return Some(vec![Transaction { form, is_logged: true, ..poll }]);
        }
        let count = if is_alone { 1 } else { 1 + rng.below(self.mix.pipeline) as usize };
        let mut batch = Vec::new();
        while batch.len() < count {
            let mut inventor =
                Inventor { mix: &self.mix, rng, number: first + batch.len() as OpId };
            match (intent.take(), &self.collections) {
                (Some(intent), _) => batch.push(inventor.carry_out(intent)),
                (None, Some(collections)) if inventor.rng.chance(600) => {
                    batch.push(collections.invent(inventor.rng, inventor.number));
                }
                (None, _) => batch.extend(inventor.invent()),
            }
        }
        if is_alone {
            batch.truncate(1);
        }
        // A read that comes as a write stands for a poll, or for a script that changes nothing.
        let is_logged = is_named || first.is_multiple_of(2);
        Some(batch.into_iter().map(|it| Transaction { form, is_logged, ..it }).collect())
    }

    /// The database that its transactions use besides database 0.
    pub(crate) fn other_db(&self) -> Db {
        self.mix.other_db
    }

    /// Takes the reply to a transaction of `client`.
    pub(crate) fn learn(&mut self, client: usize, transaction: &Transaction, reply: &Value) {
        let Some(Client { intent, .. }) = self.clients.get_mut(client) else { return };
        match (&transaction.then[..], reply.parts()) {
            ([Command::Watch(keys)], [Value::Integer(since), existed @ ..]) => {
                let since = since.cast_unsigned();
                let test = |it| Test::Unchanged { since, existed: it == &Value::Integer(1) };
                let tests = keys.iter().copied().zip(existed.iter().map(test));
                *intent = Some(Intent::Exec(tests.collect()));
            }
            ([Command::MultiGet(keys)], [one, other]) if self.mix.accounts.contains(&keys[0]) => {
                if let Some(Intent::Exec(tests)) = intent
                    && tests.iter().map(|(key, _)| key).eq(keys)
                    && let (Some(one), Some(other)) = (one.balance(), other.balance())
                {
                    let account = |at: usize, balance| (keys[at], tests[at].1.clone(), balance);
                    let accounts = [account(0, one), account(1, other)];
                    *intent = Some(Intent::Transfer(ReplyShape::Exec, accounts));
                }
            }
            ([Command::Item(from), Command::Item(to)], [one, other]) => {
                let accounts = account(*from, one).zip(account(*to, other));
                *intent = accounts.map(|both| Intent::Transfer(ReplyShape::Branch, both.into()));
            }
            _ => {}
        }
    }

    /// A write and an audit, for the end of a run.
    pub(crate) fn probe(&self, number: OpId) -> [Transaction; 2] {
        let set = Command::Set { key: 0, value: value_of(number), only_new: false, lasts_ms: None };
        let audit = Command::MultiGet(self.mix.accounts.clone());
        [set, audit].map(|it| Transaction { form: ReplyEncoding::Resp3, ..Transaction::single(it) })
    }
}

/// The test that an account is still as `item.get` has shown it, and its balance.
fn account(key: Key, item: &Value) -> Option<(Key, Test, i64)> {
    match item.parts() {
        [_, value, _, Value::Integer(token), _] => {
            Some((key, Test::Token(token.cast_unsigned()), value.balance()?))
        }
        _ => (*item == Value::Nil).then_some((key, Test::Missing, 0)),
    }
}

/// Invents the transaction with this number.
struct Inventor<'a> {
    mix: &'a Mix,
    rng: &'a mut Rng,
    number: OpId,
}

impl Inventor<'_> {
    /// One transaction, and perhaps another that follows it in its pipeline.
    fn invent(&mut self) -> Vec<Transaction> {
        let single = Transaction::single;
        if self.rng.chance(self.mix.read_permille) {
            return vec![self.read()];
        }
        let [from, to] = self.two_of(&self.mix.accounts);
        vec![match self.rng.below(100) {
            0..10 => Transaction::new(ReplyShape::Exec, [Command::Item(from), Command::Item(to)]),
            10..22 => {
                return [Command::Watch, Command::MultiGet]
                    .map(|it| single(it(vec![from, to])))
                    .into();
            }
            22..36 => single(self.eval(Script::Transfer, [from, to])),
            36..44 => single(Command::Watch(vec![self.fleeting()])),
            44..48 => {
                let key = self.key();
                single(Command::Watch(vec![key, self.beside(key)]))
            }
            48..62 => self.come_or_go(),
            62..65 => {
                let key = self.key();
                self.number += 1;
                return vec![single(Command::Watch(vec![key])), single(self.set(key))];
            }
            65..68 => {
                let key = self.key();
                single(self.set(key))
            }
            68..74 => single(Command::Increment(self.key(), delta_of(self.number).cast_signed())),
            74..80 => single(self.script()),
            80..88 => self.branch(),
            _ => self.exec(),
        }]
    }

    fn read(&mut self) -> Transaction {
        let accounts = &self.mix.accounts;
        match self.rng.below(10) {
            0..3 => Transaction::single(Command::MultiGet(accounts.clone())),
            3 => Transaction::new(ReplyShape::Exec, accounts.iter().copied().map(Command::Get)),
            4 => Transaction::single(Command::HashGetAll(self.hash())),
            5 => Transaction::single(Command::MultiGet(self.mix.shared.clone())),
            6 => Transaction::single(Command::Get(self.fleeting())),
            7 => Transaction::new(ReplyShape::Exec, [self.key(), self.key()].map(Command::Get)),
            _ => Transaction::single(Command::Get(self.key())),
        }
    }

    fn carry_out(&mut self, intent: Intent) -> Transaction {
        let (shape, accounts) = match intent {
            Intent::Exec(conditions) => {
                return Transaction { conditions, ..self.exec() };
            }
            Intent::Transfer(shape, accounts) => (shape, accounts),
        };
        let amount = self.amount();
        let set = |((key, _, balance), by): (&(Key, Test, i64), i64)| {
            let value = (balance + by).to_string().into();
            Command::Set { key: *key, value, only_new: false, lasts_ms: None }
        };
        let mut transfer = self.tagged(shape, accounts.iter().zip([-amount, amount]).map(set));
        if shape == ReplyShape::Branch {
            let audit = Command::MultiGet(self.mix.accounts.clone());
            transfer.otherwise = vec![Command::Echo(self.number), audit];
        }
        Transaction { conditions: accounts.map(|(key, test, _)| (key, test)).into(), ..transfer }
    }

    /// Makes a key that soon expires, deletes it, or makes and deletes it at once.
    fn come_or_go(&mut self) -> Transaction {
        let key = self.fleeting();
        let lasts_ms = Some(self.rng.between(1, 40));
        let set = Command::Set { key, value: value_of(self.number), only_new: false, lasts_ms };
        match self.rng.below(10) {
            0..6 => Transaction::single(set),
            6..9 => self.tagged(ReplyShape::Exec, [Command::Delete(key)]),
            _ => self.tagged(ReplyShape::Exec, [set, Command::Delete(key)]),
        }
    }

    fn branch(&mut self) -> Transaction {
        let test = match self.rng.below(3) {
            0 => Test::Exists,
            1 => Test::Missing,
            _ => Test::Value(value_of(self.number.saturating_sub(self.rng.below(8) as OpId))),
        };
        // Both branches begin in one database.
        let key = self.key();
        let then = [Command::Get(key), self.write()];
        let otherwise = [self.set(key)];
        let otherwise = self.tagged(ReplyShape::Branch, otherwise).then;
        Transaction {
            conditions: vec![(key, test)],
            otherwise,
            ..self.tagged(ReplyShape::Branch, then)
        }
    }

    fn exec(&mut self) -> Transaction {
        let commands: Vec<_> = (0..self.rng.between(1, 4)).map(|_| self.write()).collect();
        // A long old value in the reply is logged as a reference.
        let read = match commands[0] {
            Command::Set { key, .. } | Command::Delete(key) | Command::Append(key, _) => {
                (self.mix.value_bytes > 1000).then_some(Command::Get(key))
            }
            _ => None,
        };
        self.tagged(ReplyShape::Exec, read.into_iter().chain(commands))
    }

    fn tagged(
        &self,
        shape: ReplyShape,
        commands: impl IntoIterator<Item = Command>,
    ) -> Transaction {
        Transaction::new(shape, [Command::Echo(self.number)].into_iter().chain(commands))
    }

    /// Any command that may write, on any key but the accounts.
    fn write(&mut self) -> Command {
        if self.rng.chance(self.mix.clear_permille) {
            return Command::Flush(self.db());
        }
        let key = self.key();
        // Now and then, a key of memcached's requests becomes a hash.
        let hash = if self.rng.chance(100) { key } else { self.hash() };
        let field = |number: u64| Bytes::from(format!("field number {number}"));
        let any_field = field(self.rng.below(FIELDS));
        match self.rng.below(20) {
            0..3 => self.set(key),
            3..6 => Command::Increment(key, self.amount()),
            6..8 => Command::Append(key, value_of(self.number)),
            8..10 => Command::Delete(key),
            10 => Command::Expire(hash, self.rng.between(1, 1_500)),
            11 => Command::Expire(key, self.rng.between(1, 1_500)),
            12 => Command::Rename(key, self.beside(key)),
            13 => {
                let value = Bytes::from(self.number.to_string());
                Command::HashSet(hash, (0..FIELDS).map(|it| (field(it), value.clone())).collect())
            }
            14 => Command::HashSet(hash, vec![(any_field, value_of(self.number))]),
            15..18 => Command::HashIncrement(hash, any_field, self.amount()),
            18 => Command::HashDelete(hash, any_field),
            _ => self.script(),
        }
    }

    fn set(&mut self, key: Key) -> Command {
        let mut value = value_of(self.number).to_vec();
        value.resize(value.len().max(self.rng.below(self.mix.value_bytes) as usize), b'x');
        let lasts_ms = self.rng.chance(300).then(|| self.rng.between(1, 1_500));
        if lasts_ms.is_some() && self.rng.chance(500) {
            value.extend(HOLDER.as_bytes());
        }
        Command::Set { key, value: value.into(), only_new: self.rng.chance(200), lasts_ms }
    }

    fn script(&mut self) -> Command {
        let script = *self.rng.pick(&[Script::Copy, Script::Copy, Script::List]);
        let key = self.key();
        let keys = [key, self.beside(key)];
        self.eval(script, keys)
    }

    fn eval(&mut self, script: Script, keys: [Key; 2]) -> Command {
        let by_sha = self.rng.chance(400);
        let amount = self.amount();
        Command::Eval { script, by_sha, number: self.number, keys, amount }
    }

    fn amount(&mut self) -> i64 {
        self.rng.between(1, 60).cast_signed()
    }

    fn db(&mut self) -> Db {
        *self.rng.pick(&[0, 0, self.mix.other_db])
    }

    fn key(&mut self) -> Key {
        key_in(self.db(), *self.rng.pick(&self.mix.shared))
    }

    /// Another key of the same database.
    fn beside(&mut self, key: Key) -> Key {
        let other = key_in(db_of(key), *self.rng.pick(&self.mix.shared));
        if other == key { key_in(db_of(key), HASH) } else { other }
    }

    fn hash(&mut self) -> Key {
        key_in(self.db(), HASH)
    }

    fn fleeting(&mut self) -> Key {
        *self.rng.pick(&[FLEETING[0], key_in(self.mix.other_db, FLEETING[1])])
    }

    fn two_of(&mut self, keys: &[Key]) -> [Key; 2] {
        let count = keys.len() as u64;
        let first = self.rng.below(count);
        [first, (first + self.rng.between(1, count - 1)) % count].map(|at| keys[at as usize])
    }
}
