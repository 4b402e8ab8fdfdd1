//! Simulates clients of job queues, channels and client-side caches. They speak RESP to the
//! production connection code at servers and load balancers. `oracle/jobs` compares their replies
//! with the log.
//!
//! | file | contents |
//! | --- | --- |
//! | `producer`, `worker`, `subscriber`, `cacher`, `swapper`, `multiplexer` | the requests and reply handling of each kind of client |
//! | `client` | shared behavior: connecting, pausing and disconnecting |
//! | `port` | the connections and the channel hub of one node |
//! | `nodes` | where the ports run and when they stop |
//! | `late_pops` | pops that arrive after their port has abandoned them |
//! | `finish` | the progress required after the last fault |
//! | `record` | the observations passed to the oracle |
//!
//! Every queue element and every message has a unique number.
//!
//! These runs use all kinds of faults, but have no other transactions and no watchers. They check
//! that:
//!
//! - A connection closes only because of its client, the exit of its node or an outage.
//! - A blocked client keeps its ticket and receives no nil before its timeout.
//! - No irreversible pop starts after its connection has closed.
//! - At the end, `PUBLISH` counts exactly the connected subscribers.
//!
//! A blocked client may receive an unknown outcome if its node stops or sessions end early. Its
//! connection may also close in those cases, or when the maximum pause has elapsed. Once its
//! timeout and the duration of a failover have passed, it may also receive `LOADING` or `MISCONF`.

mod cacher;
mod client;
mod finish;
mod late_pops;
mod multiplexer;
mod nodes;
mod port;
mod producer;
mod record;
mod subscriber;
mod swapper;
mod worker;

use std::collections::BTreeMap;

use model::item::Db;
use model::request::settlements::Settlements;
use model::transaction::Transaction;

use crate::clients::When;
use crate::faults::Fault;
use crate::history::{Key, key_in};
use crate::plan::Plan;
use crate::queue::Micros;
use crate::rng::Rng;
use cacher::{Cacher, Increments};
use client::{Client, Role};
use finish::{Finish, Phase};
use multiplexer::{Multiplexer, MutedLeader};
use producer::Producer;
use subscriber::Subscriber;
use swapper::Swapper;
use worker::Worker;

pub(crate) use client::Sending;
pub(crate) use nodes::{Due, Node};
pub(crate) use port::{Output, Port};
pub use record::JobCounts;
pub(crate) use record::{Broken, Fate, Number, Record, Subscription, Target, numbers_in};
pub(crate) use swapper::{COUNTER, SWAPPED};

const MS: Micros = 1_000;

/// No other client of these runs uses this database.
const DB: Db = 9;

const CHANNELS: [&str; 3] = ["news.a", "news.b", "other"];

/// A key that workers wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Queue {
    List,
    OtherList,
    SortedSet,
    /// A stream with a consumer group.
    Group,
    /// A short stream that is only read.
    Feed,
}

impl Queue {
    pub(crate) const ALL: [Queue; 5] =
        [Queue::List, Queue::OtherList, Queue::SortedSet, Queue::Group, Queue::Feed];

    pub(crate) fn key(self) -> Key {
        key_in(DB, 1 + 2 * self as Key)
    }

    /// Whether an element stays in it when a worker gets that.
    pub(crate) fn is_stream(self) -> bool {
        matches!(self, Queue::Group | Queue::Feed)
    }
}

impl Plan {
    /// Whether this run has queues and channels. Then they send the only transactions.
    pub(crate) fn has_jobs(&self) -> bool {
        self.slow.is_none()
            && self.work.clients > 0
            && self.work.memory_bytes.is_none()
            && !self.has_transactions()
            && !self.has_watchers()
    }

    /// The end of a session excuses a lost reply, so most of these runs have room for all sessions.
    pub(crate) fn with_jobs(mut self) -> Self {
        if self.has_jobs() && Rng::new(self.seed, 91).chance(750) {
            self.sessions.spare = None;
        }
        self
    }
}

/// What a client knows and notes when it acts.
struct Context<'a> {
    when: When,
    phase: Phase,
    record: &'a mut Record,
}

/// All of these clients, and the ports that they have used.
#[derive(Default)]
pub(crate) struct Jobs {
    clients: Vec<Client>,
    ports: BTreeMap<Node, Port>,
    /// What the last port of each node has left in its folder.
    unsent: BTreeMap<Node, Settlements>,
    /// The number of ports so far.
    opened: u64,
    /// Those that have a worker.
    queues: Vec<Queue>,
    increments: Increments,
    /// When a client last found that a server leads.
    led_at: Micros,
    muted: Option<MutedLeader>,
    late_pop: Option<Transaction>,
    finish: Finish,
}

impl Jobs {
    pub(crate) fn new(plan: &Plan) -> Self {
        if !plan.has_jobs() {
            return Jobs::default();
        }
        let rng = &mut Rng::new(plan.seed, 92);
        let kinds = [*rng.pick(&[Queue::List, Queue::SortedSet]), *rng.pick(&Queue::ALL)];
        let workers =
            Vec::from_iter((0..rng.between(2, 5)).map(|_| Worker::new(*rng.pick(&kinds))));
        let is_awaited = |queue: &Queue| workers.iter().any(|it| it.queues().contains(queue));
        let queues = Vec::from_iter(Queue::ALL.into_iter().filter(is_awaited));
        let value_bytes = *rng.pick(&[0, 0, 400]);
        let producer = |_| Role::Producer(Producer::new(queues.clone(), value_bytes));
        let mut roles = Vec::from_iter((0..rng.between(1, 2)).map(producer));
        roles.extend(workers.into_iter().map(Role::Worker));
        roles.extend((0..rng.between(1, 3)).map(|_| Role::Subscriber(Subscriber::default())));
        roles.extend((0..2).map(|_| Role::Cacher(Cacher::default())));
        // Each swap empties the caches, so most runs have none.
        if Rng::new(plan.seed, 193).chance(250) {
            roles.push(Role::Swapper(Swapper::default()));
        }
        if Rng::new(plan.seed, 194).chance(600) {
            roles.push(Role::Multiplexer(Multiplexer::default()));
        }
        let think = match plan.faults.has(Fault::LongAbsence) || plan.churn_until > 0 {
            true => 10 * plan.work.think,
            false => *rng.pick(&[40 * MS, 100 * MS, 300 * MS]),
        };
        let client = |(stream, role)| Client::new(Rng::new(plan.seed, stream), role, think);
        Jobs { clients: (450..).zip(roles).map(client).collect(), queues, ..Jobs::default() }
    }
}
