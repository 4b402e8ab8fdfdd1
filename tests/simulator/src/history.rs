//! The recorded history of the clients' requests and their outcomes.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use model::item::{Db, SCRIPTS_DB, db_with_ordinal, ordinal_of};
use model::operation::{
    self, Delta, Fetch, Operation, Plain, Store, StoreVerb, Terms, Touch, pack_key,
};
use raft::Index;

use crate::queue::Micros;
use crate::transactions::{Script, Transaction, Value};
use crate::watchers::Record;

pub(crate) use model::operation::Outcome as Reply;

/// Position of an event in the order of the whole run; no two are equal.
pub(crate) type Moment = u64;

/// Number of a key. One in three has the same prefix: the name of key 7 is `k1/7`. Even keys
/// can be locks: the name of key 8 is `k2/8.lock`. Key 2008 has the same name in database 2.
pub(crate) type Key = u16;

/// Number of keys in each database.
const KEYS: Key = 1000;

/// Number of prefixes.
const PREFIXES: Key = 3;

/// Number of an operation. Most writes contain it: a store in its flags, `incr` and `decr` in their
/// delta, the others in their time. So a log entry shows which operation it is from.
pub(crate) type OpId = u32;

/// One request of a client, and its outcome.
#[derive(Clone, Debug)]
pub(crate) struct Op {
    pub(crate) client: usize,
    /// The requests of a batch have the same number, and are consecutive.
    pub(crate) batch: u64,
    pub(crate) at: Micros,
    pub(crate) call: Moment,
    /// `None` if it may take effect at any time after the call, or never.
    pub(crate) ret: Option<Moment>,
    /// The highest index that any replica had applied when the answer came.
    pub(crate) applied_at_ret: Index,
    /// When the answer came, leaders with a stuck log could hide what ends up to this time.
    pub(crate) hidden_ms: u64,
    pub(crate) action: Action,
    pub(crate) outcome: Outcome,
}

/// A request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// `get` or `gets`, one snapshot of all keys.
    Get { keys: Vec<Key>, with_cas: bool },
    /// A write.
    Write { key: Key, write: Write },
    /// Conditions and commands on several keys.
    Transaction(Transaction),
}

/// The effect of a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Write {
    Store {
        verb: StoreVerb,
        value: Bytes,
        /// For cas: the value that was read with the token.
        expected: Option<Bytes>,
        /// As in the protocol: 0 for never, negative for at once, else in this many seconds.
        exptime: i64,
    },
    Delete,
    /// Sets when the item expires, or lets it expire at once.
    Touch {
        ends: bool,
    },
    Arithmetic {
        operation: Arithmetic,
    },
    /// `md` with `I`: marks the item as stale.
    Invalidate,
    /// `mg` that sets when the item expires, and wins a stale one.
    Refresh {
        ends: bool,
    },
    /// All keys with the same prefix.
    DeletePrefix,
    /// All keys, now or in a second.
    Flush {
        later: bool,
    },
}

impl Write {
    /// Whether a write to `key` affects `other`.
    pub(crate) fn concerns(&self, key: Key, other: Key) -> bool {
        match self {
            Write::Flush { .. } => db_of(other) == 0,
            Write::DeletePrefix => db_of(other) == 0 && key % PREFIXES == other % PREFIXES,
            Write::Store { .. }
            | Write::Delete
            | Write::Touch { .. }
            | Write::Invalidate
            | Write::Refresh { .. }
            | Write::Arithmetic { .. } => key == other,
        }
    }

    /// Whether its entry contains the number of the operation.
    pub(crate) fn is_numbered(&self) -> bool {
        match self {
            Write::DeletePrefix | Write::Flush { later: true } => false,
            Write::Store { .. }
            | Write::Delete
            | Write::Touch { .. }
            | Write::Invalidate
            | Write::Refresh { .. }
            | Write::Arithmetic { .. }
            | Write::Flush { later: false } => true,
        }
    }

    /// The request for operation `number`, which is also in its entry.
    pub(crate) fn operation(&self, key: Key, number: OpId) -> Operation<Bytes> {
        let name = key_name(key);
        match self {
            Write::Store { verb, value, exptime, .. } => {
                let verb = *verb;
                let exptime = *exptime;
                let value = value.clone();
                Operation::Store(Store { verb, key: name, flags: number, exptime, value })
            }
            Write::Delete => {
                // A delete has no use for a time. This one only carries the number.
                let exptime = Some(exptime(number, true));
                let terms = Terms { exptime, ..Terms::default() };
                Plain::Delete(operation::Delete { key: name }).on(terms)
            }
            Write::Touch { ends } => {
                let mut keys = BytesMut::new();
                pack_key(&name, &mut keys);
                let fetch = Fetch::Outcome;
                let exptime = exptime(number, *ends);
                Operation::Touch(Touch { fetch, exptime, keys: keys.freeze() })
            }
            Write::Invalidate => {
                let exptime = Some(exptime(number, false));
                let terms = Terms { exptime, stale: true, ..Terms::default() };
                Plain::Delete(operation::Delete { key: name }).on(terms)
            }
            Write::Refresh { ends } => {
                let exptime = Some(exptime(number, *ends));
                Operation::Refresh(operation::Refresh { exptime, ..operation::Refresh::of(name) })
            }
            Write::Arithmetic { operation } => {
                let delta = delta(*operation, number);
                Operation::Arithmetic(operation::Arithmetic { key: name, delta, initial: None })
            }
            Write::DeletePrefix => {
                Operation::DeletePrefix(operation::DeletePrefix { prefix: prefix_of(key) })
            }
            Write::Flush { later } => {
                let exptime = if *later { FLUSH_AFTER_S } else { exptime(number, true) };
                Operation::Flush(operation::Flush { exptime })
            }
        }
    }
}

/// Delay of a later flush in seconds.
pub(crate) const FLUSH_AFTER_S: i64 = 1;

/// `incr` or `decr`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Arithmetic {
    Incr,
    Decr,
}

/// The outcome of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// Unknown.
    Unknown,
    /// It was certainly not executed.
    NotExecuted,
    /// A write's reply.
    Replied(Reply),
    /// The items of a get, in the order of its keys.
    Values(Vec<Option<Seen>>),
    /// A transaction's reply.
    Returned(Value),
}

/// An item in the answer to a get.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Seen {
    pub(crate) value: Bytes,
    pub(crate) flags: u32,
    pub(crate) cas: Option<u64>,
}

/// All operations of a run.
#[derive(Clone, Default, Debug)]
pub(crate) struct History {
    pub(crate) ops: Vec<Op>,
    /// Whether any clock was ever wrong. If not, the time of the entries is the true one.
    pub(crate) has_wrong_clocks: bool,
    /// When servers have loaded a checkpoint or a snapshot, and its last entry.
    pub(crate) loads: Vec<(Moment, Index)>,
    /// The sessions in which clients number their own writes.
    pub(crate) client_sessions: Vec<u64>,
    /// The writes that were answered with "outcome unknown" and then sent again. Like any write with
    /// an unknown outcome, they may take effect after later writes of their batch.
    pub(crate) reported_unknown: BTreeSet<OpId>,
    pub(crate) watched: Record,
    pub(crate) jobs: crate::jobs::Record,
}

impl History {
    /// Whether a server has loaded the state after a later entry than `index` before `op` ended.
    pub(crate) fn has_loaded_after(&self, index: Index, op: &Op) -> bool {
        let is_before = |moment: Moment| op.ret.is_none_or(|ret| moment < ret);
        self.loads.iter().any(|(moment, loaded)| *loaded > index && is_before(*moment))
    }
}

/// The delta of an `incr` or `decr`, which contains the operation's number. Never 0.
pub(crate) fn delta_of(op: OpId) -> u64 {
    u64::from(op) + 1
}

/// The change that `incr` or `decr` number `op` makes.
pub(crate) fn delta(operation: Arithmetic, op: OpId) -> Delta {
    match operation {
        Arithmetic::Incr => Delta::Incr(delta_of(op)),
        Arithmetic::Decr => Delta::Decr(delta_of(op)),
    }
}

/// The expiry time of `touch` number `op`: in the past if it ends the item, else in seconds from
/// now. Never 0.
pub(crate) fn exptime(op: OpId, ends: bool) -> i64 {
    let seconds = i64::from(op) + 1;
    if ends { -seconds } else { seconds }
}

/// The end of the value of a lock.
pub(crate) const HOLDER: &str = " #0123456789abcdef";

/// Whether the key's name is that of a lock. Its item is one if it expires, and has a [`HOLDER`].
pub(crate) fn can_be_lock(key: Key) -> bool {
    key.is_multiple_of(2)
}

/// The key's database.
pub(crate) fn db_of(key: Key) -> Db {
    db_with_ordinal(key / KEYS)
}

/// The key in `db` that has the same name as `key`.
pub(crate) fn key_in(db: Db, key: Key) -> Key {
    ordinal_of(db) * KEYS + key % KEYS
}

/// The key's name.
pub(crate) fn key_name(key: Key) -> Bytes {
    if db_of(key) == SCRIPTS_DB {
        return Script::ALL[usize::from(key % KEYS)].sha().into();
    }
    let key = key % KEYS;
    let end = if can_be_lock(key) { ".lock" } else { "" };
    Bytes::from(format!("k{}/{key}{end}", key % PREFIXES))
}

/// The prefix of its name.
pub(crate) fn prefix_of(key: Key) -> Bytes {
    Bytes::from(format!("k{}/", key % PREFIXES))
}

/// The key with this name in database 0.
pub(crate) fn key_of(name: &[u8]) -> Option<Key> {
    let name = name.trim_suffix(b".lock");
    std::str::from_utf8(name.strip_prefix(b"k")?).ok()?.split_once('/')?.1.parse().ok()
}
