//! Tests the production client connection between a simulated socket and an unreliable service.
//!
//! Each seed simulates one connection before it simulates its cluster. The socket has small buffers
//! and splits writes into packets. The client pipelines its requests and sometimes stops reading.
//! Meanwhile, an operator adds other users and either makes the client's user read-only or removes
//! it. If the port holds requests during an outage, the client may give up waiting.

mod client;
mod limits;
mod rights;
mod service;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use frontend::connection::{Ending, Step, WriteProgress};
use frontend::handler::{Delivery, Handler};
use frontend::{BatchOrigin, ClientAddress, FinishedBatch, MAX_PAUSE, PortConfig};
use model::limits::MAX_BATCH_REQUESTS;
use model::settings::{Change, ClusterSettings, PasswordHash, Source, StoredUser};
use protocol::Protocol;

use crate::oracle::Violation;
use crate::rng::Rng;
use client::Client;
use service::Service;

/// The stream of the seed's random numbers.
const STREAM: u64 = 0xc0_44ec;

const TICK: Duration = Duration::from_millis(10);
const PACKET_BYTES: usize = 600;

/// A connection hangs if no byte and no batch has moved for this long.
const HANGS_AFTER: Duration = Duration::from_secs(20);

/// A client may give up after this time without a reply.
const GIVES_UP_AFTER: Duration = Duration::from_secs(1);

/// Plays the connection of a seed. Returns how it has ended, if that was before its client was
/// done.
///
/// # Errors
/// The first rule that was broken.
pub fn play(seed: u64) -> Result<Option<Ending>, Violation> {
    rights::play(seed)?;
    limits::play(seed)?;
    let mut rng = Rng::new(seed, STREAM);
    match rng.chance(700) {
        true => Scene::new(Protocol::Resp, rng).play(),
        false => Scene::new(Protocol::Memcached, rng).play(),
    }
}

struct Origin(Sender<FinishedBatch>);

impl BatchOrigin for Origin {
    fn finish(&self, finished: FinishedBatch) {
        // The scene may have ended.
        let _ = self.0.send(finished);
    }
}

struct Scene {
    rng: Rng,
    now: Duration,
    moved_at: Duration,
    config: PortConfig,
    settings: ClusterSettings,
    protocol: Protocol,
    handler: Handler,
    client: Client,
    reads_from: Duration,
    has_left: bool,
    service: Service,
    origin: Arc<Origin>,
    finished: Receiver<FinishedBatch>,
    /// The socket's buffers, and the size of each.
    requests: BytesMut,
    replies: BytesMut,
    socket_bytes: usize,
}

impl Scene {
    fn new(protocol: Protocol, mut rng: Rng) -> Self {
        let max_pipeline_bytes = *rng.pick(&[4_000, 1 << 20, 1 << 20]);
        let max_pause = *rng.pick(&[None, None, Some(GIVES_UP_AFTER), Some(MAX_PAUSE)]);
        let max_pause = max_pause.filter(|_| protocol == Protocol::Resp);
        let config = PortConfig { max_pipeline_bytes, max_pause, ..PortConfig::default() };
        let mut settings = ClusterSettings::default();
        set_user(&config, &mut settings, "app", Some(true));
        let address = ClientAddress::Unix { uid: None, pid: None };
        let (sender, finished) = channel();
        Scene {
            now: Duration::ZERO,
            moved_at: Duration::ZERO,
            protocol,
            handler: Handler::new(protocol, address, config.clone()),
            config,
            settings,
            client: Client::new(protocol, rng.between(2, 8)),
            reads_from: Duration::ZERO,
            has_left: false,
            service: Service::new(&mut rng),
            origin: Arc::new(Origin(sender)),
            finished,
            requests: BytesMut::new(),
            replies: BytesMut::new(),
            socket_bytes: PACKET_BYTES * *rng.pick(&[1, 3, 20]),
            rng,
        }
    }

    fn play(mut self) -> Result<Option<Ending>, Violation> {
        while !self.client.is_done() {
            self.now += TICK;
            self.run_client()?;
            self.service.answer(self.now, &mut self.rng)?;
            if let Ok(finished) = self.finished.try_recv() {
                self.take_back(finished);
            }
            self.run_operator();
            // As in the product, only an event or its own timeout wakes the connection.
            let is_due = self.handler.connection().timeout().is_some_and(|at| self.now >= at);
            if (is_due || self.moved_at == self.now)
                && let Some(ending) = self.run_connection()?
            {
                return self.judge(ending);
            }
            if self.now > self.moved_at + HANGS_AFTER {
                let detail = format!("its client has {} bytes to write", self.client.unsent.len());
                return Err(Violation::new("a connection never hangs", detail));
            }
        }
        Ok(None)
    }

    fn run_client(&mut self) -> Result<(), Violation> {
        if self.has_left {
            return Ok(());
        }
        if self.may_give_up() && self.rng.chance(3) {
            self.has_left = true;
            self.moved_at = self.now;
            return Ok(());
        }
        let room = (self.socket_bytes - self.requests.len()) / PACKET_BYTES;
        let packets = room.min(*self.rng.pick(&[1, 20]));
        let bytes = self.client.unsent.len().min(packets * PACKET_BYTES);
        if bytes > 0 {
            self.requests.put(self.client.unsent.split_to(bytes));
            self.moved_at = self.now;
        }
        if self.client.unsent.is_empty() && self.now >= self.reads_from && !self.replies.is_empty()
        {
            self.client.receive(&self.replies.split(), &self.service, &mut self.rng)?;
            self.moved_at = self.now;
            if self.rng.chance(20) {
                self.reads_from = self.now + Duration::from_millis(self.rng.below(3000));
            }
        }
        Ok(())
    }

    /// Whether the client has long waited for its batch, and nothing is in the way of its close.
    fn may_give_up(&self) -> bool {
        self.config.max_pause.is_some()
            && self.service.delay(self.now) > Some(GIVES_UP_AFTER)
            && self.now > self.moved_at + GIVES_UP_AFTER
            && self.client.unsent.is_empty()
            && self.requests.is_empty()
            && self.handler.connection().held_bytes() == 0
    }

    fn run_operator(&mut self) {
        if self.moved_at != self.now || !self.service.may_read || !self.rng.chance(20) {
            return;
        }
        let changes = [("other", Some(true)), ("other", None), ("app", Some(false)), ("app", None)];
        let (name, writes) =
            *self.rng.pick(&changes[..if self.client.has_logged_in() { 4 } else { 2 }]);
        set_user(&self.config, &mut self.settings, name, writes);
        if name == "app" {
            self.service.may_read = writes.is_some();
            self.service.may_write = false;
        }
    }

    /// Does what the reply side of a socket does with a finished batch.
    fn take_back(&mut self, mut finished: FinishedBatch) {
        let fits = finished.out.len() + self.replies.len() <= self.socket_bytes;
        let delivery = if self.protocol.count_refusals(&finished.out) > 0 {
            Delivery::HasRefusals
        } else if fits && self.handler.may_write_directly() {
            self.replies.put(&mut finished.out);
            Delivery::Written
        } else {
            Delivery::Pending
        };
        if !self.requests.is_empty() {
            self.handler.connection_mut().handle_readable();
        }
        self.handler.handle_finished(self.now, finished, delivery);
        self.moved_at = self.now;
    }

    fn run_connection(&mut self) -> Result<Option<Ending>, Violation> {
        loop {
            if self.handler.is_batch_in_flight() && (self.has_left || !self.requests.is_empty()) {
                self.handler.connection_mut().handle_readable();
            }
            match poll_checked(&mut self.handler, self.now)? {
                Step::Close(ending) => return Ok(Some(ending)),
                Step::Call(_) if self.has_left => {
                    let rule = "no request is sent for a client that has given up";
                    return Err(Violation::new(rule, format!("at {:?}", self.now)));
                }
                Step::Call(_) => {
                    let batch = self.handler.take_batch(self.now, self.origin.clone());
                    self.service.call(self.now, batch, &mut self.rng)?;
                }
                Step::Hash => drop(self.handler.password_check().map(|check| check.run())),
                Step::Decode => self.handler.decode(),
                Step::Watch | Step::Ask => unreachable!("this client never waits"),
                Step::Wait if self.write() || self.read() => {}
                Step::Wait => return Ok(None),
            }
            let held = self.handler.connection().held_bytes();
            let batch_bytes = MAX_BATCH_REQUESTS * (self.service.value_bytes + 64);
            if held > 2 * (self.config.max_pipeline_bytes + self.socket_bytes + batch_bytes) {
                return Err(Violation::new(
                    "a connection's memory is bounded",
                    format!("{held} bytes"),
                ));
            }
        }
    }

    fn write(&mut self) -> bool {
        if self.has_left {
            self.replies.clear();
        }
        let room = self.socket_bytes - self.replies.len();
        let is_writable = room > 0 || !self.handler.connection().is_blocked();
        let Some(out) = self.handler.output().filter(|_| is_writable) else { return false };
        self.replies.put(Buf::take(&mut *out, room));
        let how = if out.is_empty() { WriteProgress::All } else { WriteProgress::Blocked };
        self.handler.connection_mut().handle_written(self.now, how);
        true
    }

    fn read(&mut self) -> bool {
        let bytes = self.requests.len();
        let reads = (bytes > 0 || self.has_left) && self.handler.wants_input();
        if reads {
            self.handler.connection_mut().input_buffer().put(self.requests.split());
            self.handler.handle_input(self.now, bytes);
        }
        reads
    }

    fn judge(&self, ending: Ending) -> Result<Option<Ending>, Violation> {
        let is_right = match ending {
            Ending::Orderly | Ending::Lingering if self.has_left => true,
            Ending::Lingering => self.config.max_pause.is_some() && self.service.has_refused,
            Ending::Revoked => !self.service.may_read,
            // A refusal is up to four times as long as its request.
            Ending::OverItsBound => {
                4 * self.client.pipeline_bytes() > self.config.max_pipeline_bytes
            }
            Ending::Orderly
            | Ending::OverPortsBound
            | Ending::OverLimit(_)
            | Ending::Dismissed(_) => false,
        };
        let rule = "a connection is closed only for a reason";
        if is_right { Ok(Some(ending)) } else { Err(Violation::new(rule, format!("{ending:?}"))) }
    }
}

/// Sets a user who `writes` or not, with a new salt. `None` removes the user.
fn set_user(config: &PortConfig, settings: &mut ClusterSettings, name: &str, writes: Option<bool>) {
    let index = settings.version() + 1;
    let password = PasswordHash::with_iterations(b"secret", &index.to_le_bytes(), NonZeroU32::MIN);
    let user =
        writes.map(|writes| StoredUser { name: name.into(), prefix: Vec::new(), writes, password });
    let value = user.map_or_default(|user| user.to_string());
    settings.apply(index, Change::of(Source::Options, &format!("user.{name}"), Some(value)));
    config.access.set_settings(&Arc::new(settings.clone()), true);
}

/// Polls a handler, and checks that the poll was unnecessary if the handler called itself quiet. A
/// real connection skips such polls.
pub(crate) fn poll_checked(handler: &mut Handler, now: Duration) -> Result<Step, Violation> {
    let was_quiet = handler.is_quiet();
    let step = handler.poll(now);
    let timeout = handler.connection().timeout();
    if was_quiet && (step != Step::Wait || timeout.is_some() || handler.output().is_some()) {
        let details = format!("{step:?} at {now:?}, with the timeout {timeout:?}");
        return Err(Violation::new("a quiet connection needs no poll", details));
    }
    Ok(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The suite `long` plays enough seeds to reach every ending.
    #[test]
    fn connections_keep_their_invariants() {
        for seed in 0..50 {
            assert_eq!(play(seed).err(), None, "seed {seed}");
        }
    }
}
