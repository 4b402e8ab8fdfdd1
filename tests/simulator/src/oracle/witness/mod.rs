//! Checks the clients' history against the order of the replicated log.
//!
//! Every operation is assigned a position in the log. A write's position is that of its entry, and
//! a read gets the earliest position that explains its reply. The history is linearizable in this
//! order if no operation is positioned before another that finished before it started.
//!
//! An entry has two positions: first its timestamp takes effect and items expire, and then its
//! write is applied. A *bundle*, an entry with several transactions, has one position for each.
//! `versions.rs` defines what a read may see at a given position.

mod transactions;

use std::collections::BTreeMap;

use model::item::EventKind;
use model::operation::{Delta, Operation, any_packed_keys};
use raft::{Body, Index};
use state::command::{self, Command, Payload};
use state::keystore::sessions::Limits;

use super::Violation;
use super::describe::describe;
use super::eviction::EvictionBound;
use super::jobs::Ledger;
use super::model::Model;
use super::rules::Rules;
use super::sessions::Sessions;
use super::transactions::series::Series;
use super::transactions::{Counts, Entries, Watches};
use super::versions::{LogPoint, Reader, Versions};
use super::watchers::{self, Changes, Known};
use crate::clock::true_ms;
use crate::history::{
    Action, History, Key, Moment, Op, OpId, Outcome, Reply, Seen, Write, key_in, key_of,
};
use crate::undo::STAYS_AT_LEADER;

/// An applied entry, and the time of its first application.
#[derive(Clone, Debug)]
pub(crate) struct Applied {
    pub(crate) term: raft::Term,
    pub(crate) body: Body<Payload>,
    pub(crate) moment: Moment,
}

/// Checks `history` against `log`, whose first entry has index 1. Returns the store that results
/// from the log, and what its transactions have met with. `limits` are those of the table of
/// sessions, `memory_bytes` that of the keystore.
pub(crate) fn check(
    history: &History,
    log: &[Applied],
    limits: Limits,
    memory_bytes: Option<u64>,
) -> Result<(Model, Counts), Violation> {
    let replay = |late| Replay {
        history,
        model: Model::default(),
        versions: Versions::default(),
        places: vec![None; history.ops.len()],
        nameless: waiting_nameless(history),
        late,
        doubtful: Vec::new(),
        sessions: Sessions::new(limits),
        eviction: EvictionBound::new(history, memory_bytes),
        clock_ms: 0,
        point: LogPoint::default(),
        watches: Watches::default(),
        entries: Entries::default(),
        changes: Changes::default(),
        ledger: Ledger::default(),
    };
    let mut first = replay(None);
    first.play(log, limits).or_else(|violation| {
        // Each way to match entries and writes that breaks no rule is a witness.
        let other =
            first.doubtful.iter().find_map(|index| replay(Some(*index)).play(log, limits).ok());
        other.ok_or(violation)
    })
}

struct Replay<'a> {
    history: &'a History,
    model: Model,
    versions: Versions,
    /// The place of each operation.
    places: Vec<Option<LogPoint>>,
    /// Deletes of a prefix and later flushes have no number. They are matched by their form in the
    /// log and by time: of each form, only one is under way at a time.
    nameless: BTreeMap<Vec<u8>, Vec<OpId>>,
    /// Entries that may also be those of an earlier write, which was given up.
    doubtful: Vec<Index>,
    /// The one of these that is taken for that of the earlier write.
    late: Option<Index>,
    sessions: Sessions,
    eviction: EvictionBound,
    /// The clock of the last command.
    clock_ms: u64,
    /// The place of the current write.
    point: LogPoint,
    watches: Watches,
    entries: Entries,
    changes: Changes,
    ledger: Ledger,
}

/// No later operation can have a place before this.
#[derive(Clone, Copy)]
struct Floor {
    place: LogPoint,
    /// The operation with that place.
    op: Option<OpId>,
}

impl Floor {
    fn raise(&mut self, place: Option<LogPoint>, op: usize) {
        if let Some(place) = place.filter(|place| *place > self.place) {
            *self = Floor { place, op: Some(op as OpId) };
        }
    }
}

/// The number in an entry, if this kind of entry has one.
fn number_of(operation: &Operation<&[u8]>) -> Option<OpId> {
    let less_one = |number: u64| number.checked_sub(1).map(|number| number as OpId);
    match operation {
        Operation::Store(store) => Some(store.flags),
        Operation::Arithmetic(arithmetic) => {
            let (Delta::Incr(delta) | Delta::Decr(delta)) = arithmetic.delta;
            less_one(delta)
        }
        Operation::Touch(touch) => less_one(touch.exptime.unsigned_abs()),
        Operation::Flush(flush) if flush.exptime < 0 => less_one(flush.exptime.unsigned_abs()),
        Operation::Flush(_) | Operation::DeletePrefix(_) => None,
        Operation::Refresh(refresh) => less_one(refresh.exptime?.unsigned_abs()),
        Operation::Meta(meta) => less_one(meta.terms.exptime?.unsigned_abs()),
        // The simulated clients do not send these as writes of their own.
        Operation::Delete(_) | Operation::OpenSession(_) => None,
    }
}

/// Writes without a number, by their form in the log, in order of their ends. Those without an answer
/// come last.
fn waiting_nameless(history: &History) -> BTreeMap<Vec<u8>, Vec<OpId>> {
    let mut nameless: BTreeMap<Vec<u8>, Vec<OpId>> = BTreeMap::new();
    for (number, op) in (0..).zip(&history.ops) {
        if let Action::Write { key, write } = &op.action
            && !write.is_numbered()
            && op.outcome != Outcome::NotExecuted
        {
            nameless.entry(form_of(&write.operation(*key, number))).or_default().push(number);
        }
    }
    for waiting in nameless.values_mut() {
        waiting.sort_by_key(|number| history.ops[*number as usize].ret.unwrap_or(Moment::MAX));
    }
    nameless
}

fn form_of<B: AsRef<[u8]>>(operation: &Operation<B>) -> Vec<u8> {
    let mut form = Vec::new();
    operation.encode(&mut form);
    form
}

impl Replay<'_> {
    fn play(&mut self, log: &[Applied], limits: Limits) -> Result<(Model, Counts), Violation> {
        let mut series = Series::default();
        for (position, applied) in log.iter().enumerate() {
            if let Body::Command(payload) = &applied.body {
                let index = position as Index + 1;
                self.command(index, applied, payload, &mut series)?;
                if self.model.cleared == index {
                    self.watches.cleared(index);
                }
            }
        }
        self.nothing_lost()?;
        self.ledger.check(&self.history.jobs)?;
        self.no_reply_lost(limits)?;
        let acknowledged = self.real_time()?;
        watchers::check(self.history, &self.changes, &self.versions, &acknowledged)?;
        let counts = Counts { aborted: self.aborted(), ..self.entries.counts };
        Ok((std::mem::take(&mut self.model), counts))
    }

    fn command(
        &mut self,
        index: Index,
        applied: &Applied,
        payload: &Payload,
        series: &mut Series,
    ) -> Result<(), Violation> {
        let command = Command::decode(&payload.0)
            .map_err(|error| Violation::new("entry is no command", format!("{index}: {error}")))?;
        let command = series.join(command, &mut self.entries.counts)?;
        if command.clock_ms < self.clock_ms {
            let what =
                format!("entry {index} has {}, one before it {}", command.clock_ms, self.clock_ms);
            return Err(Violation::new("the replicated clock went back", what));
        }
        self.clock_ms = command.clock_ms;
        self.model.applied = index;
        if Rules::of(command.version).locks_survive_flush
            && !std::mem::replace(&mut self.model.keeps_locks, true)
        {
            // A flush that is still to come no longer ends the locks.
            let keys: Vec<Key> = self.model.items.keys().copied().collect();
            keys.into_iter().for_each(|key| self.note(LogPoint::time_of(index), key));
        }
        self.changes.begin(index, command.stamp(), &self.model.items);
        for key in self.model.expire(self.clock_ms) {
            self.note(LogPoint::time_of(index), key);
        }
        if self.model.cleared == index {
            self.changes.flushed(0, &self.model.items);
        }
        let count = command.unbundle().count();
        for (written, bundled) in (1..).zip(command.unbundle()) {
            let is_last = written as usize == count;
            self.point =
                if is_last { LogPoint::of(index) } else { LogPoint::within(index, written) };
            self.bundled(index, applied, bundled)?;
        }
        Ok(())
    }

    fn bundled(
        &mut self,
        index: Index,
        applied: &Applied,
        command: Command<'_>,
    ) -> Result<(), Violation> {
        // The servers' own entries also advance the clock, which ends sessions.
        if self.sessions.skips(&command) {
            self.entries.skipped(index, applied.term, &command);
            return Ok(());
        }
        match &command.action {
            command::Action::Effects(effects) if self.entries.is_outdated(effects) => Ok(()),
            _ if !self.sessions.admits(index, &command) => Ok(()),
            command::Action::Write(operation) => self.write(index, applied, (&command, operation)),
            command::Action::Effects(effects) => self.effects(index, applied, (&command, effects)),
            command::Action::Evict { up_to, keys } => self.evict(index, *up_to, keys),
            command::Action::Configure { change } => {
                self.changes.configured(change);
                Ok(())
            }
            // This is one of the servers' own entries.
            _ => Ok(()),
        }
    }

    /// Checks and applies the entry of a write that takes effect.
    fn write(
        &mut self,
        index: Index,
        applied: &Applied,
        (command, operation): (&Command<'_>, &Operation<&[u8]>),
    ) -> Result<(), Violation> {
        let phantom = || {
            let what = format!("entry {index} is {command:?}");
            Violation::new("an entry that nobody asked for", what)
        };
        let number = match number_of(operation) {
            Some(number) => number,
            None => self.match_nameless(operation, index, applied.moment).ok_or_else(phantom)?,
        };
        let op = self.history.ops.get(number as usize).ok_or_else(phantom)?;
        let Action::Write { key, write } = &op.action else { return Err(phantom()) };
        if write.operation(*key, number).borrowed() != *operation || op.call > applied.moment {
            return Err(phantom());
        }
        self.take_place(number, index)?;
        let cas = self.model.cas;
        let old = self.model.items.get(key).cloned();
        let reply = self.model.apply(number, *key, write, command.stamp());
        self.changes.wrote((*key, write), old.as_ref(), &self.model.items);
        if self.model.cas > cas {
            self.watches.stored(*key, index);
        }
        let is_other = |other: &Key| other != key && write.concerns(*key, *other);
        let others: Vec<Key> = self.versions.keys().filter(is_other).collect();
        others.into_iter().chain([*key]).for_each(|key| self.note(LogPoint::of(index), key));
        match &op.outcome {
            Outcome::Replied(told) if !fits(write, *told, reply) => {
                let what = format!("{} as entry {index}, but was {reply:?}", describe(number, op));
                Err(Violation::new("wrong reply", what))
            }
            _ => Ok(()),
        }
    }

    /// Notes that the operation `number` takes effect by the entry at `index`.
    fn take_place(&mut self, number: OpId, index: Index) -> Result<(), Violation> {
        let op = &self.history.ops[number as usize];
        if let Some(first) = self.places[number as usize].replace(self.point) {
            let what = format!("{} is entry {first} and entry {index}", describe(number, op));
            return Err(Violation::new("a write was applied twice", what));
        }
        if !self.history.has_wrong_clocks && self.clock_ms < true_ms(op.at) {
            let what = format!("{} has the time {}", describe(number, op), self.clock_ms);
            return Err(Violation::new("a write's time is before its call", what));
        }
        // A read before a write of its batch has an entry for its reply, which changes nothing.
        let is_read = matches!(&op.action, Action::Transaction(it)
            if !it.is_logged && it.commands().all(crate::transactions::Command::only_reads));
        if op.outcome == Outcome::NotExecuted && !is_read {
            let what = format!("{}, and is entry {index}", describe(number, op));
            return Err(Violation::new("a refused write took effect", what));
        }
        Ok(())
    }

    /// Removes what a leader has evicted to make room.
    fn evict(&mut self, index: Index, up_to: Index, keys: &[u8]) -> Result<(), Violation> {
        let key = |(db, name)| Some(key_in(db, key_of(name)?));
        let keys: Vec<Key> = any_packed_keys(keys).filter_map(key).collect();
        let mut evicted = self.model.evict(up_to, &keys);
        if evicted.iter().any(|(key, item)| item.is_lock(*key)) {
            let what = format!("entry {index} evicts {evicted:?}");
            return Err(Violation::new("no lock is evicted", what));
        }
        if !self.eviction.allows(&evicted) {
            let what = format!("entry {index} evicts {evicted:?}");
            return Err(Violation::new("only what is in the way is evicted", what));
        }
        evicted.sort_by_key(|(key, _)| keys.iter().position(|named| named == key));
        for (key, item) in evicted {
            self.changes.changed(key, Some(&item), None, EventKind::Evict);
            self.note(LogPoint::of(index), key);
        }
        Ok(())
    }

    /// Notes the item of `key` from `place` on.
    fn note(&mut self, place: LogPoint, key: Key) {
        let now = self.model.items.get(&key);
        now.iter().for_each(|item| self.eviction.stored(key, item));
        self.versions.note(
            key,
            place,
            now.map(|item| (item.clone(), self.model.end_of(key, item))),
        );
    }

    /// Finds the write for an entry without a number: of those under way, the one that ends first.
    /// An entry may be applied long after it was written. Writes called since then do not count.
    fn match_nameless(
        &mut self,
        operation: &Operation<&[u8]>,
        index: Index,
        moment: Moment,
    ) -> Option<OpId> {
        let waiting = self.nameless.get_mut(&form_of(operation))?;
        let fits = |at: &usize| {
            let op = &self.history.ops[waiting[*at] as usize];
            let is_in_time = self.history.has_wrong_clocks || true_ms(op.at) <= self.clock_ms;
            is_in_time && op.call < moment && op.ret.is_none_or(|ret| ret > moment)
        };
        let mut fitting = (0..waiting.len()).filter(fits);
        let first = fitting.next()?;
        let second = fitting.next();
        self.doubtful.extend(second.map(|_| index));
        Some(waiting.remove(second.filter(|_| self.late == Some(index)).unwrap_or(first)))
    }

    fn nothing_lost(&self) -> Result<(), Violation> {
        for (number, op) in self.history.ops.iter().enumerate() {
            let is_told = matches!(op.outcome, Outcome::Replied(_));
            if is_told && self.places[number].is_none() {
                let what = describe(number as OpId, op);
                return Err(Violation::new("an acknowledged write was lost", what));
            }
        }
        Ok(())
    }

    /// Checks the places against real time. Returns the revisions that the answers have shown.
    fn real_time(&mut self) -> Result<Known, Violation> {
        // Calls and returns in order of time. The requests of a batch have the same times.
        let mut events: Vec<(Moment, bool, usize)> = Vec::new();
        for (number, op) in self.history.ops.iter().enumerate() {
            events.push((op.call, false, number));
            if let Some(ret) = op.ret {
                events.push((ret, true, number));
            }
        }
        events.sort_unstable();
        let mut floor = Floor { place: LogPoint::default(), op: None };
        let mut batch = (u64::MAX, floor);
        let mut known = Known::default();
        for (moment, is_return, number) in events {
            if is_return {
                floor.raise(self.places[number], number);
                known.note(moment, floor.place.revision());
                self.returned(number);
                continue;
            }
            let op = &self.history.ops[number];
            if batch.0 != op.batch {
                batch = (op.batch, floor);
            }
            let place = self.place(number as OpId, op, batch.1)?;
            // A write with an unknown outcome may take effect after later ones.
            let was_unknown = self.history.reported_unknown.contains(&(number as OpId));
            if op.outcome != Outcome::Unknown && !was_unknown {
                if op.ret.is_some() && place.is_some_and(|it| it > LogPoint::of(op.applied_at_ret))
                {
                    let what = format!(
                        "{} after entry {}",
                        describe(number as OpId, op),
                        op.applied_at_ret
                    );
                    return Err(Violation::new(STAYS_AT_LEADER, what));
                }
                batch.1.raise(place, number);
            }
            self.places[number] = self.places[number].or(place);
        }
        Ok(known)
    }

    /// Notes which items a read has missed although the log still had them.
    fn returned(&mut self, number: usize) {
        let op = &self.history.ops[number];
        if let (Action::Get { keys, .. }, Outcome::Values(seen), Some(place)) =
            (&op.action, &op.outcome, self.places[number])
            && !self.history.has_wrong_clocks
        {
            self.versions.note_missed(keys, seen, place);
        }
    }

    /// The place of an operation. `None` if it never takes effect, or its answer does not show it.
    fn place(&self, number: OpId, op: &Op, floor: Floor) -> Result<Option<LogPoint>, Violation> {
        let called_ms = if self.history.has_wrong_clocks { 0 } else { true_ms(op.at) };
        let reader = Reader { called_ms, hidden_ms: op.hidden_ms };
        match (&op.action, &op.outcome) {
            (Action::Transaction(transaction), Outcome::Returned(told))
                if self.places[number as usize].is_none() =>
            {
                self.case(number, transaction)
                    .place(told, &self.versions, floor.place, reader)
                    .map(Some)
            }
            (Action::Write { .. } | Action::Transaction(_), _) => {
                let Some(place) = self.places[number as usize] else { return Ok(None) };
                if place <= floor.place {
                    let before = self.named(floor);
                    let what =
                        format!("{} is entry {place}, behind {before}", describe(number, op));
                    return Err(Violation::new("a write before its call", what));
                }
                Ok(Some(place))
            }
            (Action::Get { keys, .. }, Outcome::Values(seen)) => {
                let place = self.versions.snapshot(keys, seen, floor.place, reader);
                match place.filter(|place| *place <= LogPoint::of(op.applied_at_ret)) {
                    Some(place) if self.versions.sees_missed(keys, seen, place) => {
                        Err(Violation::new("an expired item came back", describe(number, op)))
                    }
                    Some(place) => Ok(Some(place)),
                    None => Err(self.unexplained(number, op, keys, seen, floor)),
                }
            }
            (Action::Get { .. }, _) => Ok(None),
        }
    }

    fn named(&self, floor: Floor) -> String {
        let op = floor.op.map(|op| describe(op, &self.history.ops[op as usize]));
        format!("entry {}, where {} ended", floor.place, op.as_deref().unwrap_or("nothing"))
    }

    fn unexplained(
        &self,
        number: OpId,
        op: &Op,
        keys: &[Key],
        seen: &[Option<Seen>],
        floor: Floor,
    ) -> Violation {
        let reader = Reader { called_ms: 0, hidden_ms: op.hidden_ms };
        let first = |keys, seen, from| self.versions.snapshot(keys, seen, from, reader);
        let what = format!("{}, behind {}", describe(number, op), self.named(floor));
        if first(keys, seen, floor.place).is_some_and(|at| at <= LogPoint::of(op.applied_at_ret)) {
            return Violation::new("a read after the deadline saw the item", what);
        }
        if first(keys, seen, LogPoint::default()).is_some_and(|place| place < floor.place) {
            return Violation::new("a stale read", what);
        }
        let mut each = keys.chunks(1).zip(seen.chunks(1));
        let torn = keys.len() > 1
            && each.all(|(key, seen)| first(key, seen, LogPoint::default()).is_some());
        Violation::new(if torn { "a torn snapshot" } else { "a read of nothing written" }, what)
    }
}

/// Whether `write` can have this answer. An `mg` that is sent again has the outcome of the first
/// time, but shows the current item.
fn fits(write: &Write, told: Reply, reply: Reply) -> bool {
    let is_gone = matches!(write, Write::Refresh { .. }) && told == Reply::NotFound;
    told == reply || (is_gone && matches!(reply, Reply::Found | Reply::Won))
}
