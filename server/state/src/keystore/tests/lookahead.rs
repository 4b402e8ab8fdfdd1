//! Compares a lagging keystore and its lookahead with a keystore that applies each entry
//! immediately.

use std::collections::{BTreeSet, VecDeque};

use model::item::{CHANNELS_DB, Db, ItemType, lock_value};
use model::operation::{
    Arithmetic, Delete, DeletePrefix, Delta, Fetch, Flush, Store, StoreVerb, Touch, pack_any_key,
};
use model::transaction::{
    Edit, Effect, Effects, OwnedFlushes, Put, Reply, ServerInfo, Source, StoredItem, Swap,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::databases::{NOW, put};
use super::restart::there_and_back;
use super::*;
use crate::command::RequestId;

const KEYS: [&[u8]; 5] = [b"a/1", b"a/2", b"b", b"a/3.lock", &[b'a'; 300]];

struct World {
    random: StdRng,
    now: Stamp,
    eager: Keystore,
    lagging: Keystore,
    lookahead: Lookahead,
    unapplied: VecDeque<Vec<u8>>,
    outdated: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let [eager, lagging] = [1, 2].map(|hash_seed| {
            let mut keystore = Keystore::seeded(KeystoreLimits::default(), hash_seed);
            keystore.limit_sessions(sessions::Limits { sessions: 2, ..Default::default() });
            keystore
        });
        let random = StdRng::seed_from_u64(seed);
        let (lookahead, unapplied, outdated) = Default::default();
        World { random, now: NOW, eager, lagging, lookahead, unapplied, outdated }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random.random_range(0..end)
    }

    fn value(&mut self) -> Vec<u8> {
        [self.below(100).to_string(), lock_value("me", 1)][self.below(2) as usize].clone().into()
    }

    fn effect(&mut self, db: Db, key: &[u8], changes: &mut Vec<u8>) {
        let value = self.value();
        let deadline_ms = (self.now.clock_ms + self.below(3000)) * self.below(2);
        let item_type = [ItemType::String, ItemType::Hash][self.below(4) as usize / 3];
        let front = self.below(4) as usize / 3;
        let back = self.below(4) as usize / 3;
        let token = 1 + self.below(3) as u32;
        let new = Edit::Put(Put { deadline_ms, item_type, token, front, back, ..put(&value) });
        let edit = [Edit::Remove, Edit::Deadline(deadline_ms), new, new][self.below(4) as usize];
        Effect { db, key, edit }.encode(changes);
    }

    /// Generates a random entry, using the lookahead's guard.
    fn entry(&mut self) -> Vec<u8> {
        let key = KEYS[self.below(4) as usize];
        let value = self.value();
        let exptime = self.below(3).cast_signed();
        let session = 1 + self.below(3);
        let mut keys = Vec::new();
        let mut changes = Vec::new();
        let verb = [StoreVerb::Set, StoreVerb::Add, StoreVerb::APPEND, StoreVerb::PREPEND];
        let verb = verb[self.below(4) as usize];
        let flushes: OwnedFlushes;
        let action = match self.below(20) {
            0..4 => Action::Write(Operation::Store(Store {
                verb,
                key,
                flags: 1,
                exptime,
                value: &value,
            })),
            4 => Action::Write(Operation::Delete(Delete { key })),
            5 => Action::Write(Operation::Arithmetic(Arithmetic {
                key,
                delta: Delta::Incr(1),
                initial: None,
            })),
            6 => {
                KEYS[..4].iter().for_each(|key| pack_any_key(0, key, &mut keys));
                Action::Write(Operation::Touch(Touch {
                    fetch: Fetch::Outcome,
                    exptime,
                    keys: &keys,
                }))
            }
            7 => Action::Write(Operation::Flush(Flush { exptime })),
            8 => Action::Write(Operation::DeletePrefix(DeletePrefix { prefix: &key[..1] })),
            9 => Action::Write(Operation::OpenSession(OpenSession { session })),
            10 => {
                // A leader never chooses a lock for eviction.
                [KEYS[0], KEYS[4]]
                    .iter()
                    .for_each(|key| pack_any_key(exptime as Db, key, &mut keys));
                Action::Evict { up_to: self.lagging.applied(), keys: &keys }
            }
            _ => {
                for _ in 0..=self.below(3) {
                    let db = self.below(2) as Db;
                    let key = KEYS[self.below(5) as usize];
                    self.effect(db, key, &mut changes);
                }
                let bits = self.below(40).saturating_sub(36);
                flushes = (0..2).filter(|db| bits & 1 << db != 0).collect();
                let guard = Some(self.lookahead.guard());
                Action::Effects(Effects {
                    guard,
                    flushes: flushes.view(),
                    reply: Reply::ENCODED_OK,
                    changes: &changes,
                })
            }
        };
        let sequence = self.eager.applied() / 4 + self.below(20);
        let is_named = self.below(3) == 0 && !matches!(action, Action::Evict { .. });
        let id = is_named.then_some(RequestId { session, sequence, done_below: sequence / 2 });
        let mut bytes = Vec::new();
        Command::new(self.now, id, action).encode(&mut bytes);
        bytes
    }

    fn step(&mut self) {
        self.now.clock_ms += self.below(300);
        self.lookahead.follow(&self.lagging, self.random.random_range(0..2000));
        let done = (self.lookahead.through() - self.lagging.applied()) as usize;
        for entry in self.unapplied.range(done..) {
            self.lookahead.push(&self.lagging, Some(&Command::decode(entry).unwrap()));
        }
        let entry = self.entry();
        let command = Command::decode(&entry).unwrap();
        self.eager.begin(self.eager.applied() + 1, &command);
        if self.lookahead.guard() == self.eager.position().skips {
            self.compare();
        }
        self.eager.finish_apply(&command, self.eager.first_key_hash(&command));
        self.unapplied.push_back(entry);
        while self.below(40) < self.unapplied.len() as u64 {
            let entry = self.unapplied.pop_front().unwrap();
            let index = self.lagging.applied() + 1;
            if self.lagging.apply(index, &Command::decode(&entry).unwrap()) == Applied::Outdated {
                self.lookahead.clear();
                self.outdated += 1;
            }
            self.lagging.sweep(self.random.random_range(0..3));
        }
    }

    /// Swaps the two databases. The lookahead resumes once the swap has been applied.
    fn swap(&mut self) {
        let swap = Swap::NONE.followed_by([0, 1]);
        let mut changes = Vec::new();
        let edit = Edit::Swap(swap.view());
        Effect { db: CHANNELS_DB, key: b"", edit }.encode(&mut changes);
        let effects = Effects { changes: &changes, ..Effects::default() };
        for entry in self.unapplied.drain(..) {
            self.lagging.apply(self.lagging.applied() + 1, &Command::decode(&entry).unwrap());
        }
        for keystore in [&mut self.eager, &mut self.lagging] {
            let command = Command::new(self.now, None, Action::Effects(effects));
            keystore.apply(keystore.applied() + 1, &command);
        }
    }

    fn compare(&self) {
        let now = self.now;
        let facts = &ServerInfo::default;
        let real = View { keystore: &self.eager, lookahead: None, now, facts };
        let ahead = View { keystore: &self.lagging, lookahead: Some(&self.lookahead), now, facts };
        assert_eq!(ahead.cas_counter(), real.cas_counter());
        for db in 0..2 {
            for key in KEYS {
                // A flush stores locks again, which changes their revision but is invisible to
                // clients.
                let is_lock = key.ends_with(b".lock");
                let seen = |it: StoredItem| StoredItem {
                    revision: if is_lock { 0 } else { it.revision },
                    ..it
                };
                assert_eq!(ahead.get(db, key).map(seen), real.get(db, key).map(seen));
            }
            assert_eq!(keys_of(&ahead, db), keys_of(&real, db));
        }
    }
}

/// Scans all keys in `db`. Also checks that each key appears in the step that covers its cursor,
/// whether or not its entry has been applied.
fn keys_of(view: &View<'_>, db: Db) -> BTreeSet<Vec<u8>> {
    let mut keys = BTreeSet::new();
    let mut cursor = None;
    while cursor != Some(0) {
        let start = view.scan_start(cursor.unwrap_or(0));
        let mut part = Vec::new();
        let (next, _) = view.scan(db, start, &mut |key, _| part.push(key.to_vec()));
        let end = if next == 0 { u64::MAX } else { next };
        for key in part {
            assert!((start..end).contains(&view.cursor_of(&key)));
            assert!(keys.insert(key));
        }
        cursor = Some(next);
    }
    keys
}

#[test]
fn lookahead_predicts_the_state_unless_its_guard_differs() {
    let mut outdated = 0;
    for seed in 0..12 {
        let mut world = World::new(seed);
        for step in 0..400 {
            if step % 80 == 40 {
                world.swap();
            }
            world.step();
        }
        outdated += world.outdated;
        let World { mut eager, lagging, unapplied, .. } = world;
        let mut restarted = there_and_back(&lagging.freeze());
        restarted.limit_sessions(eager.sessions().limits());
        for entry in unapplied {
            restarted.apply(restarted.applied() + 1, &Command::decode(&entry).unwrap());
        }
        eager.settle();
        restarted.settle();
        assert_eq!(restarted.digest(), eager.digest(), "seed {seed}");
        assert_eq!([0, 1].map(|db| restarted.size(db)), [0, 1].map(|db| eager.size(db)));
    }
    assert!((1..12 * 400 / 4).contains(&outdated), "{outdated} entries were outdated");
}
