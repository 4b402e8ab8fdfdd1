//! Runs a load balancer's production forwarder, its tasks, and its routers for the other shards.
//!
//! This module takes the place of the tokio tasks in `lb/src/runtime/client_port.rs`, and of the
//! sending half of `lb/src/runtime/shard_links/forwarded.rs`.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::os::sync::locked;
use bytes::Bytes;
use cluster::forward::{ForwardFrame, decode_forward};
use frontend::Batch;
use lb::cluster::registry::LinkId;
use lb::config::Policy;
use lb::forwarding::{Directory, Forwarded, Forwarder, Shards};
use lb::routing::{Job, Router, Routes};
use model::shards::ShardId;

use crate::client_port::{ClientPort, LbEnd};
use crate::rng::Rng;

pub(super) struct Forwarding {
    forwarder: Arc<Forwarder>,
    /// The running tasks. Each is polled in every step, so they need no wakers.
    tasks: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    outbox: Arc<Outbox>,
    /// The router for each other shard, from the first batch for that shard on.
    routers: BTreeMap<ShardId, ClientPort>,
    /// The current link to each other shard.
    links: BTreeMap<ShardId, LinkId>,
    last_link: u64,
    /// The frames that the routers have sent, and that their links have not taken yet.
    frames: Vec<(LinkId, Bytes)>,
    /// The source of the routers' session seeds.
    rng: Rng,
}

/// What the tasks see of their load balancer.
#[derive(Default)]
struct Outbox {
    now: Mutex<Duration>,
    parts: Mutex<Vec<(ShardId, Box<Batch>)>>,
}

impl Shards for Outbox {
    fn send(&self, shard: ShardId, batch: Box<Batch>) {
        locked(&self.parts).push((shard, batch));
    }

    fn now(&self) -> Duration {
        *locked(&self.now)
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send {
        let end = self.now() + time;
        poll_fn(move |_| if self.now() >= end { Poll::Ready(()) } else { Poll::Pending })
    }
}

impl Forwarding {
    pub(super) fn new(seed: u64) -> Forwarding {
        let mut rng = Rng::new(seed, 0);
        Forwarding {
            forwarder: Arc::new(Forwarder::new(rng.next().into())),
            tasks: Vec::new(),
            outbox: Arc::default(),
            routers: BTreeMap::new(),
            links: BTreeMap::new(),
            last_link: 0,
            frames: Vec::new(),
            rng,
        }
    }

    pub(super) fn set_directory(&self, now: Duration, directory: Option<Arc<Directory>>) {
        self.forwarder.set_directory(now, directory);
    }

    /// Takes a batch that has arrived at the client port. Returns the batch if it is for the load
    /// balancer's own cluster.
    pub(super) fn route(&mut self, now: Duration, batch: Box<Batch>) -> Option<Box<Batch>> {
        match self.forwarder.route(|| now, batch) {
            Forwarded::Own(batch) => return Some(batch),
            Forwarded::Other(shard, batch) => self.send(now, shard, batch),
            Forwarded::Task(task) => {
                let outbox = Arc::clone(&self.outbox);
                self.tasks.push(Box::pin(async move { task.run(&*outbox).await }));
            }
            Forwarded::Returned => {}
        }
        None
    }

    /// Advances the tasks, and passes each of their parts for the own cluster to `call_own`.
    pub(super) fn run_tasks(&mut self, now: Duration, mut call_own: impl FnMut(Box<Batch>)) {
        if self.tasks.is_empty() {
            return;
        }
        *locked(&self.outbox.now) = now;
        let mut context = Context::from_waker(Waker::noop());
        self.tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
        let parts = std::mem::take(&mut *locked(&self.outbox.parts));
        for (shard, part) in parts {
            match self.forwarder.directory().is_some_and(|directory| directory.own() != shard) {
                true => self.send(now, shard, part),
                false => call_own(part),
            }
        }
    }

    /// See [`Router::handle_tick`].
    pub(super) fn tick(&mut self, now: Duration) {
        for port in self.routers.values_mut() {
            port.router.handle_tick(now);
            advance(port, now, &mut self.frames);
        }
    }

    /// Opens a link to `shard`, and returns its id.
    pub(super) fn open_link(&mut self, now: Duration, shard: ShardId) -> LinkId {
        self.last_link += 1;
        let link = LinkId(self.last_link);
        self.links.insert(shard, link);
        if let Some(port) = self.routers.get_mut(&shard) {
            open(port, now, link);
            advance(port, now, &mut self.frames);
        }
        link
    }

    /// Closes the links for which `is_open` is false.
    pub(super) fn retain_links(&mut self, now: Duration, is_open: impl Fn(LinkId) -> bool) {
        for (shard, link) in Vec::from_iter(self.links.extract_if(.., |_, link| !is_open(*link))) {
            self.frames.retain(|(other, _)| *other != link);
            self.with_router(now, shard, |router| router.handle_link_closed(now, link));
        }
    }

    /// Takes the frames that were sent on `link`.
    pub(super) fn take_frames(&mut self, link: LinkId) -> impl Iterator<Item = Bytes> {
        self.frames.extract_if(.., move |(other, _)| *other == link).map(|(_, frame)| frame)
    }

    /// Handles a frame that `shard` has sent on the current link.
    pub(super) fn handle_frame(&mut self, now: Duration, shard: ShardId, frame: &Bytes) {
        let link = self.links[&shard];
        self.with_router(now, shard, |router| match decode_forward(frame) {
            Ok(ForwardFrame::Reply { number, reply }) => {
                router.handle_reply(now, link, number, reply);
            }
            other => panic!("shard {shard} replies with {other:?}"),
        });
    }

    fn send(&mut self, now: Duration, shard: ShardId, batch: Box<Batch>) {
        let port = self.routers.entry(shard).or_insert_with(|| {
            let mut port = ClientPort::with_router(Router::new(Policy::Leader, self.rng.next()));
            self.links.get(&shard).into_iter().for_each(|link| open(&mut port, now, *link));
            port
        });
        let deadline = now + batch.time_left();
        self.frames.extend(port.proceed(now, Some(Job::new(batch, deadline))).0);
    }

    fn with_router(&mut self, now: Duration, shard: ShardId, act: impl FnOnce(&mut Router<LbEnd>)) {
        if let Some(port) = self.routers.get_mut(&shard) {
            act(&mut port.router);
            advance(port, now, &mut self.frames);
        }
    }
}

fn open(port: &mut ClientPort, now: Duration, link: LinkId) {
    let end = port.end_of(link, Rc::default(), usize::MAX, false);
    port.router.handle_link_opened(link, end);
    port.router.handle_routes(now, Routes::to_leader(link));
}

/// Finishes the jobs that have been answered, and collects the frames that the router has sent.
fn advance(port: &mut ClientPort, now: Duration, frames: &mut Vec<(LinkId, Bytes)>) {
    let answered = port.router.poll_answered();
    frames.extend(port.proceed(now, answered).0);
}
