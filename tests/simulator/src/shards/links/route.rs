//! Keeps a load balancer linked to one load balancer of another shard. The *dialer* opens the link,
//! and the *listener* accepts it.
//!
//! A link delivers its frames in order. While its path is cut, the frames wait, until the dialer
//! misses the replies to its greetings and tries the next host.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::Bytes;
use cluster::shards::Greeting;
use lb::balancer::{GREETING_INTERVAL, GREETING_TIMEOUT};
use lb::cluster::registry::LinkId;
use model::request::Request;
use model::shards::ShardId;
use model::transaction::{Reply, Transaction};
use protocol::resp::Shard;
use raft::Time;

use super::relay::Relay;
use super::{Context, End};
use crate::control::micros;
use crate::shards::request::Pending;
use crate::shards::site::Site;

/// How long a dialer waits for a host that does not reply.
const DIAL_TIMEOUT_US: Time = 500_000;

/// The delay before the next dial after a link has closed.
const REDIAL_DELAY_US: Time = 100_000;

/// The number of earlier requests that can arrive again.
const MAX_STRAYS: usize = 16;

#[derive(Default)]
pub(super) struct Route {
    link: Option<Link>,
    /// The addresses that have not been tried in this round.
    untried: VecDeque<SocketAddr>,
    dials_at: Time,
}

struct Link {
    listener: End,
    /// Whether the listener has identified itself as the expected shard, and so gets requests.
    is_active: bool,
    /// The link's id at the dialer's router, once the listener can take forwarded batches.
    id: Option<LinkId>,
    relay: Relay,
    heard_at: Time,
    greets_at: Time,
    to_listener: VecDeque<ToListener>,
    to_dialer: VecDeque<ToDialer>,
    /// The dialer's shard, once it has greeted the listener.
    greeter: Option<ShardId>,
    /// The number of the listener's inputs when `announced` was last compared.
    seen_inputs: u64,
    /// The listener's hosts, the revision of its layout and whether it had a leader, when it last
    /// announced them.
    announced: Option<(Shard, u64, bool)>,
    /// The request that the listener is serving.
    serving: Option<Pending>,
    /// Whether the dialer has sent a request and not taken its `outcome` yet.
    is_awaiting: bool,
    outcome: Option<Option<Reply>>,
}

enum ToListener {
    Greeting(Box<Greeting>),
    Request(Transaction),
    Forwarded(Bytes),
}

enum ToDialer {
    Greeting(Box<Greeting>),
    /// The reply to the request, or `None` if it has failed.
    Reply(Option<Reply>),
    Forwarded(Bytes),
}

impl Route {
    /// Returns the id of the link that carries forwarded batches, if there is one.
    pub(super) fn link_id(&self) -> Option<LinkId> {
        self.link.as_ref()?.id
    }

    /// Sends a request. Without an active link, the request fails.
    pub(super) fn send(&mut self, transaction: Transaction) {
        if let Some(link) = self.link.as_mut().filter(|link| link.is_active) {
            link.to_listener.push_back(ToListener::Request(transaction));
            link.is_awaiting = true;
        }
    }

    /// Returns the outcome of the last request once it is known, which is `None` for a failure.
    pub(super) fn poll(&mut self) -> Option<Option<Reply>> {
        let Some(link) = self.link.as_mut().filter(|link| link.is_awaiting) else {
            return Some(None);
        };
        link.is_awaiting = link.outcome.is_none();
        link.outcome.take()
    }

    pub(super) fn step(&mut self, shard: ShardId, context: &mut Context<'_>) {
        if self.link.is_none() && context.now_us >= self.dials_at {
            self.dial(shard, context);
        }
        if self.link.take_if(|link| link.step(shard, context).is_none()).is_some() {
            self.dials_at = context.now_us + REDIAL_DELAY_US;
        }
    }

    fn dial(&mut self, shard: ShardId, context: &mut Context<'_>) {
        if self.untried.is_empty() {
            self.untried = context.own().balancer().shard_addresses(shard).0.into();
        }
        let address = self.untried.pop_front().map(Site::locate);
        self.dials_at = context.now_us + DIAL_TIMEOUT_US;
        self.link =
            address.and_then(|(site, host)| context.reach(site, host)).map(|listener| Link {
                listener,
                is_active: false,
                id: None,
                relay: Relay::default(),
                heard_at: context.now_us,
                greets_at: context.now_us,
                to_listener: VecDeque::new(),
                to_dialer: VecDeque::new(),
                greeter: None,
                seen_inputs: 0,
                announced: None,
                serving: None,
                is_awaiting: false,
                outcome: None,
            });
    }
}

impl Link {
    /// Delivers the frames of the previous step, and runs both ends. Returns `None` if the link
    /// closes.
    fn step(&mut self, shard: ShardId, context: &mut Context<'_>) -> Option<()> {
        let site = context.clusters[self.listener.cluster].site.number;
        match context.reach(site, self.listener.host) {
            // A new process at the listener's address resets the connection.
            Some(end) if end != self.listener => return None,
            Some(_) => {
                self.run_dialer(shard, context)?;
                self.run_listener(context)?;
            }
            None => {}
        }
        if context.now_us >= self.greets_at {
            if context.now_us >= self.heard_at + micros(GREETING_TIMEOUT) {
                return None;
            }
            self.greets_at = context.now_us + micros(GREETING_INTERVAL);
            let greeting = context.own().balancer().greeting(shard);
            self.to_listener.extend(greeting.map(|it| ToListener::Greeting(it.into())));
        }
        Some(())
    }

    fn run_dialer(&mut self, shard: ShardId, context: &mut Context<'_>) -> Option<()> {
        while let Some(frame) = self.to_dialer.pop_front() {
            match frame {
                ToDialer::Reply(reply) => self.outcome = Some(reply),
                ToDialer::Greeting(greeting) if greeting.report.member.id != shard => return None,
                ToDialer::Greeting(mut greeting) => {
                    greeting.report.is_upgraded &= context.now_us >= context.upgraded_at;
                    let (forwards, own) = (greeting.report.layout_version != 0, context.own());
                    own.handle_greeting(*greeting).ok()?;
                    if forwards && self.id.is_none() {
                        self.id = Some(own.forwarding.open_link(own.now, shard));
                    }
                    (self.is_active, self.heard_at) = (true, context.now_us);
                }
                ToDialer::Forwarded(frame) => {
                    let own = context.own();
                    own.forwarding.handle_frame(own.now, shard, &frame);
                }
            }
        }
        if let Some(id) = self.id {
            self.to_listener
                .extend(context.own().forwarding.take_frames(id).map(ToListener::Forwarded));
        }
        Some(())
    }

    fn run_listener(&mut self, context: &mut Context<'_>) -> Option<()> {
        if let Some(reply) = self.serving.as_ref().and_then(Pending::poll_packed) {
            let is_lost = context.are_lossy && context.rng.chance(30);
            self.to_dialer.push_back(ToDialer::Reply(reply.filter(|_| !is_lost)));
            self.serving = None;
        }
        let replies = self.relay.take_replies();
        if !replies.is_empty() && context.rng.chance(context.break_permille) {
            return None;
        }
        self.to_dialer.extend(replies.into_iter().map(ToDialer::Forwarded));

        let is_upgraded = context.now_us >= context.upgraded_at;
        while let Some(frame) = self.to_listener.pop_front() {
            let listener = context.at(self.listener)?;
            match frame {
                ToListener::Forwarded(frame) => {
                    self.relay.handle_frame(listener, &frame);
                    context.clusters[self.listener.cluster].census.counts.forwarded += 1;
                }
                ToListener::Greeting(mut greeting) => {
                    greeting.report.is_upgraded &= is_upgraded;
                    self.greeter.get_or_insert(greeting.report.member.id);
                    let reply = listener.reply_to_greeting(*greeting)?;
                    self.to_dialer.push_back(ToDialer::Greeting(reply.into()));
                }
                ToListener::Request(transaction) => {
                    self.serving = Some(listener.submit(Request::Transaction(transaction.clone())));
                    let at = context.rng.below(context.strays.len() as u64 + 1) as usize;
                    context.strays.insert(at, (self.listener.cluster, transaction));
                    context.strays.truncate(MAX_STRAYS);
                }
            }
        }

        // The listener also greets whenever its hosts, its layout or the presence of a leader change.
        let listener = context.at(self.listener)?;
        let balancer = listener.balancer();
        if std::mem::replace(&mut self.seen_inputs, listener.inputs) != listener.inputs {
            let state = balancer
                .established_layout()
                .map(|it| (balancer.shard(), it.revision, listener.has_route()));
            if std::mem::replace(&mut self.announced, state) != self.announced {
                let greeting = self.greeter.and_then(|id| balancer.greeting(id));
                self.to_dialer.extend(greeting.map(|it| ToDialer::Greeting(it.into())));
            }
        }
        Some(())
    }
}
