//! The behavior shared by producers, workers and subscribers.
//!
//! Each client connects to an arbitrary node and, unless it is a multiplexer, has one request in
//! flight at a time. While faults are active, clients occasionally disconnect.

use bytes::Bytes;
use frontend::MAX_PAUSE;
use model::limits::{MAX_FAILOVER_TIME, REQUEST_DEADLINE};
use model::response::Refusal;
use model::transaction::ReplyEncoding;

use super::finish::Phase;
use super::multiplexer::{MOST_AWAITED, Multiplexer};
use super::nodes::{Due, Node};
use super::{
    Cacher, Context, DB, MS, Number, Producer, Queue, Subscriber, Swapper, Worker, numbers_in,
};
use crate::answers::{is_refusal, take_line};
use crate::control::micros;
use crate::event::Event;
use crate::faults::Fault;
use crate::history::key_name;
use crate::oracle::Violation;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::transactions::{Value, take_resp, word};
use crate::world::World;

/// A command.
pub(crate) type Words = Vec<Bytes>;

pub(super) fn words(line: &str) -> Words {
    line.split(' ').map(|it| word(&it)).collect()
}

pub(super) fn name_of(queue: Queue) -> String {
    key_name(queue.key()).escape_ascii().to_string()
}

/// A request of a client.
#[derive(Debug)]
pub(crate) enum Sending {
    /// A pipeline.
    Commands(Vec<Words>),
    /// A transaction of the client library, which an error undoes.
    Library(Vec<Words>),
}

impl Sending {
    pub(crate) fn line(line: &str) -> Sending {
        Sending::Commands(vec![words(line)])
    }
}

pub(super) enum Role {
    Producer(Producer),
    Worker(Worker),
    Subscriber(Subscriber),
    Cacher(Cacher),
    Swapper(Swapper),
    Multiplexer(Multiplexer),
}

pub(super) struct Client {
    rng: Rng,
    pub(super) role: Role,
    /// The mean time between two of its turns.
    think: Micros,
    form: ReplyEncoding,
    /// Where it is connected.
    pub(super) node: Option<Node>,
    /// Whether it has chosen its protocol and its database there.
    has_greeted: bool,
    /// The number of replies that are still to come.
    pub(super) awaited: usize,
    /// When it has sent its last request.
    asked_at: Micros,
    /// The phase in which it has sent that.
    phase: Phase,
    /// Whether it has got something of the last request of a producer.
    pub(super) is_done: bool,
    /// Whether its last reply was an error.
    was_refused: bool,
}

impl Client {
    pub(super) fn new(mut rng: Rng, role: Role, think: Micros) -> Self {
        Client {
            form: match role {
                Role::Cacher(_) => ReplyEncoding::Resp3,
                _ => *rng.pick(&[ReplyEncoding::Resp2, ReplyEncoding::Resp3]),
            },
            think: if let Role::Worker(_) = role { think / rng.between(1, 4) } else { think },
            rng,
            role,
            node: None,
            has_greeted: false,
            awaited: 0,
            asked_at: 0,
            phase: Phase::Working,
            is_done: false,
            was_refused: false,
        }
    }

    fn next(&mut self, context: &mut Context<'_>) -> Option<Sending> {
        let sending = match &mut self.role {
            Role::Multiplexer(multiplexer) if self.has_greeted && self.awaited < MOST_AWAITED => {
                multiplexer.next(context)?
            }
            _ if self.awaited > 0 || self.is_done => return None,
            _ if !self.has_greeted => {
                let hello = if self.form == ReplyEncoding::Resp3 { "HELLO 3" } else { "HELLO 2" };
                Sending::Commands(vec![words(hello), words(&format!("SELECT {DB}"))])
            }
            Role::Producer(producer) => producer.next(&mut self.rng, context)?,
            Role::Worker(worker) => worker.next(&mut self.rng, context),
            Role::Subscriber(subscriber) => subscriber.next(&mut self.rng, context)?,
            Role::Swapper(swapper) => swapper.next(&mut self.rng, context)?,
            Role::Cacher(cacher) => cacher.next(&mut self.rng, context)?,
            Role::Multiplexer(_) => return None,
        };
        self.awaited += if let Sending::Commands(all) = &sending { all.len() } else { 1 };
        self.asked_at = context.when.at;
        self.phase = context.phase;
        Some(sending)
    }
}

impl World {
    /// Lets a client connect, send its next request, or hang up.
    pub(super) fn act(&mut self, number: usize) {
        self.check_lapse(number);
        let phase = self.jobs.finish.phase;
        let nodes = self.listening_nodes();
        let leader = self.leader().map(Node::Host).filter(|it| nodes.contains(it));
        let client = &mut self.jobs.clients[number];
        let multiplexes = matches!(client.role, Role::Multiplexer(_));
        let is_in_burst = multiplexes && client.rng.chance(600);
        let pause = match (phase, &client.role) {
            (Phase::Working, _) if is_in_burst => 100 + client.rng.below(self.plan.sync + 1),
            (Phase::Working, _) => client.rng.around(client.think).clamp(100, 2_000 * MS),
            // On the narrowest links, a loop of refused pops would keep followers from catching up.
            (_, Role::Worker(_)) => (if client.was_refused { 200 } else { 5 }) * MS,
            _ => 100 * MS,
        };
        self.queue.push(self.now + pause, Event::Jobs(Due::Client(number), self.round));
        if phase == Phase::Working && client.rng.chance(10) {
            return self.hang_up(number);
        }
        // Only a leader takes follow-ups.
        let leader = leader.filter(|_| multiplexes);
        if leader.is_some()
            && client.awaited == 0
            && client.node.is_some_and(|it| Some(it) != leader)
        {
            return self.hang_up(number);
        }
        if client.node.is_none() && !nodes.is_empty() {
            let node = *client.node.insert(leader.unwrap_or(*client.rng.pick(&nodes)));
            self.connect(number, node);
        }
        let client = &self.jobs.clients[number];
        if let Some(Node::Host(host)) = leader
            && is_in_burst
            && client.has_greeted
            && client.awaited == 0
        {
            self.mute_leader(host);
        }
        if self.send_next(number) {
            self.publish_at_once(number);
        }
    }

    /// Lets a client send its next request. Returns whether it has one.
    pub(super) fn send_next(&mut self, number: usize) -> bool {
        let phase = self.jobs.finish.phase;
        let mut context =
            Context { when: self.when(), phase, record: &mut self.clients.history.jobs };
        let first = context.record.targets.len() as Number;
        let client = &mut self.jobs.clients[number];
        if let Some(node) = client.node
            && let Some(port) = self.jobs.ports.get_mut(&node)
            && let Some(sending) = client.next(&mut context)
        {
            self.out.watch.trace.note(|| format!("j{number} to {node}: {sending:?}"));
            let has_commands = matches!(sending, Sending::Commands(_));
            port.send(number, sending, client.form);
            if matches!(client.role, Role::Cacher(_)) && client.rng.chance(300) {
                port.delay_reply(number, self.now + client.rng.below(300 * MS));
            }
            if has_commands {
                self.owe(node, &(first..self.clients.history.jobs.targets.len() as Number));
            }
            return true;
        }
        false
    }

    /// Ends the connection of a client, if it has one.
    pub(super) fn hang_up(&mut self, number: usize) {
        self.note_outage(number);
        let client = &mut self.jobs.clients[number];
        let Some(node) = client.node.take() else { return };
        self.out.watch.trace.note(|| format!("j{number} is no longer at {node}"));
        let may_have_run = self.jobs.ports.get_mut(&node).is_some_and(|it| it.hang_up(number));
        client.has_greeted = false;
        client.awaited = 0;
        match &mut client.role {
            Role::Producer(_) | Role::Swapper(_) => {}
            Role::Multiplexer(multiplexer) => multiplexer.break_off(),
            Role::Worker(worker) => worker.break_off(may_have_run, &mut self.clients.history.jobs),
            Role::Subscriber(subscriber) => *subscriber = Subscriber::default(),
            Role::Cacher(cacher) => *cacher = Cacher::default(),
        }
        self.jobs.finish.begin_again(self.now);
    }

    /// Gives a client what its connection has written.
    pub(super) fn receive(&mut self, number: usize, mut text: &[u8]) -> Result<(), Violation> {
        self.note_outage(number);
        while let all @ [_, ..] = text {
            let impossible = || {
                let what = format!("j{number} gets {}", all.escape_ascii());
                Violation::new("an answer that cannot be", what)
            };
            let client = &mut self.jobs.clients[number];
            let reply = take_resp(client.form, &mut text).ok_or_else(impossible)?;
            if client.has_greeted {
                self.out.watch.trace.note(|| format!("j{number} gets {reply:?}"));
            }
            if let Role::Subscriber(subscriber) = &mut client.role
                && let [message] = numbers_in(&reply)[..]
            {
                subscriber.hear(message, &mut self.clients.history.jobs)?;
                client.is_done |= self.jobs.finish.is_last(message);
                continue;
            }
            if let (Role::Cacher(cacher), [b'>', ..], [_, keys]) =
                (&mut client.role, all, reply.parts())
            {
                cacher.hear(keys);
                continue;
            }
            client.was_refused = matches!(reply, Value::Error(_));
            client.awaited = client.awaited.checked_sub(1).ok_or_else(impossible)?;
            if let Role::Multiplexer(multiplexer) = &mut client.role {
                multiplexer.learn(&reply)?;
            }
            if client.awaited == 0 && std::mem::replace(&mut client.has_greeted, true) {
                if let Some(error @ [b'-', ..]) = take_line(&mut &*all) {
                    self.check_error(number, error)?;
                }
                self.learn(number, &reply)?;
            }
        }
        Ok(())
    }

    fn learn(&mut self, number: usize, reply: &Value) -> Result<(), Violation> {
        let phase = self.jobs.finish.phase;
        let mut context =
            Context { when: self.when(), phase, record: &mut self.clients.history.jobs };
        let client = &mut self.jobs.clients[number];
        match &mut client.role {
            Role::Producer(producer) => {
                if producer.learn(reply, context.record) && client.phase == phase {
                    self.produced(reply);
                }
            }
            Role::Worker(worker) => {
                let log = &self.out.watch.log;
                let before = worker.wait.and_then(|wait| log[..wait.after as usize].last());
                let has_new_leader = before.zip(log.last()).is_some_and(|(a, b)| a.term < b.term);
                if worker.learn(reply, &mut context)? {
                    context.record.counts.failovers += u64::from(has_new_leader);
                    client.is_done = phase >= Phase::Filling;
                    self.jobs.finish.moved_at = self.now;
                }
            }
            Role::Subscriber(subscriber) => subscriber.learn(reply, &mut context),
            Role::Swapper(swapper) => swapper.learn(reply),
            Role::Multiplexer(_) => {}
            Role::Cacher(cacher) => {
                if !matches!(reply.parts().first().unwrap_or(reply), Value::Error(_)) {
                    cacher.check_order(client.asked_at, &self.jobs.increments)?;
                }
                let counted = cacher.learn(reply, self.now);
                self.jobs.increments.extend(counted.map(|it| (it, (context.when, number))));
                if counted.is_some() {
                    self.queue.push(self.now + 1, Event::Jobs(Due::Told, self.round));
                }
            }
        }
        Ok(())
    }

    /// Whether the timeout of its blocking command has passed, and its port may know of an outage.
    fn is_overdue(&self, number: usize) -> bool {
        let client = &self.jobs.clients[number];
        let Role::Worker(worker) = &client.role else { return false };
        let until = worker.wait.and_then(|wait| wait.until);
        let port = client.node.and_then(|node| self.jobs.ports.get(&node));
        // Its node measures that time by a clock that may drift.
        let drift_ppm = if self.plan.faults.has(Fault::Drift) { self.drift_ppm() } else { 0 };
        let percent = (100 * 1_000_000 / (1_000_000 + drift_ppm)).min(90);
        let is_outage = self.now >= client.asked_at + micros(MAX_FAILOVER_TIME) * percent / 100
            || port.is_some_and(|port| port.has_met_outage);
        is_outage && until.is_some_and(|at| self.now >= at)
    }

    fn note_outage(&mut self, number: usize) {
        if self.is_overdue(number)
            && let Some(node) = self.jobs.clients[number].node
            && let Some(port) = self.jobs.ports.get_mut(&node)
        {
            port.has_met_outage = true;
        }
    }

    /// A blocking pop ends within an outage in which its timeout passes.
    fn check_lapse(&mut self, number: usize) {
        if self.leader().is_some() {
            self.jobs.led_at = self.now;
        }
        let client = &self.jobs.clients[number];
        if let Role::Worker(worker) = &client.role
            && let Some(until) = worker.wait.and_then(|wait| wait.until)
            && let Some(port) = client.node.and_then(|node| self.jobs.ports.get(&node))
            && worker.queues() != [Queue::Feed]
            && self.now
                > until.max(self.jobs.led_at).max(port.paused_at)
                    + micros(REQUEST_DEADLINE + MAX_FAILOVER_TIME)
        {
            self.fail(
                "an overdue pop does not outlast an outage",
                format!("j{number} still waits"),
            );
        }
    }

    /// Whether its node may close its connection for an outage. To a waiter or a subscriber, only
    /// the longest pause or the early end of a session is one, or the lapse of a pop that cannot be
    /// undone.
    pub(super) fn may_hear_of_outage(&self, number: usize) -> bool {
        let client = &self.jobs.clients[number];
        let listens = match &client.role {
            Role::Worker(worker) => {
                worker.wait.is_some_and(|it| !it.is_reliable || !self.is_overdue(number))
            }
            Role::Subscriber(_) => true,
            Role::Producer(_) | Role::Cacher(_) | Role::Swapper(_) | Role::Multiplexer(_) => false,
        };
        // Sessions end when the cluster's time jumps by more than their lifetime.
        let has_lost_session = self.plan.faults.has(Fault::WallJump)
            && matches!(client.node, Some(Node::Lb(lb))
                if self.steady.pauses.session_ended_at[lb] >= client.asked_at);
        !listens
            || has_lost_session
            || client.node.is_some_and(|node| self.has_lost_lone_server(node, client.asked_at))
            || self.plan.sessions.spare.is_some()
            || self.now >= client.asked_at + micros(MAX_PAUSE)
    }

    /// A failover is no reason for an error to a waiter or a subscriber.
    fn check_error(&self, number: usize, error: &[u8]) -> Result<(), Violation> {
        let client = &self.jobs.clients[number];
        let rule = match &client.role {
            Role::Worker(worker) if worker.wait.is_some() => "a waiter gets no error",
            Role::Subscriber(_) => "a subscriber gets no error",
            _ => return Ok(()),
        };
        let text = error.escape_ascii().to_string();
        let is_excused = if is_refusal(error, Refusal::OutcomeUnknown) {
            let sessions_end = self.plan.sessions.spare.is_some();
            sessions_end || client.node.is_some_and(|node| !self.takes_clients(node))
        } else {
            (text.starts_with("-LOADING") || text.starts_with("-MISCONF"))
                && self.is_overdue(number)
        };
        if is_excused { Ok(()) } else { Err(Violation::new(rule, format!("j{number}: {text}"))) }
    }
}
