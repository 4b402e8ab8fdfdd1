//! Simulates clients that read large values and pop large jobs while an operator changes the client
//! memory limits. Each client occasionally stops reading.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use frontend::connection::{Ending, Step, WriteProgress};
use frontend::handler::{Delivery, Handler};
use frontend::{Batch, ClientAddress, FinishedBatch, PortConfig};
use model::request::Request;
use model::settings::ClusterSettings;
use protocol::Protocol;

use super::Origin;
use crate::oracle::Violation;
use crate::rng::Rng;

const STREAM: u64 = 0x11_3175;

const TICK: Duration = Duration::from_millis(50);

/// The size of the largest reply, and the size of the limits.
const MAX_REPLY_BYTES: usize = 300_000;
const LIMIT_BYTES: usize = 200_000;

static ZEROS: [u8; MAX_REPLY_BYTES] = [0; MAX_REPLY_BYTES];

const CHANGES: [(&str, &str); 4] = [
    ("maxmemory-clients", "200000"),
    ("maxmemory-clients", "0"),
    ("client-output-buffer-limit", "normal 200000 50000 0"),
    ("client-output-buffer-limit", "normal 0 0 0"),
];

struct Client {
    handler: Handler,
    /// The batch that the service has.
    batch: Option<(Box<Batch>, Receiver<FinishedBatch>)>,
    /// The bytes of all replies so far, and the part of them that the socket has taken.
    replied_bytes: usize,
    written_bytes: usize,
    /// The value of `replied_bytes` after the last reply with a popped job.
    last_job_end: usize,
    reads: bool,
}

pub(super) fn play(seed: u64) -> Result<(), Violation> {
    let rng = &mut Rng::new(seed, STREAM);
    let config = PortConfig::default();
    let mut settings = ClusterSettings::default();
    let mut clients = Vec::new();
    for tick in 0..60 {
        let now = TICK * tick;
        if rng.chance(150) {
            let (name, value) = *rng.pick(&CHANGES);
            let name = format!("redis.{name}");
            settings.set_by_client(settings.version() + 1, name.as_bytes(), value.as_bytes());
            config.access.set_settings(&Arc::new(settings.clone()), true);
        }
        clients.resize_with(3, || Client::new(&config));
        clients.iter_mut().for_each(|client| client.act(now, rng));
        // A client that another one has chosen for eviction closes at its next poll.
        for _ in 0..2 {
            for mut client in std::mem::take(&mut clients) {
                if client.poll(now)? {
                    clients.push(client);
                }
            }
        }
        check_memory(&clients, &settings)?;
    }
    Ok(())
}

fn check_memory(clients: &[Client], settings: &ClusterSettings) -> Result<(), Violation> {
    let is_set = |(name, value): (&str, &str)| settings.parameter(name) == Some(value);
    let limited = clients.iter().filter(|it| it.batch.is_none() && !it.awaits_job());
    let unsent = Vec::from_iter(limited.map(|it| it.replied_bytes - it.written_bytes));
    if (is_set(CHANGES[0]) && unsent.iter().sum::<usize>() >= LIMIT_BYTES)
        || (is_set(CHANGES[2]) && unsent.iter().any(|bytes| *bytes >= LIMIT_BYTES))
    {
        let rule = "clients stay within the limits that the user has set";
        return Err(Violation::new(rule, format!("{unsent:?} bytes are unsent")));
    }
    Ok(())
}

impl Client {
    fn new(config: &PortConfig) -> Self {
        let address = ClientAddress::Unix { uid: None, pid: None };
        Client {
            handler: Handler::new(Protocol::Resp, address, config.clone()),
            batch: None,
            replied_bytes: 0,
            written_bytes: 0,
            last_job_end: 0,
            reads: true,
        }
    }

    fn awaits_job(&self) -> bool {
        self.written_bytes < self.last_job_end
    }

    /// Lets the client send and read, and lets the service answer.
    fn act(&mut self, now: Duration, rng: &mut Rng) {
        self.reads ^= rng.chance(200);
        if let Some(out) = self.handler.output() {
            let bytes = if self.reads { out.len().min(100_000) } else { 0 };
            out.advance(bytes);
            self.written_bytes += bytes;
            let how = if out.is_empty() { WriteProgress::All } else { WriteProgress::Blocked };
            self.handler.connection_mut().handle_written(now, how);
        }
        if let Some((mut batch, finished)) = self.batch.take_if(|_| rng.chance(500)) {
            for _ in 0..batch.requests.len() {
                let bytes = *rng.pick(&[30_000, 120_000, MAX_REPLY_BYTES]);
                batch.out.append(Bytes::from_static(&ZEROS[..bytes]));
                self.replied_bytes += bytes;
            }
            // Replies leave together, so a job is safe only once its whole batch is written.
            if batch.requests.iter().any(Request::is_write) {
                self.last_job_end = self.replied_bytes;
            }
            batch.finish();
            let finished = finished.recv().expect("the batch is back");
            self.handler.handle_finished(now, finished, Delivery::Pending);
        }
        if self.handler.wants_input() && rng.chance(300) {
            let line = *rng.pick(&["GET k\r\n", "GET k\r\n", "RPOP jobs\r\n"]);
            self.handler.connection_mut().input_buffer().put(line.as_bytes());
            self.handler.handle_input(now, line.len());
        }
    }

    /// Returns whether the connection stays open.
    fn poll(&mut self, now: Duration) -> Result<bool, Violation> {
        match self.handler.poll(now) {
            Step::Call(_) => {
                let (sender, finished) = channel();
                let batch = self.handler.take_batch(now, Arc::new(Origin(sender)));
                self.batch = Some((batch, finished));
                Ok(true)
            }
            Step::Close(ending) if self.awaits_job() => {
                let rule = "a limit for clients never loses a popped job";
                Err(Violation::new(rule, format!("{ending:?} at {now:?}")))
            }
            Step::Close(Ending::OverLimit(_)) if self.written_bytes < self.replied_bytes => {
                Ok(false)
            }
            Step::Close(ending) => {
                let rule = "a connection is closed only for a reason";
                Err(Violation::new(rule, format!("{ending:?} at {now:?}")))
            }
            _ => Ok(true),
        }
    }
}
