//! Compares what producers, workers and subscribers were told with the log.
//!
//! - The elements and messages of a request are in one entry, or in none. They are there if it was
//!   acknowledged, and are not if it was refused or aborted.
//! - An element leaves its queue only in the reply of a pop, and is in one such reply at most.
//! - That reply reaches one worker, unless a connection has ended while a pop was under way.
//! - A subscriber gets a part of the log's messages without a gap. It begins between its command and
//!   the reply, and before all messages that were sent to its node after its command.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::operation::Audience;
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
    taken: BTreeSet<Number>,
    /// The entries whose replies have elements, by those.
    pops: BTreeMap<Vec<Number>, Index>,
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
        (entry, effects): (&Entry, &Effects<'_>),
        model: &Model,
    ) -> Result<(), Violation> {
        let index = model.applied;
        let replied = numbers_in(&entry.reply);
        for queue in Queue::ALL.into_iter().filter(|it| entry.changed.contains(&it.key())) {
            let [old, new] =
                [&model.items, &entry.items].map(|it| elements_of(it.get(&queue.key())));
            for number in new.difference(&old) {
                self.add(record, (index, *number), |target| target == Target::Queue(queue))?;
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
            if !self.added.contains_key(number) || !self.taken.insert(*number) {
                let what = format!("entry {index} pops v{number}, which is not there");
                return Err(Violation::new(ONE_WAITER, what));
            }
        }
        self.pops.extend((!replied.is_empty()).then_some((replied, index)));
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
        if let Some(numbers) = record.popped.iter().find(|numbers| pops.remove(*numbers).is_none())
        {
            let what = format!("a worker has got {numbers:?} without an entry of its own");
            return Err(Violation::new(ONE_WAITER, what));
        }
        // Each broken pop explains one later entry. Those of fewer queues are used up first.
        let mut broken = record.broken.clone();
        broken.sort_by_key(|(queues, _)| queues.len());
        for (index, numbers) in BTreeMap::from_iter(pops.iter().map(|(it, index)| (index, it))) {
            let is_its = |it: &Queue| Target::Queue(*it) == record.targets[numbers[0] as usize];
            let excuse =
                broken.iter().position(|(of, after)| after < index && of.iter().any(is_its));
            let Some(excuse) = excuse else {
                let what = format!("entry {index} pops {numbers:?}");
                return Err(Violation::new("a committed pop reaches its waiter", what));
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
