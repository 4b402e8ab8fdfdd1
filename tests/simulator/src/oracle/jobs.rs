//! Checks the replies that producers, workers and subscribers received against the log.
//!
//! - The elements and messages of a request are either all in one entry or absent from the log.
//!   They are present if the request was acknowledged, and absent if it was refused or aborted.
//! - An element leaves its queue only in the reply to a pop, and returns only through a requeue.
//! - Each pop is delivered to one worker, requeued or kept in doubt. It is never both delivered and
//!   requeued. A reply may be lost with its connection only if the pop leaves its element in
//!   another key, or pending.
//! - A subscriber receives a contiguous range of the log's messages. The range starts between the
//!   subscribe command and its reply, and before every message that was sent to the subscriber's
//!   node after the command.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::commands::UNACKED;
use model::item::CHANNELS_DB;
use model::message::Audience;
use model::transaction::{Edit, Effects};
use raft::Index;

use super::model::Item;
use super::stored::unpack;
use super::transactions::Entry;
use super::{Model, Violation};
use crate::jobs::{Fate, Number, Queue, Record, Subscription, Target, numbers_in};
use crate::transactions::number_in_value;

const ONE_WAITER: &str = "an element goes to one waiter";

/// The elements and messages of the log.
#[derive(Default)]
pub(super) struct Ledger {
    /// The entry of each.
    added: BTreeMap<Number, Index>,
    messages: Vec<(Index, Number)>,
    /// The elements that are out of their queues, each with the entry of its pop.
    taken: BTreeMap<Number, Index>,
    /// The elements in the reply of each entry, unless they were requeued.
    pops: BTreeMap<Index, Vec<Number>>,
}

fn elements_of(item: Option<&Item>) -> BTreeSet<Number> {
    let words = item.into_iter().flat_map(|it| unpack(&it.value)).flat_map(<[Bytes; 2]>::from);
    words.filter_map(|word| number_in_value(&word)).collect()
}

impl Ledger {
    /// Notes an entry that takes effect. The model has the items before it.
    pub(super) fn note(
        &mut self,
        record: &Record,
        entry: &Entry,
        effects: &Effects<'_>,
        model: &Model,
    ) -> Result<(), Violation> {
        let index = model.applied;
        let replied = numbers_in(&entry.reply);
        for queue in Queue::ALL.into_iter().filter(|it| entry.changed.contains(&it.key())) {
            let [old, new] =
                [&model.items, &entry.items].map(|it| elements_of(it.get(&queue.key())));
            for number in new.difference(&old) {
                let is_there = |target| target == Target::Queue(queue);
                let has_verdict =
                    effects.iter().any(|it| it.db == CHANNELS_DB && it.key == UNACKED);
                match self.taken.remove(number).filter(|_| has_verdict) {
                    Some(pop) if is_there(record.targets[*number as usize]) => {
                        self.pops.remove(&pop);
                    }
                    _ => self.add(record, (index, *number), is_there)?,
                }
            }
            let mut gone = old.difference(&new).filter(|_| !queue.is_stream());
            if let Some(number) = gone.find(|number| !replied.contains(number)) {
                let what = format!("entry {index} drops v{number}");
                return Err(Violation::new("only a pop takes an element", what));
            }
        }
        for effect in effects.iter() {
            if let Edit::Publish(audience, payload) = effect.edit
                && let Some(number) = number_in_value(payload)
            {
                self.add(record, (index, number), |target| match (target, audience) {
                    (Target::Channel(name), Audience::Channel)
                    | (Target::Shard(name), Audience::Shard) => name.as_bytes() == effect.key,
                    _ => false,
                })?;
                self.messages.push((index, number));
            }
        }
        for number in &replied {
            if !self.added.contains_key(number) || self.taken.insert(*number, index).is_some() {
                let what = format!("entry {index} pops v{number}, which is not there");
                return Err(Violation::new(ONE_WAITER, what));
            }
        }
        self.pops.extend((!replied.is_empty()).then_some((index, replied)));
        Ok(())
    }

    fn add(
        &mut self,
        record: &Record,
        (index, number): (Index, Number),
        is_there: impl FnOnce(Target) -> bool,
    ) -> Result<(), Violation> {
        let rule = match self.added.insert(number, index) {
            Some(_) => "a write was applied twice",
            None if record.targets.get(number as usize).copied().is_some_and(is_there) => {
                return Ok(());
            }
            None => "an entry that nobody asked for",
        };
        Err(Violation::new(rule, format!("entry {index} has v{number}")))
    }

    /// Checks the record, after the last entry.
    pub(super) fn check(&self, record: &Record) -> Result<(), Violation> {
        for (numbers, fate) in &record.sent {
            let entries = BTreeSet::from_iter(numbers.clone().map(|it| self.added.get(&it)));
            let rule = match (fate, entries.last().copied().flatten()) {
                (Fate::Aborted, Some(_)) => "an aborted transaction leaves nothing",
                (Fate::Refused, Some(_)) => "a refused write took effect",
                (Fate::Acknowledged, None) => "an acknowledged write was lost",
                _ if entries.len() > 1 => "messages and elements are atomic",
                _ => continue,
            };
            return Err(Violation::new(
                rule,
                format!("{numbers:?} are in the entries {entries:?}"),
            ));
        }
        self.check_pops(record)?;
        record.subscriptions.iter().try_for_each(|it| self.check_messages(record, it))
    }

    fn check_pops(&self, record: &Record) -> Result<(), Violation> {
        let mut pops = self.pops.clone();
        let mut explain = |numbers: &Vec<Number>| {
            let index = self.taken.get(numbers.first()?)?;
            pops.remove(index).filter(|pop| pop == numbers)
        };
        if let Some(numbers) = record.popped.iter().find(|numbers| explain(numbers).is_none()) {
            let what = format!("a worker has got {numbers:?} without an entry of its own");
            return Err(Violation::new(ONE_WAITER, what));
        }
        let Some(in_doubt) = &record.in_doubt else { return Ok(()) };
        pops.retain(|_, pop| !in_doubt.contains(pop));
        // Each broken pop explains one later entry. Those of fewer queues are used up first.
        let mut broken = record.broken.clone();
        broken.sort_by_key(|it| it.queues.len());
        for (index, numbers) in pops {
            let is_its = |it: &Queue| Target::Queue(*it) == record.targets[numbers[0] as usize];
            let excuse = broken
                .iter()
                .position(|it| it.is_reliable && it.after < index && it.queues.iter().any(is_its));
            let Some(excuse) = excuse else {
                let rule = "an element is in its queue, delivered, or kept in doubt";
                return Err(Violation::new(rule, format!("entry {index} pops {numbers:?}")));
            };
            broken.remove(excuse);
        }
        Ok(())
    }

    fn check_messages(&self, record: &Record, it: &Subscription) -> Result<(), Violation> {
        let Some(confirmed) = it.confirmed else { return Ok(()) };
        let later =
            &self.messages[self.messages.partition_point(|(index, _)| *index <= it.asked)..];
        let mut due = later
            .iter()
            .filter(|(_, number)| it.targets.contains(&record.targets[*number as usize]))
            .skip_while(|(index, number)| {
                *index <= confirmed
                    && it.messages.first() != Some(number)
                    && !it.owed.contains(number)
            });
        let fail = |what| Err(Violation::new("a subscriber gets each message, in order", what));
        for got in &it.messages {
            let next = due.next().map(|(_, number)| number);
            if next != Some(got) {
                return fail(format!("one of {:?} gets v{got}, not {next:?}", it.targets));
            }
        }
        match due.next().filter(|(index, _)| Some(*index) <= it.ended) {
            Some((_, number)) => fail(format!("one of {:?} ends without v{number}", it.targets)),
            None => Ok(()),
        }
    }
}
