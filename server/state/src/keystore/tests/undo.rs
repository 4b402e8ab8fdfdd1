//! Compares a leader that runs ahead and rewinds with a follower that applies only committed
//! entries.

use std::collections::{BTreeSet, VecDeque};

use model::item::{CHANNELS_DB, Db, ItemType, lock_value};
use model::message::Audience;
use model::operation::{
    Arithmetic, Delete, DeletePrefix, Delta, Fetch, Flush, Store, StoreVerb, Touch, pack_any_key,
};
use model::transaction::{Edit, Effect, Effects, OwnedFlushes, Put, Reply, Source, Swap};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::databases::put;
use super::restart::there_and_back;
use super::trees::{
    NOW, apply, command, events, keystore, random_line, repeated, run, view, watching,
};
use super::*;
use crate::command::RequestId;

const KEYS: [&[u8]; 5] = [b"a/1", b"a/2", b"b", b"a/3.lock", &[b'a'; 300]];

/// The keys that `random_line` writes.
const COLLECTIONS: [&[u8]; 10] =
    [b"h0", b"h1", b"l0", b"l1", b"s0", b"s1", b"x0", b"x1", b"z0", b"z1"];

struct World {
    random: StdRng,
    now: Stamp,
    leader: Keystore,
    follower: Keystore,
    /// The entries after the applied index.
    log: VecDeque<Vec<u8>>,
    /// One entry in this many may flush, delete a prefix or swap.
    barrier_odds: u64,
    undone: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let [leader, follower] = [1, 2].map(|hash_seed| {
            let mut keystore = Keystore::seeded(KeystoreLimits::default(), hash_seed);
            let (sessions, replies, reply_bytes) = (2, 8, 300);
            keystore.limit_sessions(sessions::Limits {
                sessions,
                replies,
                reply_bytes,
                ..Default::default()
            });
            keystore.limit_steps(if seed.is_multiple_of(3) { 3 } else { 1000 });
            keystore.apply(1, &Command::new(NOW, None, Action::Clock));
            keystore
        });
        let (random, barrier_odds) =
            (StdRng::seed_from_u64(seed), [1, 4, 50][seed as usize % 5 % 3]);
        World { random, now: NOW, leader, follower, log: VecDeque::new(), barrier_odds, undone: 0 }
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

    /// Generates a random entry for the end of the log.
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
        let (done, swap, mut reply);
        let may_stop = self.below(self.barrier_odds) == 0;
        let guard = Some(self.leader.position().skips);
        let action = match self.below(36) {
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
            7 if may_stop => Action::Write(Operation::Flush(Flush { exptime })),
            8 if may_stop => {
                Action::Write(Operation::DeletePrefix(DeletePrefix { prefix: &key[..1] }))
            }
            9 => Action::Write(Operation::OpenSession(OpenSession { session })),
            10 => {
                // A leader never chooses a lock for eviction.
                [KEYS[0], KEYS[4]]
                    .iter()
                    .for_each(|key| pack_any_key(exptime as Db, key, &mut keys));
                Action::Evict { up_to: self.leader.executed(), keys: &keys }
            }
            11 if may_stop && self.below(4) == 0 => {
                swap = Swap::NONE.followed_by([0, 1]);
                Effect { db: CHANNELS_DB, key: b"", edit: Edit::Swap(swap.view()) }
                    .encode(&mut changes);
                Action::Effects(Effects { changes: &changes, ..Effects::default() })
            }
            20.. => {
                let key = str::from_utf8(COLLECTIONS[self.below(10) as usize]).unwrap();
                let line = match self.below(16) {
                    0 => format!("pexpire {key} {}", self.below(900)),
                    1 => format!("hpexpire {key} {} fields 2 count 3", self.below(900)),
                    2 => repeated("rpush l0", 300, |n| format!("{n:0>60}")),
                    3 => "ltrim l0 280 -1".to_owned(),
                    _ => random_line(self.below(1 << 40)),
                };
                done =
                    run(&View { now: self.now, is_next_entry: true, ..view(&self.leader) }, &line);
                reply = Vec::new();
                done.reply.encode(&mut reply);
                Action::Effects(done.effects(guard, &reply))
            }
            _ => {
                for _ in 0..=self.below(3) {
                    let db = self.below(2) as Db;
                    let key = KEYS[self.below(5) as usize];
                    self.effect(db, key, &mut changes);
                }
                let edit = Edit::Publish(Audience::Channel, &value);
                Effect { db: CHANNELS_DB, key, edit }.encode(&mut changes);
                let bits = self.below(40).saturating_sub(36) * u64::from(may_stop);
                flushes = (0..2).filter(|db| bits & 1 << db != 0).collect();
                Action::Effects(Effects {
                    guard,
                    flushes: flushes.view(),
                    reply: Reply::ENCODED_OK,
                    changes: &changes,
                })
            }
        };
        let sequence = self.leader.executed() / 4 + self.below(20);
        let is_named = self.below(3) == 0 && !matches!(action, Action::Evict { .. });
        let id = is_named.then_some(RequestId {
            session,
            sequence,
            done_below: sequence.saturating_sub(15),
        });
        let mut bytes = Vec::new();
        Command::new(self.now, id, action).encode(&mut bytes);
        bytes
    }

    /// Executes entries on the leader as far as possible, and returns whether it has reached the end
    /// of the log.
    fn run_ahead(&mut self) -> bool {
        let done = (self.leader.executed() - self.leader.applied()) as usize;
        self.log.range(done..).all(|entry| {
            let command = Command::decode(entry).unwrap();
            let is_undoable = self.leader.try_run_ahead(Some(&command));
            is_undoable.then(|| self.leader.apply(self.leader.executed() + 1, &command)).is_some()
        })
    }

    fn commit_one(&mut self) {
        let Some(entry) = self.log.pop_front() else { return };
        let (index, command) = (self.follower.applied() + 1, Command::decode(&entry).unwrap());
        assert_ne!(self.follower.apply(index, &command), Applied::Outdated);
        match self.leader.is_ahead() {
            true => self.leader.commit(index),
            false => _ = self.leader.apply(index, &command),
        }
        assert_eq!(self.leader.applied(), index);
    }

    fn step(&mut self) {
        self.now.clock_ms += if self.below(300) == 0 { 20_000 } else { self.below(200) };
        while !self.run_ahead() {
            self.commit_one();
        }
        let entry = self.entry();
        self.log.push_back(entry);
        self.run_ahead();
        while self.below(40) < self.log.len() as u64 {
            self.commit_one();
        }
        self.leader.sweep([0, 0, 2, 500][self.random.random_range(0..4)]);
        self.leader.hashes_to_prune(self.now.clock_ms, 2);
        self.compare_outputs();

        // Rewind, sometimes under a fork that shares the items, and sometimes lose entries as well.
        if self.below(12) == 0 {
            let _fork = (self.below(4) == 0).then(|| self.leader.fork());
            self.undone += self.leader.executed() - self.leader.applied();
            self.leader.rewind();
            self.compare_states();
            let kept = self.below(2 * self.log.len() as u64 + 1);
            self.log.truncate(kept as usize);
        }
    }

    /// Checks that nothing which the leader would release shows an uncommitted entry.
    fn compare_outputs(&self) {
        let [leader, follower] = [&self.leader, &self.follower];
        for (db, key) in KEYS.iter().chain(&COLLECTIONS).flat_map(|key| [(0, key), (1, key)]) {
            leader.take_dependency();
            let item = view(leader).get(db, key);
            if leader.take_dependency().is_none() {
                assert_eq!(item, view(follower).get(db, key));
            }
        }
        assert_eq!(leader.history().newest(), follower.history().newest());
        assert_eq!(leader.ring().newest(), follower.ring().newest());
        assert_eq!(leader.applied_totals().changes, follower.applied_totals().changes);
    }

    fn compare_states(&mut self) {
        assert_eq!((self.leader.undo_mismatch(), self.leader.undo_bytes()), (None, 0));
        if self.below(2) == 0 {
            self.leader.settle();
        }
        self.follower.settle();
        let [leader, follower] = [&self.leader, &self.follower];
        assert_eq!(leader.sessions(), follower.sessions());
        self.compare_outputs();
        for db in 0..2 {
            assert_eq!(keys_of(&view(leader), db), keys_of(&view(follower), db));
        }
        if leader.is_settled() {
            assert_eq!(leader.position(), follower.position());
            assert_eq!(leader.digest(), follower.digest());
            assert_eq!([0, 1].map(|db| leader.size(db)), [0, 1].map(|db| follower.size(db)));
        }

        // The index of expiring fields may also have dead hashes, so it can only be earlier.
        let fields = COLLECTIONS.iter().filter_map(|key| follower.data.keyspace.get(0, key));
        for first_ms in fields.filter_map(|item| item.field_deadlines()?.first_ms()) {
            assert!(leader.first_field_deadline_ms().is_some_and(|ms| ms <= first_ms));
        }
    }
}

/// Scans all keys in `db`. Also checks that each key appears in the step that covers its cursor.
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
fn rewind_gives_the_state_of_a_follower() {
    let mut undone = 0;
    for seed in 0..15 {
        let mut world = World::new(seed);
        (0..400).for_each(|_| world.step());
        undone += world.undone;
        world.leader.rewind();
        world.leader.settle();
        world.compare_states();

        let World { leader, follower, .. } = &world;
        assert!(leader.ring().pieces().flatten().eq(follower.ring().pieces().flatten()));
        let mut poll = watching("");
        poll.after = leader.history().gaps_after(poll.after).last().map_or(poll.after, |_| {
            EventId::end_of(leader.data.keyspace.table.databases.swapped_at(0))
        });
        assert!(events(leader, &poll) == events(follower, &poll), "seed {seed}");
        assert_eq!(there_and_back(&leader.freeze()).digest(), follower.digest(), "seed {seed}");
    }
    assert!(undone > 1500, "only {undone} entries were undone");
}

/// Executes `line` ahead of its commit.
fn run_ahead(keystore: &mut Keystore, line: &str) {
    let done = run(&View { is_next_entry: true, ..view(keystore) }, line);
    assert!(keystore.try_run_ahead(Some(&command(&done))), "{line}");
    keystore.apply(keystore.executed() + 1, &command(&done));
}

fn leader() -> Keystore {
    let mut keystore = keystore();
    apply(&mut keystore, "mset a 1 b 2 c 3");
    keystore
}

#[test]
fn read_depends_only_on_the_entries_that_changed_its_keys() {
    let mut keystore = leader();
    for line in ["incr a", "del b", "set d 4"] {
        run_ahead(&mut keystore, line);
    }
    let dependency = |keystore: &Keystore, line| {
        keystore.take_dependency();
        run(&view(keystore), line);
        keystore.take_dependency()
    };
    let lines = ["get a", "exists b", "mget c a", "get c", "get nobody", "dbsize", "keys c*"];
    let expected = [Some(2), Some(3), Some(2), None, None, Some(4), Some(4)];
    assert_eq!(lines.map(|line| dependency(&keystore, line)), expected);
    keystore.commit(3);
    assert_eq!(
        lines.map(|line| dependency(&keystore, line)),
        expected.map(|it| it.filter(|it| *it > 3))
    );
}

#[test]
fn uncommitted_splice_changes_its_tree_in_place() {
    let mut keystore = leader();
    apply(&mut keystore, &repeated("rpush l", 2000, |_| "old".into()));
    let first_leaf =
        |it: &Keystore| it.get_in(0, b"l").unwrap().tree.unwrap().pieces().next().unwrap().as_ptr();
    let leaf = first_leaf(&keystore);
    for element in ["one", "two"] {
        run_ahead(&mut keystore, &format!("lset l 0 {element}"));
        assert_eq!(first_leaf(&keystore), leaf);
    }
    assert!(keystore.undo_bytes() < 1000);
}

#[test]
fn undo_log_is_bounded_and_a_commit_empties_it() {
    let large = "v".repeat(100_000);
    for (line, max_entries) in [("incr a".to_owned(), 20_000), (format!("set a {large}"), 30)] {
        let mut keystore = leader();
        keystore.set_limits(KeystoreLimits { memory_bytes: Some(128 << 20), ..Default::default() });
        while keystore.has_undo_space() {
            run_ahead(&mut keystore, &line);
            assert!(keystore.executed() < max_entries);
        }
        assert!(keystore.undo_bytes() < 5 << 20);
        keystore.commit(keystore.executed());
        assert_eq!((keystore.undo_bytes(), keystore.is_ahead()), (0, false));
    }
}

#[test]
fn large_value_stays_intact_for_a_rewind_and_is_freed_in_steps_after_the_commit() {
    for line in ["del l", "set l 1", "ltrim l 5 9"] {
        let mut keystore = leader();
        apply(&mut keystore, &repeated("rpush l", 4000, |n| format!("{n:0>1000}")));
        let digest = keystore.digest();
        run_ahead(&mut keystore, line);
        keystore.sweep(usize::MAX);
        keystore.rewind();
        assert_eq!(keystore.digest(), digest, "{line}");

        keystore.sweep(usize::MAX);
        run_ahead(&mut keystore, line);
        keystore.sweep(usize::MAX);
        assert!(keystore.undo_bytes() > 3_900_000, "{line}");
        keystore.commit(keystore.executed());
        assert!(keystore.needs_sweep(), "{line}");
    }
}

#[test]
fn undone_writes_do_not_abort_a_watch() {
    for lines in
        [&["set a 2"][..], &["set a 2", "del a"], &["set a 2; del a"], &["set b 2", "del b"]]
    {
        let mut keystore = leader();
        apply(&mut keystore, "set a 1");
        apply(&mut keystore, "del a");
        apply(&mut keystore, "set b 1");
        let watched_at = keystore.applied();
        lines.iter().for_each(|line| run_ahead(&mut keystore, line));
        keystore.rewind();
        let view = view(&keystore);
        assert!(view.was_stored_after(0, b"a", watched_at - 3), "{lines:?}");
        assert!(!view.was_stored_after(0, b"a", watched_at), "{lines:?}");
        assert!(!view.was_stored_after(0, b"b", watched_at), "{lines:?}");
    }
}

#[test]
fn watch_notices_a_flushed_key_that_an_undone_write_has_replaced() {
    let mut keystore = leader();
    let watched_at = keystore.applied();
    apply(&mut keystore, "set k 1");
    apply(&mut keystore, "flushall");
    run_ahead(&mut keystore, "set k 2");
    keystore.rewind();
    assert!(view(&keystore).was_stored_after(0, b"k", watched_at));
}

#[test]
fn rewind_reports_an_item_that_was_damaged_meanwhile() {
    let mut keystore = leader();
    run_ahead(&mut keystore, "incr a");
    assert!(keystore.corrupt_item(b"a"));
    keystore.rewind();
    assert_eq!(keystore.undo_mismatch(), Some(UndoMismatch { index: 1 }));
}

#[test]
fn clock_advances_in_steps_when_many_items_expire() {
    let mut keystore = leader();
    for ms in 0..50 {
        apply(&mut keystore, &format!("set a{ms} 1 px {}; set b{ms} 1 px {0}", 100 + ms));
    }
    keystore.limit_work(200);
    let later = Command::new(Stamp { clock_ms: NOW.clock_ms + 200, ..NOW }, None, Action::Clock);
    assert!(!keystore.try_run_ahead(Some(&later)));
    while let Some(clock_ms) = keystore.clock_step_before(later.clock_ms) {
        let step = Command { clock_ms, ..later };
        assert!(keystore.try_run_ahead(Some(&step)));
        keystore.apply(keystore.executed() + 1, &step);
        assert_eq!(keystore.end_turn().overdraft, 0);
    }
    assert!(keystore.executed() > keystore.applied() + 2 && keystore.try_run_ahead(Some(&later)));
}

/// A leader of release 1.1 computed its effects from a prediction, and could be wrong about which
/// earlier writes are skipped. The guard shows that.
#[test]
fn effects_with_a_wrong_guard_are_not_applied() {
    let mut keystore = leader();
    let done = run(&view(&keystore), "incr n");
    let skips = keystore.position().skips;
    for (index, guard) in [(2, !skips), (3, skips)] {
        let effects = done.effects(Some(guard), Reply::ENCODED_OK);
        let applied = keystore.apply(index, &Command::new(NOW, None, Action::Effects(effects)));
        assert_eq!(applied == Applied::Outdated, guard != skips);
        assert_eq!(keystore.get_in(0, b"n").is_some(), guard == skips);
    }
}
