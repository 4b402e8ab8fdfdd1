//! Drives a load balancer's router over a single in-memory link to the leader.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster::forward::{ForwardFrame, decode_forward};
use frontend::Batch;
use lb::cluster::registry::LinkId;
use lb::config::Policy;
use lb::routing::{Job, Router, Routes, Wire, advance_jobs};
use replica::control::Input;
use transport::SendError;

use crate::cluster::Cluster;

const LINK: LinkId = LinkId(1);

/// A real link has a buffer with room, too.
const FRAME_BYTES: usize = 4096;

struct Link(Sender<Bytes>);

impl Wire for Link {
    fn send(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), SendError> {
        let mut frame = BytesMut::with_capacity(FRAME_BYTES);
        encode(&mut frame);
        self.0.send(frame.freeze()).map_err(|_| SendError::Closed)
    }
}

pub(crate) struct Balancer {
    router: Router<Link>,
    to_leader: Receiver<Bytes>,
}

impl Balancer {
    pub(crate) fn new(now: Duration) -> Self {
        let (sender, to_leader) = channel();
        let mut router = Router::new(Policy::Leader, 7);
        router.handle_link_opened(LINK, Link(sender));
        router.handle_routes(now, Routes::to_leader(LINK));
        Balancer { router, to_leader }
    }

    pub(crate) fn call(&mut self, now: Duration, batch: Box<Batch>) {
        let deadline = now + batch.time_left();
        self.proceed(now, Some(Job::new(batch, deadline)));
    }

    /// Carries its frames to the cluster, lets that run, and takes the answers.
    pub(crate) fn run(&mut self, cluster: &mut Cluster) {
        for frame in self.to_leader.try_iter() {
            cluster.tell_leader(Input::Routed { link: LINK.0, frame });
        }
        cluster.run();
        for frame in cluster.to_lb.try_iter() {
            let Ok(ForwardFrame::Reply { number, reply }) = decode_forward(&frame) else {
                unreachable!("only replies are sent");
            };
            self.router.handle_reply(cluster.now(), LINK, number, reply);
            let answered = self.router.poll_answered();
            self.proceed(cluster.now(), answered);
        }
    }

    fn proceed(&mut self, now: Duration, next: Option<Job>) {
        let exchange = |job: Option<Job>| {
            job.into_iter().for_each(|job| self.router.handle_job(now, job));
            self.router.poll_answered()
        };
        advance_jobs(next, |_| unreachable!("all requests are for data"), exchange);
    }
}
