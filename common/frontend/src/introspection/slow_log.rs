//! Logs slow requests, with a breakdown of where they waited.
//!
//! ```text
//! INFO slow request command="set" bytes=1024 requests=1 client=10.0.0.7:51234 took_ms=214
//!      disk_ms=3 majority_ms=211 trace=9f3c00000000a1b20000000000000011
//! ```
//!
//! A line has the field `key` only with `hide-user-data-from-log no`. Spans are built from these
//! lines, so the same applies to traces.
//!
//! A fast request costs one comparison. When many requests are slow, only the first few in each
//! second are logged, and the next line reports how many were omitted.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base::os::sync::locked;
use model::operation::{Description, packed_keys};
use model::request::Request;

use crate::access::ClientAddress;
use crate::batch::WaitTimes;

/// The maximum number of lines logged per second.
const MAX_LINES_PER_SECOND: u32 = 10;

/// The length in bytes to which logged keys are truncated.
const MAX_LOGGED_KEY_BYTES: usize = 64;

/// The sender of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sender {
    /// A directly connected client.
    Client(ClientAddress),
    /// The load balancer or server that forwarded the batch.
    Node(SocketAddr),
}

/// Logs slow requests.
#[derive(Debug, Default)]
pub struct SlowLog {
    /// The threshold for slow requests in nanoseconds, or 0 if logging is disabled.
    threshold_ns: AtomicU64,
    logs_keys: AtomicBool,
    lines: Mutex<RateLimiter>,
}

/// The rate limiter for the current one-second window.
#[derive(Debug, Default)]
struct RateLimiter {
    began: Option<Instant>,
    written: u32,
    left_out: u64,
}

impl RateLimiter {
    /// If a line may be logged at `now`, returns how many lines were omitted before it.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let is_over = |began| now.saturating_duration_since(began) >= Duration::from_secs(1);
        if self.began.is_none_or(is_over) {
            (self.began, self.written) = (Some(now), 0);
        }
        if self.written >= MAX_LINES_PER_SECOND {
            self.left_out += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

impl SlowLog {
    /// Sets the threshold for slow requests. `None` disables logging.
    pub(crate) fn set_threshold(&self, from: Option<Duration>) {
        self.threshold_ns.store(from.map_or(0, |from| from.as_nanos() as u64), Ordering::Relaxed);
    }

    pub(crate) fn set_logs_keys(&self, logs_keys: bool) {
        self.logs_keys.store(logs_keys, Ordering::Relaxed);
    }

    /// Returns whether the node's log and traces may contain keys.
    pub fn logs_keys(&self) -> bool {
        self.logs_keys.load(Ordering::Relaxed)
    }

    /// Returns whether a request that took this long should be logged.
    pub fn is_slow(&self, took: Duration) -> bool {
        let from_ns = self.threshold_ns.load(Ordering::Relaxed);
        from_ns > 0 && took.as_nanos() as u64 >= from_ns
    }

    /// Logs a batch that [is slow](Self::is_slow).
    pub fn log_batch(
        &self,
        sender: Sender,
        requests: &[Request],
        waits: &WaitTimes,
        took: Duration,
    ) {
        // Polls wait by design.
        if matches!(requests, [Request::Poll(_)]) {
            return;
        }
        // Show the first write, because writes take longest and the rest of the batch waits for
        // them.
        let shown = requests.iter().find(|request| request.is_write()).or(requests.first());
        let (Some(shown), Some(left_out)) = (shown, self.admit()) else { return };
        let (command, key, bytes) = describe(shown);
        let ([turn, leader, answer, majority], disk) = waits.millis(took);
        let some = |ms: u64| (ms > 0).then_some(ms);
        let (client, node) = match sender {
            Sender::Client(client) => (Some(client), None),
            Sender::Node(node) => (None, Some(node)),
        };
        tracing::info!(
            command,
            key = key.filter(|_| self.logs_keys()).map(shortened),
            bytes,
            requests = requests.len(),
            client = client.map(tracing::field::display),
            node = node.map(tracing::field::display),
            took_ms = took.as_millis() as u64,
            turn_ms = some(turn),
            leader_ms = some(leader),
            answer_ms = some(answer),
            disk_ms = some(disk),
            majority_ms = some(majority),
            trace = waits.trace.map(tracing::field::display),
            left_out = some(left_out),
            "slow request"
        );
    }

    /// Logs that a client took long to read its replies.
    pub(crate) fn log_slow_reader(&self, client: ClientAddress, bytes: usize, took: Duration) {
        if let Some(left_out) = self.admit() {
            let client = tracing::field::display(client);
            let took_ms = took.as_millis() as u64;
            let left_out = (left_out > 0).then_some(left_out);
            tracing::info!(
                client,
                bytes,
                took_ms,
                left_out,
                "slow client: it read its replies late"
            );
        }
    }

    fn admit(&self) -> Option<u64> {
        locked(&self.lines).admit(Instant::now())
    }
}

/// Truncates and escapes a key so that it fits on one line.
fn shortened(key: &[u8]) -> String {
    let end = if key.len() > MAX_LOGGED_KEY_BYTES { "..." } else { "" };
    format!("{}{end}", key[..key.len().min(MAX_LOGGED_KEY_BYTES)].escape_ascii())
}

/// Returns the name of a request, its first key, and the size of its value.
pub(crate) fn describe(request: &Request) -> (&'static str, Option<&[u8]>, Option<usize>) {
    match request {
        Request::Get { keys, .. } => ("get", keys.iter().next(), None),
        Request::MetaGet { key, debug, .. } => (if *debug { "me" } else { "mg" }, Some(key), None),
        Request::List(list) => ("list", Some(&list.prefix), None),
        Request::Write { operation, .. } => {
            let Description { name, key, keys, value, .. } = operation.describe();
            (name, key.or_else(|| packed_keys(keys).next()), value.map(<[u8]>::len))
        }
        Request::Version => ("version", None, None),
        Request::Stats { .. } => ("stats", None, None),
        Request::Verbosity { .. } => ("verbosity", None, None),
        Request::Discover { .. } => ("get-servers", None, None),
        Request::Poll(_) => ("poll", None, None),
        Request::Quit => ("quit", None, None),
        Request::Transaction(transaction) => {
            let key = transaction.keys().next().map(|(_, key)| key);
            (transaction.name(), key, Some(transaction.body().len()))
        }
        Request::Answered { .. } | Request::Replied(_) => ("other", None, None),
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use protocol::Parsed;
    use protocol::memcached::Parser;

    use super::*;
    use crate::batch::Wait;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn millis_assigns_remaining_time_to_the_last_wait() {
        let mut waits = WaitTimes::default();
        waits.begin(Wait::Leader, MS(1000));
        waits.begin(Wait::Majority, MS(1300));
        waits.synced(MS(1302));
        // The service did not report when it finished, so the last wait gets the remaining time.
        assert_eq!(waits.millis(MS(350)), ([0, 300, 0, 48], 2));
        assert_eq!(WaitTimes::default().millis(MS(7)), ([7, 0, 0, 0], 0));
        // The disk time is capped at the wait for a majority, of which it is a part.
        waits.synced(MS(9000));
        assert_eq!(waits.millis(MS(350)), ([0, 300, 0, 0], 50));
    }

    #[test]
    fn rate_limiter_counts_omitted_lines() {
        let mut lines = RateLimiter::default();
        let start = Instant::now();
        let admitted = (0..100).filter(|_| lines.admit(start).is_some()).count();
        assert_eq!(admitted, MAX_LINES_PER_SECOND as usize);
        assert_eq!(lines.admit(start + Duration::from_secs(1)), Some(90));
        assert_eq!(lines.admit(start + Duration::from_secs(1)), Some(0));
    }

    #[test]
    fn is_slow_is_false_without_a_threshold() {
        let log = SlowLog::default();
        assert!(!log.is_slow(MS(60_000)));
        log.set_threshold(Some(MS(100)));
        assert!(log.is_slow(MS(100)) && !log.is_slow(MS(99)));
        log.set_threshold(None);
        assert!(!log.is_slow(MS(60_000)));
    }

    #[test]
    fn requests_are_described_as_in_the_log_file() {
        let described = |line: &str| {
            let mut input = BytesMut::from(format!("{line}\r\n").as_bytes());
            let Parsed::Request(request) = Parser::new(1024).next(&mut input) else {
                panic!("{line}")
            };
            let (command, key, bytes) = describe(&request);
            (command, key.map_or_default(Bytes::copy_from_slice), bytes)
        };
        for (line, command, key, bytes) in [
            ("set a 0 0 3\r\nxyz", "set", "a", Some(3)),
            ("get b c", "get", "b", None),
            ("incr n 1", "incr", "n", None),
            ("gat 10 b", "touch", "b", None),
            ("mg k v", "mg", "k", None),
            ("flush_all", "flush", "", None),
        ] {
            assert_eq!(described(line), (command, Bytes::from(key), bytes));
        }
        assert_eq!(shortened(b"a\r\n"), "a\\r\\n");
        assert_eq!(shortened(&[b'k'; 250]), format!("{}...", "k".repeat(MAX_LOGGED_KEY_BYTES)));
    }
}
