//! Logs requests that took long, with the places where they waited.
//!
//! ```text
//! INFO slow request command="set" key="user:7" bytes=1024 requests=1 client=10.0.0.7:51234 took_ms=214
//!      disk_ms=3 majority_ms=211 trace=9f3c00000000a1b20000000000000011
//! ```
//!
//! A fast request costs one comparison. While many are slow, only the first ones of each second are
//! logged, and the next line says how many were left out.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base::os::sync::locked;
use base::os::time::unix_ms;
use base::telemetry::commands::{Calls, CommandStats};
use model::commands::draft::Answer;
use model::commands::{CHANGE_SETTINGS, Spec, Verb, integer, wrong_arity};
use model::operation::{Description, packed_keys};
use model::request::{Kind, Request};
use model::transaction::{Reply, ReplyForm, Shape};

use super::client::{Client, User};
use super::counters::Counters;
use crate::access::ClientAddress;
use crate::batch::Waits;

/// Most lines in a second.
const LINES: u32 = 10;

/// Most bytes of a key that are shown.
const KEY_BYTES: usize = 64;

/// Who has sent a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sender {
    /// A client.
    Client(ClientAddress),
    /// The load balancer or server that has passed the batch on.
    Node(SocketAddr),
}

/// Logs slow requests.
#[derive(Debug, Default)]
pub struct SlowLog {
    /// Requests that take at least so many nanoseconds are slow; 0: none is.
    from_ns: AtomicU64,
    lines: Mutex<Lines>,
}

/// The lines of this second.
#[derive(Debug, Default)]
struct Lines {
    began: Option<Instant>,
    written: u32,
    left_out: u64,
}

impl Lines {
    /// Whether a line may be written now: then, how many were left out before it.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let is_over = |began| now.saturating_duration_since(began) >= Duration::from_secs(1);
        if self.began.is_none_or(is_over) {
            (self.began, self.written) = (Some(now), 0);
        }
        if self.written >= LINES {
            self.left_out += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

impl SlowLog {
    /// Sets the time from which on requests are logged. `None`: they never are.
    pub(crate) fn set(&self, from: Option<Duration>) {
        self.from_ns.store(from.map_or(0, |from| from.as_nanos() as u64), Ordering::Relaxed);
    }

    /// Whether requests that took so long are logged.
    pub fn is_slow(&self, took: Duration) -> bool {
        let from_ns = self.from_ns.load(Ordering::Relaxed);
        from_ns > 0 && took.as_nanos() as u64 >= from_ns
    }

    /// Logs a batch that [is slow](Self::is_slow).
    pub fn batch(&self, sender: Sender, requests: &[Request], waits: &Waits, took: Duration) {
        // A poll waits on purpose.
        if matches!(requests, [Request::Poll(_)]) {
            return;
        }
        // Writes take the longest, and the rest of the batch waits for them.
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
            key = key.map(shortened),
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
    pub(crate) fn reader(&self, client: ClientAddress, bytes: usize, took: Duration) {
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

/// The beginning of a key, on one line.
fn shortened(key: &[u8]) -> String {
    let end = if key.len() > KEY_BYTES { "..." } else { "" };
    format!("{}{end}", key[..key.len().min(KEY_BYTES)].escape_ascii())
}

/// The name of a request, its first key, and the size of its value.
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

// `SLOWLOG` and `LATENCY`: the newest of the requests that the port logs as slow.

/// Most entries, words of an entry, bytes of a word, and spikes. These are Redis's bounds.
const MAX_ENTRIES: usize = model::limits::MAX_SLOW_REQUESTS;
const MAX_WORDS: usize = 32;
const MAX_WORD_BYTES: usize = 128;
const MAX_SPIKES: usize = 160;

/// No parameter gives `SLOWLOG` or `ACL LOG` more entries.
pub(super) const MOST_LOG_ENTRIES: i64 = 16 * 1024;

/// The only one of Redis's latency events that happens here.
const EVENT: &[u8] = b"command";

/// The newest slow requests.
#[derive(Default, Debug)]
pub(crate) struct SlowRequests {
    recent: Mutex<Recent>,
    /// Requests that take at least so many microseconds are kept. If it is negative, none is.
    from_us: AtomicI64,
}

#[derive(Default, Debug)]
struct Recent {
    next_id: u64,
    most_entries: usize,
    /// The newest first, each with the user who has sent it.
    entries: VecDeque<(User, Reply)>,
    /// Each second that had any, with its longest request in milliseconds. The newest first.
    spikes: VecDeque<[u64; 2]>,
    longest_ms: u64,
}

impl SlowRequests {
    /// Takes `slowlog-log-slower-than` and `slowlog-max-len`.
    pub(crate) fn set_limits(&self, from_us: i64, entries: Option<i64>) {
        self.from_us.store(from_us, Ordering::Relaxed);
        locked(&self.recent).most_entries =
            entries.map_or(MAX_ENTRIES, |it| it.clamp(0, MOST_LOG_ENTRIES) as usize);
    }

    pub(super) fn threshold_us(&self) -> i64 {
        self.from_us.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        took.as_micros() as u64 >= self.threshold_us().cast_unsigned()
    }

    /// Notes a slow batch by its first write, for which the rest has waited, or its first read.
    pub(crate) fn add(&self, client: &Client, requests: &[Request], took: Duration) {
        let first = |kind| requests.iter().find(|request| request.kind() == kind);
        let Some(request) = first(Kind::Write).or_else(|| first(Kind::Read)) else { return };
        let words = words_of(request);
        let details = client.details().clone();
        let now_s = unix_ms() / 1000;
        let mut recent = locked(&self.recent);
        let mut entry = [recent.next_id, now_s, took.as_micros() as u64].map(Reply::count).to_vec();
        entry.extend([words, Reply::bulk(&client.address), Reply::Bulk(details.state.name)]);
        recent.next_id += 1;
        recent.entries.push_front((details.user, Reply::Array(entry)));
        let most = recent.most_entries;
        recent.entries.truncate(most);

        let took_ms = took.as_millis() as u64;
        recent.longest_ms = recent.longest_ms.max(took_ms);
        match recent.spikes.front_mut() {
            Some([at_s, most_ms]) if *at_s == now_s => *most_ms = took_ms.max(*most_ms),
            _ => recent.spikes.push_front([now_s, took_ms]),
        }
        recent.spikes.truncate(MAX_SPIKES);
    }

    /// `SLOWLOG GET [count]`
    pub(super) fn get(&self, user: &User, arguments: &[&[u8]]) -> Answer {
        let count = match arguments {
            [] => 10,
            [count] => integer(count)
                .filter(|count| *count >= -1)
                .ok_or(Reply::fixed_error("ERR count should be greater than or equal to -1"))?,
            _ => return Err(wrong_arity("slowlog|get")),
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        Ok(Reply::Array(locked(&self.recent).seen_by(user).take(count).cloned().collect()))
    }

    /// `SLOWLOG LEN`
    pub(super) fn count(&self, user: &User) -> Reply {
        Reply::count(locked(&self.recent).seen_by(user).count())
    }

    /// `SLOWLOG RESET`
    pub(super) fn reset(&self) -> Reply {
        locked(&self.recent).entries.clear();
        Reply::OK
    }

    /// `LATENCY LATEST`
    pub(super) fn latest_spike(&self) -> Reply {
        let recent = locked(&self.recent);
        let latest = recent.spikes.front().map(|&[at_s, took_ms]| {
            let numbers = [at_s, took_ms, recent.longest_ms].map(Reply::count);
            Reply::Array([Reply::bulk(EVENT)].into_iter().chain(numbers).collect())
        });
        Reply::Array(latest.into_iter().collect())
    }

    /// `LATENCY HISTORY event`
    pub(super) fn spikes(&self, events: &[&[u8]]) -> Reply {
        let recent = locked(&self.recent);
        let spikes = recent.spikes.iter().rev().filter(|_| events == [EVENT]);
        Reply::Array(spikes.map(|spike| Reply::Array(spike.map(Reply::count).into())).collect())
    }

    /// `LATENCY RESET [event ...]`
    pub(super) fn reset_spikes(&self, events: &[&[u8]]) -> Reply {
        let mut recent = locked(&self.recent);
        let resets = !recent.spikes.is_empty() && (events.is_empty() || events.contains(&EVENT));
        if resets {
            recent.spikes.clear();
            recent.longest_ms = 0;
        }
        Reply::count(resets)
    }
}

impl Counters {
    /// The entries of `SLOWLOG GET`, of all users. They have keys and values.
    pub fn all_slow_requests(&self) -> Vec<Reply> {
        locked(&self.slow_requests.recent).entries.iter().map(|(_, entry)| entry.clone()).collect()
    }
}

impl Recent {
    fn seen_by(&self, user: &User) -> impl Iterator<Item = &Reply> {
        self.entries.iter().filter(|(sender, _)| user.sees(sender)).map(|(_, entry)| entry)
    }
}

/// The words of a single command of Redis. Of anything else, the name and the first key.
fn words_of(request: &Request) -> Reply {
    let transaction = request.transaction().filter(|it| it.form != ReplyForm::Packed);
    let single = transaction.map(|it| it.parts()).filter(|parts| parts.shape == Shape::Single);
    // The commands that change settings may have passwords.
    let is_secret =
        |spec: &Spec| spec.name == CHANGE_SETTINGS || spec.verb == Some(Verb::Configure);
    let words = single.and_then(|parts| parts.commands().next());
    let Some(mut words) = words.filter(|it| !Spec::of(*it).is_some_and(is_secret)) else {
        let (name, key, _) = describe(request);
        return Reply::Array(
            [name.as_bytes()].into_iter().chain(key).map(shortened_bulk).collect(),
        );
    };
    let count = if words.len() > MAX_WORDS { MAX_WORDS - 1 } else { MAX_WORDS };
    let mut shown: Vec<_> = words.by_ref().take(count).map(shortened_bulk).collect();
    if let left @ 1.. = words.len() {
        shown.push(Reply::bulk(format!("... ({left} more arguments)")));
    }
    Reply::Array(shown)
}

fn shortened_bulk(word: &[u8]) -> Reply {
    match word.split_at_checked(MAX_WORD_BYTES) {
        None | Some((_, [])) => Reply::bulk(word),
        Some((start, rest)) => {
            Reply::bulk([start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat())
        }
    }
}

/// `LATENCY HISTOGRAM [command ...]`
pub(super) fn histograms(commands: &CommandStats, names: &[&[u8]]) -> Reply {
    let is_named = |own: &str| names.iter().any(|name| name.eq_ignore_ascii_case(own.as_bytes()));
    let mut all = commands.all();
    all.retain(|it| names.is_empty() || is_named(it.spec.name) || is_named(it.spec.first_word()));
    Reply::Map(all.iter().map(|calls| (Reply::bulk(calls.spec.name), histogram(calls))).collect())
}

/// Each bucket also counts those before it.
fn histogram(calls: &Calls) -> Reply {
    let mut total = 0;
    let mut buckets = Vec::new();
    for (bound_us, count) in calls.buckets() {
        total += count;
        buckets.push((Reply::count(bound_us), Reply::count(total)));
    }
    let fields = [("calls", Reply::count(total)), ("histogram_usec", Reply::Map(buckets))];
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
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
    fn each_wait_has_its_time_and_the_last_one_the_rest() {
        let mut waits = Waits::default();
        waits.begin(Wait::Leader, MS(1000));
        waits.begin(Wait::Majority, MS(1300));
        waits.synced(MS(1302));
        // The service has not said when it was done.
        assert_eq!(waits.millis(MS(350)), ([0, 300, 0, 48], 2));
        assert_eq!(Waits::default().millis(MS(7)), ([7, 0, 0, 0], 0));
        // The disk is a part of that wait.
        waits.synced(MS(9000));
        assert_eq!(waits.millis(MS(350)), ([0, 300, 0, 0], 50));
    }

    #[test]
    fn lines_are_bounded_and_those_left_out_are_counted() {
        let (mut lines, start) = (Lines::default(), Instant::now());
        let admitted = (0..100).filter(|_| lines.admit(start).is_some()).count();
        assert_eq!(admitted, LINES as usize);
        assert_eq!(lines.admit(start + Duration::from_secs(1)), Some(90));
        assert_eq!(lines.admit(start + Duration::from_secs(1)), Some(0));
    }

    #[test]
    fn nothing_is_slow_unless_that_is_asked_for() {
        let log = SlowLog::default();
        assert!(!log.is_slow(MS(60_000)));
        log.set(Some(MS(100)));
        assert!(log.is_slow(MS(100)) && !log.is_slow(MS(99)));
        log.set(None);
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
            (command, key.map(Bytes::copy_from_slice).unwrap_or_default(), bytes)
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
        assert_eq!(shortened(&[b'k'; 250]), format!("{}...", "k".repeat(KEY_BYTES)));
    }
}
