//! A client that subscribes to a channel, a pattern or a shard channel, and later switches to
//! another subscription.

use std::ops::Range;

use raft::Index;

use super::client::{Role, Sending};
use super::finish::Phase;
use super::nodes::Node;
use super::{CHANNELS, Context, Number, Record, Subscription, Target};
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::transactions::Value;
use crate::world::World;

#[derive(Default)]
pub(super) struct Subscriber {
    current: Option<Current>,
}

struct Current {
    /// Its place in the record.
    place: usize,
    /// What precedes `SUBSCRIBE` in the name of its command.
    kind: &'static str,
    /// The last entry before the client has asked for its end.
    ends: Option<Index>,
}

impl Subscriber {
    /// Its subscription, if that is in force.
    pub(super) fn subscription<'a>(&self, record: &'a Record) -> Option<&'a Subscription> {
        let current = self.current.as_ref().filter(|it| it.ends.is_none())?;
        Some(&record.subscriptions[current.place]).filter(|it| it.confirmed.is_some())
    }

    pub(super) fn next(&mut self, rng: &mut Rng, context: &mut Context<'_>) -> Option<Sending> {
        let Some(current) = &mut self.current else { return Some(self.subscribe(rng, context)) };
        match rng.below(20) {
            _ if context.phase != Phase::Working => None,
            0 => {
                current.ends = Some(context.when.applied);
                Some(Sending::line(&format!("{}UNSUBSCRIBE", current.kind)))
            }
            1 => Some(Sending::line("PING there")),
            _ => None,
        }
    }

    fn subscribe(&mut self, rng: &mut Rng, context: &mut Context<'_>) -> Sending {
        let channel = *rng.pick(&CHANNELS);
        let (kind, name, targets) = match rng.below(5) {
            0 => ("S", channel, vec![Target::Shard(channel)]),
            1 | 2 => ("P", "news.*", CHANNELS[..2].iter().copied().map(Target::Channel).collect()),
            _ => ("", channel, vec![Target::Channel(channel)]),
        };
        let all = &mut context.record.subscriptions;
        self.current = Some(Current { place: all.len(), kind, ends: None });
        all.push(Subscription { targets, asked: context.when.applied, ..Subscription::default() });
        Sending::line(&format!("{kind}SUBSCRIBE {name}"))
    }

    /// Takes the reply to its request.
    pub(super) fn learn(&mut self, reply: &Value, context: &mut Context<'_>) {
        self.current.take_if(|_| matches!(reply, Value::Error(_)));
        let Some(current) = &self.current else { return };
        let subscription = &mut context.record.subscriptions[current.place];
        subscription.confirmed.get_or_insert(context.when.applied);
        subscription.ended = current.ends;
        self.current.take_if(|it| it.ends.is_some());
    }

    /// Takes a message.
    pub(super) fn hear(&mut self, message: Number, record: &mut Record) -> Result<(), Violation> {
        let subscription = self.current.as_ref().map(|it| &mut record.subscriptions[it.place]);
        let Some(subscription) = subscription.filter(|it| it.confirmed.is_some()) else {
            return Err(Violation::new("only subscribers get messages", format!("v{message}")));
        };
        if subscription.messages.contains(&message) {
            return Err(Violation::new("a message comes once", format!("v{message}")));
        }
        subscription.messages.push(message);
        record.counts.messages += 1;
        Ok(())
    }
}

impl World {
    /// If this client has just subscribed, the producers at its node publish to it, as users of redis-py do.
    pub(super) fn publish_at_once(&mut self, number: usize) {
        let client = &self.jobs.clients[number];
        let Role::Subscriber(Subscriber { current: Some(current) }) = &client.role else { return };
        let subscription = &self.clients.history.jobs.subscriptions[current.place];
        let aim = subscription.confirmed.is_none().then_some(subscription.targets[0]);
        let Some((node, aim)) = client.node.zip(aim) else { return };
        self.run_ports();
        for other in 0..self.jobs.clients.len() {
            let client = &mut self.jobs.clients[other];
            if let Role::Producer(producer) = &mut client.role
                && client.node == Some(node)
            {
                producer.aim = Some(aim);
                self.send_next(other);
            }
        }
    }

    /// A client has sent commands with these messages to a node. They must not overtake the
    /// subscriptions that the node has read.
    pub(super) fn owe(&mut self, node: Node, numbers: &Range<Number>) {
        for (number, client) in self.jobs.clients.iter().enumerate() {
            if let Role::Subscriber(Subscriber { current: Some(current) }) = &client.role
                && self.jobs.ports.get(&node).is_some_and(|port| port.has_read(number))
                && let subscription = &mut self.clients.history.jobs.subscriptions[current.place]
                && subscription.confirmed.is_none()
            {
                subscription.owed.extend(numbers.clone());
            }
        }
    }
}
