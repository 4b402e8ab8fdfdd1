//! Implements `SLOWLOG` and `LATENCY` from the port's most recent slow requests.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use base::os::sync::locked;
use base::os::time::unix_ms;
use base::telemetry::commands::{Calls, CommandStats};
use model::commands::draft::CommandResult;
use model::commands::{CHANGE_SETTINGS, Spec, Verb, integer, wrong_arity};
use model::request::{Request, RequestKind};
use model::transaction::{Reply, ReplyEncoding, ReplyShape};

use super::client::{Client, User};
use super::slow_log::describe;

/// The default number of entries. This constant and the next three, which limit the arguments per
/// entry, the bytes per argument and the latency spikes, match Redis.
const DEFAULT_MAX_ENTRIES: usize = model::limits::MAX_SLOW_REQUESTS;
const MAX_ARGS: usize = 32;
const MAX_ARG_BYTES: usize = 128;
const MAX_SPIKES: usize = 160;

/// The hard cap on the length of `SLOWLOG` and `ACL LOG`, regardless of their parameters.
pub(super) const MAX_LOG_ENTRIES: i64 = 16 * 1024;

/// The only one of Redis's latency events that occurs here.
const EVENT: &[u8] = b"command";

/// The newest slow requests.
#[derive(Default, Debug)]
pub(crate) struct SlowRequests {
    recent: Mutex<Recent>,
    /// The threshold for recording a request, in microseconds. A negative value disables recording.
    from_us: AtomicI64,
}

#[derive(Default, Debug)]
struct Recent {
    next_id: u64,
    max_entries: usize,
    /// The entries, newest first, each with the user who sent the request.
    entries: VecDeque<(User, Reply)>,
    /// For each second with a slow request, its Unix time and the longest duration in milliseconds.
    /// Newest first.
    spikes: VecDeque<[u64; 2]>,
    longest_ms: u64,
}

impl SlowRequests {
    /// Applies `slowlog-log-slower-than` and `slowlog-max-len`.
    pub(crate) fn set_limits(&self, from_us: i64, entries: Option<i64>) {
        self.from_us.store(from_us, Ordering::Relaxed);
        locked(&self.recent).max_entries =
            entries.map_or(DEFAULT_MAX_ENTRIES, |it| it.clamp(0, MAX_LOG_ENTRIES) as usize);
    }

    pub(super) fn threshold_us(&self) -> i64 {
        self.from_us.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        took.as_micros() as u64 >= self.threshold_us().cast_unsigned()
    }

    /// Records a slow batch. The entry shows its first write, for which the other requests waited,
    /// or else its first read.
    pub(crate) fn add(&self, client: &Client, requests: &[Request], took: Duration) {
        let first = |kind| requests.iter().find(|request| request.kind() == kind);
        let Some(request) = first(RequestKind::Write).or_else(|| first(RequestKind::Read)) else {
            return;
        };
        let words = args_of(request);
        let details = client.details().clone();
        let now_s = unix_ms() / 1000;
        let mut recent = locked(&self.recent);
        let mut entry = [recent.next_id, now_s, took.as_micros() as u64].map(Reply::count).to_vec();
        entry.extend([words, Reply::bulk(&client.address), Reply::Bulk(details.state.name)]);
        recent.next_id += 1;
        recent.entries.push_front((details.user, Reply::Array(entry)));
        let max_len = recent.max_entries;
        recent.entries.truncate(max_len);

        let took_ms = took.as_millis() as u64;
        recent.longest_ms = recent.longest_ms.max(took_ms);
        match recent.spikes.front_mut() {
            Some([at_s, max_ms]) if *at_s == now_s => *max_ms = took_ms.max(*max_ms),
            _ => recent.spikes.push_front([now_s, took_ms]),
        }
        recent.spikes.truncate(MAX_SPIKES);
    }

    /// Handles `SLOWLOG GET [count]`.
    pub(super) fn get(&self, user: &User, arguments: &[&[u8]]) -> CommandResult {
        let count = match arguments {
            [] => 10,
            [count] => integer(count)
                .filter(|count| *count >= -1)
                .ok_or(Reply::static_error("ERR count should be greater than or equal to -1"))?,
            _ => return Err(wrong_arity("slowlog|get")),
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        Ok(Reply::Array(locked(&self.recent).seen_by(user).take(count).cloned().collect()))
    }

    /// Handles `SLOWLOG LEN`.
    pub(super) fn count(&self, user: &User) -> Reply {
        Reply::count(locked(&self.recent).seen_by(user).count())
    }

    /// Handles `SLOWLOG RESET`.
    pub(super) fn reset(&self) -> Reply {
        locked(&self.recent).entries.clear();
        Reply::OK
    }

    /// Handles `LATENCY LATEST`.
    pub(super) fn latest_spike(&self) -> Reply {
        let recent = locked(&self.recent);
        let latest = recent.spikes.front().map(|&[at_s, took_ms]| {
            let numbers = [at_s, took_ms, recent.longest_ms].map(Reply::count);
            Reply::Array([Reply::bulk(EVENT)].into_iter().chain(numbers).collect())
        });
        Reply::Array(latest.into_iter().collect())
    }

    /// Handles `LATENCY HISTORY event`.
    pub(super) fn spikes(&self, events: &[&[u8]]) -> Reply {
        let recent = locked(&self.recent);
        let spikes = recent.spikes.iter().rev().filter(|_| events == [EVENT]);
        Reply::Array(spikes.map(|spike| Reply::Array(spike.map(Reply::count).into())).collect())
    }

    /// Handles `LATENCY RESET [event ...]`.
    pub(super) fn reset_spikes(&self, events: &[&[u8]]) -> Reply {
        let mut recent = locked(&self.recent);
        let resets = !recent.spikes.is_empty() && (events.is_empty() || events.contains(&EVENT));
        if resets {
            recent.spikes.clear();
            recent.longest_ms = 0;
        }
        Reply::count(resets)
    }

    pub(super) fn of_all_users(&self) -> Vec<Reply> {
        locked(&self.recent).entries.iter().map(|(_, entry)| entry.clone()).collect()
    }
}

impl Recent {
    fn seen_by(&self, user: &User) -> impl Iterator<Item = &Reply> {
        self.entries.iter().filter(|(sender, _)| user.may_see(sender)).map(|(_, entry)| entry)
    }
}

/// Returns the arguments to show for `request`. For anything but a single Redis command, only the
/// name and the first key are shown.
fn args_of(request: &Request) -> Reply {
    let transaction = request.transaction().filter(|it| it.form != ReplyEncoding::Packed);
    let single = transaction.map(|it| it.parts()).filter(|parts| parts.shape == ReplyShape::Single);
    // Commands that change settings may contain passwords.
    let is_secret =
        |spec: &Spec| spec.name == CHANGE_SETTINGS || spec.verb == Some(Verb::Configure);
    let words = single.and_then(|parts| parts.commands().next());
    let Some(mut words) = words.filter(|it| !Spec::of(*it).is_some_and(is_secret)) else {
        let (name, key, _) = describe(request);
        return Reply::Array(
            [name.as_bytes()].into_iter().chain(key).map(shortened_bulk).collect(),
        );
    };
    let count = if words.len() > MAX_ARGS { MAX_ARGS - 1 } else { MAX_ARGS };
    let mut shown: Vec<_> = words.by_ref().take(count).map(shortened_bulk).collect();
    if let left @ 1.. = words.len() {
        shown.push(Reply::bulk(format!("... ({left} more arguments)")));
    }
    Reply::Array(shown)
}

fn shortened_bulk(word: &[u8]) -> Reply {
    match word.split_at_checked(MAX_ARG_BYTES) {
        None | Some((_, [])) => Reply::bulk(word),
        Some((start, rest)) => {
            Reply::bulk([start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat())
        }
    }
}

/// Handles `LATENCY HISTOGRAM [command ...]`.
pub(super) fn histograms(commands: &CommandStats, names: &[&[u8]]) -> Reply {
    let is_named = |own: &str| names.iter().any(|name| name.eq_ignore_ascii_case(own.as_bytes()));
    let mut all = commands.all();
    all.retain(|it| names.is_empty() || is_named(it.spec.name) || is_named(it.spec.base_name()));
    Reply::Map(all.iter().map(|calls| (Reply::bulk(calls.spec.name), histogram(calls))).collect())
}

/// Builds the cumulative latency histogram of one command.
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
