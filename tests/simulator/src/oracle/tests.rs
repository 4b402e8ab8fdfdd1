//! Tests the oracle on histories that are known to be valid or invalid.

use bytes::{Bytes, BytesMut};
use model::operation::{StoreVerb, pack_key};
use proptest::prelude::*;
use raft::Body;
use state::command::{self, Command, Payload};
use state::keystore::sessions::Limits;

use super::witness::{self, Applied};
use super::{Model, Violation, search};
use crate::history::{
    Action, Arithmetic, History, Key, Moment, Op, OpId, Outcome, Reply, Seen, Write, key_name,
};

/// Builds a history with its log, step by step.
struct Story {
    history: History,
    log: Vec<Applied>,
    model: Model,
    moment: Moment,
    clock_ms: u64,
    memory_bytes: Option<u64>,
}

impl Default for Story {
    /// Its clock begins in 1970.
    fn default() -> Self {
        let history = History { has_wrong_clocks: true, ..History::default() };
        let (log, model, moment, clock_ms, memory_bytes) = Default::default();
        Story { history, log, model, moment, clock_ms, memory_bytes }
    }
}

impl Story {
    fn moment(&mut self) -> Moment {
        self.moment += 1;
        self.moment
    }

    fn call(&mut self, action: Action) -> OpId {
        let number = self.history.ops.len();
        let call = self.moment();
        self.history.ops.push(Op {
            client: number,
            batch: number as u64,
            at: call,
            call,
            ret: None,
            applied_at_ret: 0,
            hidden_ms: 0,
            action,
            outcome: Outcome::Unknown,
        });
        number as OpId
    }

    fn set(&mut self, key: Key, value: &'static str) -> OpId {
        let value = Bytes::from_static(value.as_bytes());
        let write = Write::Store { verb: StoreVerb::Set, value, expected: None, exptime: 0 };
        self.call(Action::Write { key, write })
    }

    fn get(&mut self, keys: &[Key]) -> OpId {
        self.call(Action::Get { keys: keys.to_vec(), with_cas: true })
    }

    fn append(&mut self, command: &Command<'_>) {
        let mut bytes = BytesMut::new();
        command.encode(&mut bytes);
        let moment = self.moment();
        let body = Body::Command(Payload(bytes.freeze()));
        self.log.push(Applied { term: 1, body, moment });
        self.model.applied = self.log.len() as u64;
    }

    /// Appends the write to the log, and returns its reply.
    fn apply(&mut self, op: OpId) -> Reply {
        let Action::Write { key, write } = self.history.ops[op as usize].action.clone() else {
            panic!("op {op} is no write");
        };
        let operation = write.operation(key, op);
        self.append(&Command::write(self.clock_ms, None, operation.borrowed()));
        self.model.apply(op, key, &write, self.clock_ms.into())
    }

    /// Appends an entry that only advances the clock.
    fn tick(&mut self, clock_ms: u64) {
        self.clock_ms = clock_ms;
        self.append(&Command::new(clock_ms, None, command::Action::Clock));
        self.model.expire(clock_ms);
    }

    /// Appends an eviction that was chosen after the entry `up_to`.
    fn evict(&mut self, up_to: u64, keys: &[Key]) {
        let mut packed = BytesMut::new();
        keys.iter().for_each(|key| pack_key(&key_name(*key), &mut packed));
        let action = command::Action::Evict { up_to, keys: &packed };
        self.append(&Command::new(self.clock_ms, None, action));
        self.model.evict(up_to, keys);
    }

    fn read(&self, keys: &[Key]) -> Outcome {
        let seen = |key| {
            let item = self.model.items.get(key)?;
            Some(Seen { value: item.value.clone(), flags: item.flags, cas: Some(item.cas) })
        };
        Outcome::Values(keys.iter().map(seen).collect())
    }

    fn end(&mut self, op: OpId, outcome: Outcome) {
        let ret = self.moment();
        let applied = self.log.len() as u64;
        let op = &mut self.history.ops[op as usize];
        (op.ret, op.applied_at_ret, op.outcome) = (Some(ret), applied, outcome);
    }

    /// A complete write.
    fn write(&mut self, key: Key, value: &'static str) -> OpId {
        let op = self.set(key, value);
        let reply = self.apply(op);
        self.end(op, Outcome::Replied(reply));
        op
    }

    fn witness(&self) -> Result<(), Violation> {
        let limits = Limits::default();
        witness::check(&self.history, &self.log, limits, self.memory_bytes).map(|_| ())
    }

    fn rules(&self) -> (Option<&'static str>, Option<&'static str>) {
        let found = search::check(&self.history).err();
        (self.witness().err().map(|v| v.rule), found.map(|v| v.rule))
    }
}

const NO_ORDER: Option<&str> = Some("not linearizable");

#[test]
fn read_concurrent_with_a_write_may_see_either_value() {
    let mut story = Story::default();
    story.write(0, "a");
    let write = story.set(0, "b");
    let early = story.get(&[0]);
    let late = story.get(&[0]);
    let before = story.read(&[0]);
    story.end(early, before);
    let reply = story.apply(write);
    let after = story.read(&[0]);
    story.end(late, after);
    story.end(write, Outcome::Replied(reply));
    assert_eq!(story.rules(), (None, None));
}

#[test]
fn oracle_detects_a_stale_read() {
    let mut story = Story::default();
    story.write(0, "a");
    let old = story.read(&[0]);
    story.write(0, "b");
    let read = story.get(&[0]);
    story.end(read, old);
    assert_eq!(story.rules(), (Some("a stale read"), NO_ORDER));
}

#[test]
fn items_are_visible_only_before_their_deadline() {
    for (touched, clock_ms, is_there) in
        [(false, 999, true), (false, 1000, false), (true, 1000, true), (true, 2000, false)]
    {
        let mut story = Story::default();
        let value = Bytes::from_static(b"a");
        let write = Write::Store { verb: StoreVerb::Set, value, expected: None, exptime: 1 };
        let set = story.call(Action::Write { key: 0, write });
        let reply = story.apply(set);
        story.end(set, Outcome::Replied(reply));
        let alive = story.read(&[0]);
        if touched {
            // Number 1: two seconds.
            let touch = story.call(Action::Write { key: 0, write: Write::Touch { ends: false } });
            let reply = story.apply(touch);
            assert_eq!(reply, Reply::Touched);
            story.end(touch, Outcome::Replied(reply));
        }
        story.tick(clock_ms);
        // No later operation can have a place before the clock's entry.
        story.write(1, "b");
        for (seen, is_true) in [(alive, is_there), (Outcome::Values(vec![None]), !is_there)] {
            let read = story.get(&[0]);
            story.end(read, seen);
            assert_eq!(story.witness().is_ok(), is_true, "{touched} {clock_ms}");
            story.history.ops.pop();
        }
    }
}

#[test]
fn oracle_detects_a_lost_write() {
    let mut story = Story::default();
    let lost = story.set(0, "a");
    story.end(lost, Outcome::Replied(Reply::Stored));
    let read = story.get(&[0]);
    let nothing = story.read(&[0]);
    story.end(read, nothing);
    assert_eq!(story.rules(), (Some("an acknowledged write was lost"), NO_ORDER));
}

#[test]
fn oracle_detects_a_write_applied_twice() {
    let mut story = Story::default();
    let increment = |operation| Action::Write { key: 0, write: Write::Arithmetic { operation } };
    let once = story.call(increment(Arithmetic::Incr));
    story.apply(once);
    story.apply(once);
    assert_eq!(story.rules().0, Some("a write was applied twice"));
}

#[test]
fn oracle_detects_a_refused_write_that_took_effect() {
    let mut story = Story::default();
    let refused = story.set(0, "a");
    story.apply(refused);
    story.end(refused, Outcome::NotExecuted);
    let read = story.get(&[0]);
    let value = story.read(&[0]);
    story.end(read, value);
    assert_eq!(story.rules(), (Some("a refused write took effect"), NO_ORDER));
}

#[test]
fn an_unknown_write_may_take_effect_later_or_never() {
    for takes_effect in [false, true] {
        let mut story = Story::default();
        let unknown = story.set(0, "a");
        story.write(1, "b");
        if takes_effect {
            story.apply(unknown);
        }
        let read = story.get(&[0, 1]);
        let values = story.read(&[0, 1]);
        story.end(read, values);
        assert_eq!(story.rules(), (None, None));
    }
}

#[test]
fn prefix_delete_is_matched_by_the_preceding_write_in_its_batch() {
    let story = |swapped: bool| {
        let mut story = Story::default();
        story.write(1, "old");
        let delete =
            |story: &mut Story| story.call(Action::Write { key: 1, write: Write::DeletePrefix });
        let set = story.set(1, "new");
        let follows = delete(&mut story);
        story.history.ops[follows as usize].batch = story.history.ops[set as usize].batch;
        story.history.ops[follows as usize].call = story.history.ops[set as usize].call;
        let alone = delete(&mut story);
        // The write of the same batch is not the one whose answer comes first.
        let order = if swapped { vec![follows, set] } else { vec![set, follows, alone] };
        let replies: Vec<_> = order.into_iter().map(|op| (op, story.apply(op))).collect();
        for (op, reply) in replies.into_iter().rev() {
            story.end(op, Outcome::Replied(reply));
        }
        story.rules().0
    };
    assert_eq!(story(false), None);
    assert!(story(true).is_some(), "a delete before the write in front of it");
}

#[test]
fn abandoned_prefix_delete_is_not_mistaken_for_a_later_one() {
    let mut story = Story::default();
    let delete = || Action::Write { key: 1, write: Write::DeletePrefix };
    let given_up = story.call(delete());
    let batch = [story.set(1, "new"), story.call(delete())];
    let Op { batch: number, call, .. } = story.history.ops[batch[0] as usize];
    let later = &mut story.history.ops[batch[1] as usize];
    (later.batch, later.call) = (number, call);
    story.apply(given_up);
    let replies = batch.map(|op| (op, story.apply(op)));
    replies.into_iter().for_each(|(op, reply)| story.end(op, Outcome::Replied(reply)));
    assert_eq!(story.rules(), (None, None));
}

#[test]
fn abandoned_prefix_delete_may_precede_a_read_in_a_later_batch() {
    let mut story = Story::default();
    let delete = || Action::Write { key: 1, write: Write::DeletePrefix };
    let given_up = story.call(delete());
    let set = story.set(1, "new");
    let batch = [story.get(&[1]), story.call(delete())];
    let Op { batch: number, call, .. } = story.history.ops[batch[0] as usize];
    let later = &mut story.history.ops[batch[1] as usize];
    (later.batch, later.call) = (number, call);
    story.apply(given_up);
    story.apply(set);
    let seen = story.read(&[1]);
    let reply = story.apply(batch[1]);
    story.end(batch[0], seen);
    story.end(batch[1], Outcome::Replied(reply));
    assert_eq!(story.rules(), (None, None));
}

#[test]
fn witness_detects_a_torn_snapshot() {
    let mut story = Story::default();
    let read = story.get(&[0, 1]);
    story.write(0, "old");
    let Outcome::Values(first) = story.read(&[0]) else { panic!("a read gives values") };
    story.write(0, "new");
    story.write(1, "later");
    let Outcome::Values(second) = story.read(&[1]) else { panic!("a read gives values") };
    story.end(read, Outcome::Values([first, second].concat()));
    assert_eq!(story.rules(), (Some("a torn snapshot"), None));
}

#[test]
fn oracle_detects_a_partial_prefix_delete() {
    for (write, left) in [
        (Write::DeletePrefix, [false, true, false]),
        (Write::Flush { later: false }, [false; 3]),
        (Write::Flush { later: true }, [true; 3]),
    ] {
        let mut story = Story::default();
        let keys = [0, 1, 3];
        for key in keys {
            story.write(key, "a");
        }
        let Outcome::Values(before) = story.read(&keys) else { panic!("a read gives values") };
        let clear = story.call(Action::Write { key: 3, write });
        assert_eq!(story.apply(clear), Reply::Flushed);
        story.end(clear, Outcome::Replied(Reply::Flushed));
        let after: Vec<_> = before
            .iter()
            .zip(left)
            .map(|(seen, is_left)| seen.clone().filter(|_| is_left))
            .collect();
        assert_eq!(story.read(&keys), Outcome::Values(after.clone()));
        let read = story.get(&keys);
        story.end(read, Outcome::Values(after.clone()));
        assert_eq!(story.rules(), (None, None));
        if !left[2] {
            let half = vec![None, after[1].clone(), before[2].clone()];
            let read = story.get(&keys);
            story.end(read, Outcome::Values(half));
            assert_eq!(story.rules(), (Some("a torn snapshot"), NO_ORDER));
        } else {
            story.tick(1000);
            assert_eq!(story.read(&keys), Outcome::Values(vec![None; 3]));
        }
    }
}

#[test]
fn eviction_spares_items_stored_after_victims_were_chosen() {
    let mut story = Story { memory_bytes: Some(300), ..Story::default() };
    for key in 0..3 {
        story.write(key, "a");
    }
    story.evict(2, &[1, 2]);
    let Outcome::Values(left) = story.read(&[0, 1, 2]) else { panic!("a read gives values") };
    assert_eq!(left.iter().map(Option::is_some).collect::<Vec<_>>(), [true, false, true]);
    let read = story.get(&[0, 1, 2]);
    story.end(read, Outcome::Values(left));
    assert_eq!(story.witness(), Ok(()));
    story.memory_bytes = None;
    assert!(story.witness().is_err(), "without a limit, nothing is evicted");
}

#[test]
fn witness_detects_excessive_eviction() {
    for (count, rule) in [(3, None), (5, Some("only what is in the way is evicted"))] {
        let mut story = Story { memory_bytes: Some(300), ..Story::default() };
        let keys: Vec<Key> = (0..count).collect();
        for key in &keys {
            story.write(*key, "a");
        }
        story.evict(count.into(), &keys);
        assert_eq!(story.witness().err().map(|violation| violation.rule), rule);
    }
}

#[test]
fn oracle_detects_a_reordered_pipeline() {
    let mut story = Story::default();
    let ops = [story.set(0, "a"), story.set(0, "b")];
    let Op { batch, call, .. } = story.history.ops[ops[0] as usize];
    let later = &mut story.history.ops[ops[1] as usize];
    (later.batch, later.call) = (batch, call);
    let replies = [ops[1], ops[0]].map(|op| (op, story.apply(op)));
    replies.into_iter().for_each(|(op, reply)| story.end(op, Outcome::Replied(reply)));
    assert_eq!(story.witness().unwrap_err().rule, "a write before its call");
    story.memory_bytes = Some(300);
    assert_eq!(story.witness().unwrap_err().rule, "a write before its call");

    // Only an unknown outcome of the earlier write allows that order.
    story.history.reported_unknown = [ops[1]].into();
    assert_eq!(story.witness().unwrap_err().rule, "a write before its call");
    story.history.reported_unknown = [ops[0]].into();
    assert_eq!(story.rules(), (None, None));
}

#[test]
fn oracle_detects_wrong_replies() {
    let mut story = Story::default();
    story.write(0, "word");
    let write = Write::Store {
        verb: StoreVerb::Cas(1),
        value: Bytes::from_static(b"next"),
        expected: Some(Bytes::from_static(b"word")),
        exptime: 0,
    };
    let cas = story.call(Action::Write { key: 0, write });
    assert_eq!(story.apply(cas), Reply::Stored);
    story.end(cas, Outcome::Replied(Reply::Exists));
    assert_eq!(story.rules(), (Some("wrong reply"), NO_ORDER));
}

/// A step of a random run.
#[derive(Clone, Copy, Debug)]
enum Step {
    Call(u8, Key),
    Apply(usize),
    End(usize),
    /// Gives the newest answered read the answer of the previous one.
    Corrupt,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        // Two of the keys have the same prefix.
        4 => (0_u8..8, prop::sample::select(vec![0, 1, 3])).prop_map(|(kind, key)| Step::Call(kind, key)),
        3 => (0_usize..8).prop_map(Step::Apply),
        4 => (0_usize..8).prop_map(Step::End),
        1 => Just(Step::Corrupt),
    ];
    prop::collection::vec(step, 1..60)
}

/// Plays the steps on a store that answers correctly. With `corrupt`, some answers are exchanged.
fn play(steps: &[Step], corrupt: bool) -> Story {
    let mut story = Story::default();
    // Operations without effect so far, and those that have taken effect.
    let mut called: Vec<OpId> = Vec::new();
    let mut effective: Vec<(OpId, Outcome)> = Vec::new();
    for step in steps {
        match *step {
            Step::Call(kind, key) => {
                let value = Bytes::from(format!("v{}", story.history.ops.len()));
                let store =
                    |verb| Write::Store { verb, value: value.clone(), expected: None, exptime: 0 };
                let write = |write| Action::Write { key, write };
                let counting = Write::Arithmetic { operation: Arithmetic::Incr };
                called.push(story.call(match kind {
                    0 => write(store(StoreVerb::Set)),
                    1 => write(store(StoreVerb::Add)),
                    2 => write(Write::Delete),
                    3 => write(counting),
                    4 => write(Write::DeletePrefix),
                    5 => write(Write::Flush { later: false }),
                    _ => Action::Get { keys: vec![key], with_cas: true },
                }));
            }
            Step::Apply(at) if at < called.len() => {
                let op = called.remove(at);
                let outcome = match story.history.ops[op as usize].action.clone() {
                    Action::Get { keys, .. } => story.read(&keys),
                    _ => Outcome::Replied(story.apply(op)),
                };
                effective.push((op, outcome));
            }
            Step::End(at) if at < effective.len() => {
                let (op, outcome) = effective.remove(at);
                story.end(op, outcome);
            }
            Step::Corrupt if corrupt => exchange(&mut story),
            _ => {}
        }
    }
    story
}

fn exchange(story: &mut Story) {
    let ops = &mut story.history.ops;
    let reads: Vec<usize> = (0..ops.len())
        .rev()
        .filter(|at| matches!(ops[*at].outcome, Outcome::Values(_)))
        .take(2)
        .collect();
    if let [newest, before] = reads[..] {
        ops[newest].outcome = ops[before].outcome.clone();
    }
}

proptest! {
    #[test]
    fn both_checkers_accept_valid_histories(steps in steps()) {
        prop_assert_eq!(play(&steps, false).rules(), (None, None));
    }

    /// The search uses less information than the witness, so the witness must refuse everything
    /// that the search refuses.
    #[test]
    fn witness_rejects_every_history_that_the_search_rejects(steps in steps()) {
        let story = play(&steps, true);
        if story.rules().1.is_some() {
            prop_assert!(story.witness().is_err());
        }
    }
}
