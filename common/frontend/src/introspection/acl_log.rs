//! Implements `ACL LOG`, which lists a port's most recent denied commands and failed logins.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use base::os::sync::locked;
use base::os::time::unix_ms;
use model::commands::draft::CommandResult;
use model::commands::{NOT_AN_INTEGER, double_text, integer};
use model::transaction::Reply;

use super::command_log::MAX_LOG_ENTRIES;

/// As in Redis, a new event is merged into an identical one that is among the newest
/// `COMPARED_ENTRIES` entries and no older than `MERGE_WINDOW_MS`.
const COMPARED_ENTRIES: usize = 10;
const MERGE_WINDOW_MS: u64 = 60_000;

/// The length in bytes to which names and keys are truncated.
const MAX_NAME_BYTES: usize = 1024;

/// A denied command or a failed login.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Event {
    /// `command`, `key`, `channel` or `auth`.
    reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    context: &'static str,
    object: Reply,
    user: Reply,
}

impl Event {
    pub(super) fn new(
        (reason, object): (&'static str, &[u8]),
        context: &'static str,
        user: &[u8],
    ) -> Event {
        let [object, user] =
            [object, user].map(|it| Reply::bulk(&it[..it.len().min(MAX_NAME_BYTES)]));
        Event { reason, context, object, user }
    }
}

#[derive(Debug)]
struct Entry {
    event: Event,
    id: u64,
    count: u64,
    client: String,
    first_ms: u64,
    last_ms: u64,
}

#[derive(Default, Debug)]
pub(super) struct AclLog(Mutex<Entries>);

#[derive(Default, Debug)]
struct Entries {
    newest_first: VecDeque<Entry>,
    next_id: u64,
    by_reason: BTreeMap<&'static str, u64>,
}

impl AclLog {
    /// Records an event. `client` is the client's line in `CLIENT LIST`, and `max_len` is the value
    /// of `acllog-max-len`.
    pub(super) fn add(&self, event: Event, client: String, max_len: Option<i64>) {
        let Entries { newest_first, next_id, by_reason } = &mut *locked(&self.0);
        let now_ms = unix_ms();
        *by_reason.entry(event.reason).or_default() += 1;
        let is_equal =
            |it: &Entry| it.event == event && now_ms.abs_diff(it.last_ms) <= MERGE_WINDOW_MS;
        let place = newest_first.iter().take(COMPARED_ENTRIES).position(is_equal);
        let entry = match place.and_then(|place| newest_first.remove(place)) {
            Some(old) => Entry { count: old.count + 1, client, last_ms: now_ms, ..old },
            None => {
                *next_id += 1;
                Entry {
                    event,
                    id: *next_id - 1,
                    count: 1,
                    client,
                    first_ms: now_ms,
                    last_ms: now_ms,
                }
            }
        };
        newest_first.push_front(entry);
        newest_first.truncate(max_len.unwrap_or(128).clamp(0, MAX_LOG_ENTRIES) as usize);
    }

    /// Returns the total number of events with this `reason`.
    pub(super) fn total(&self, reason: &str) -> u64 {
        locked(&self.0).by_reason.get(reason).copied().unwrap_or(0)
    }

    /// Handles `ACL LOG [count | RESET]`.
    pub(super) fn answer(&self, argument: Option<&[u8]>) -> CommandResult {
        let entries = &mut locked(&self.0).newest_first;
        if argument.is_some_and(|it| it.eq_ignore_ascii_case(b"reset")) {
            entries.clear();
            return Ok(Reply::OK);
        }
        let count = argument.map_or(Some(10), integer).ok_or(NOT_AN_INTEGER)?;
        Ok(Reply::Array(entries.iter().take(count.max(0) as usize).map(Entry::reply).collect()))
    }
}

impl Entry {
    fn reply(&self) -> Reply {
        let age_s = unix_ms().saturating_sub(self.last_ms) as f64 / 1000.0;
        let fields = [
            ("count", Reply::count(self.count)),
            ("reason", Reply::bulk(self.event.reason)),
            ("context", Reply::bulk(self.event.context)),
            ("object", self.event.object.clone()),
            ("username", self.event.user.clone()),
            ("age-seconds", Reply::Double(double_text(age_s).into())),
            ("client-info", Reply::bulk(self.client.trim_end())),
            ("entry-id", Reply::count(self.id)),
            ("timestamp-created", Reply::count(self.first_ms)),
            ("timestamp-last-updated", Reply::count(self.last_ms)),
        ];
        Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
    }
}
