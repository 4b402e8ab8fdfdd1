//! Implements `SLOWLOG` and `LATENCY` from the port's most recent slow requests.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use base::os::sync::locked;
use base::os::time::unix_ms;
use base::telemetry::commands::{Calls, CommandStats};
use model::commands::draft::CommandResult;
use model::commands::wrong_arity;
use model::request::{Request, RequestKind};
use model::transaction::Reply;

use super::client::{Client, User};
use super::command_log::{CommandLog, parse_count};

/// The maximum number of latency spikes that are kept, as in Redis.
const MAX_SPIKES: usize = 160;

/// The only one of Redis's latency events that occurs here.
const EVENT: &[u8] = b"command";

/// The newest slow requests.
#[derive(Default, Debug)]
pub(crate) struct SlowRequests {
    recent: Mutex<Recent>,
    /// The requests, with their durations in microseconds.
    pub(crate) log: CommandLog,
}

#[derive(Default, Debug)]
struct Recent {
    /// For each second with a slow request, its Unix time and the longest duration in milliseconds.
    /// Newest first.
    spikes: VecDeque<[u64; 2]>,
    longest_ms: u64,
}

impl SlowRequests {
    #[inline]
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        self.log.admits(took.as_micros() as u64)
    }

    /// Records a slow batch. The entry shows its first write, for which the other requests waited,
    /// or else its first read.
    pub(crate) fn add(&self, client: &Client, requests: &[Request], took: Duration) {
        let first = |kind| requests.iter().find(|request| request.kind() == kind);
        let Some(request) = first(RequestKind::Write).or_else(|| first(RequestKind::Read)) else {
            return;
        };
        self.log.add(client, request, took.as_micros() as u64);

        let now_s = unix_ms() / 1000;
        let mut recent = locked(&self.recent);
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
        match arguments {
            [] => Ok(self.log.newest(user, 10)),
            [count] => Ok(self.log.newest(user, parse_count(count)?)),
            _ => Err(wrong_arity("slowlog|get")),
        }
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
