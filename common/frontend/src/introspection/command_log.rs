//! A bounded log of notable requests, as `SLOWLOG` and `COMMANDLOG` show it.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use base::os::sync::locked;
use base::os::time::unix_ms;
use model::commands::{CHANGE_SETTINGS, Spec, Verb, integer};
use model::request::Request;
use model::transaction::{Reply, ReplyEncoding, ReplyShape};

use super::client::{Client, User};
use super::slow_log::describe;

/// The default number of entries. This constant and the next two, which limit the arguments per
/// entry and the bytes per argument, match Redis.
const DEFAULT_MAX_ENTRIES: usize = model::limits::MAX_SLOW_REQUESTS;
const MAX_ARGS: usize = 32;
const MAX_ARG_BYTES: usize = 128;

/// The hard cap on the length of a command log and of `ACL LOG`, regardless of their parameters.
pub(super) const MAX_LOG_ENTRIES: i64 = 16 * 1024;

/// The newest requests whose duration or size has reached a threshold.
#[derive(Default, Debug)]
pub(crate) struct CommandLog {
    recent: Mutex<Recent>,
    /// The signed threshold, cast to `u64`. A negative one thus becomes too large for any request
    /// to reach, which disables the log.
    threshold: AtomicU64,
}

#[derive(Default, Debug)]
struct Recent {
    next_id: u64,
    max_entries: usize,
    /// The entries, newest first, each with the user who sent the request.
    entries: VecDeque<(User, Reply)>,
}

impl CommandLog {
    /// Sets the threshold and the maximum length. A negative threshold disables the log.
    pub(crate) fn set_limits(&self, threshold: i64, entries: Option<i64>) {
        self.threshold.store(threshold.cast_unsigned(), Ordering::Relaxed);
        locked(&self.recent).max_entries =
            entries.map_or(DEFAULT_MAX_ENTRIES, |it| it.clamp(0, MAX_LOG_ENTRIES) as usize);
    }

    pub(super) fn threshold(&self) -> i64 {
        self.threshold.load(Ordering::Relaxed).cast_signed()
    }

    /// Returns whether a request with this duration or size belongs in the log.
    #[inline]
    pub(super) fn admits(&self, amount: u64) -> bool {
        amount >= self.threshold.load(Ordering::Relaxed)
    }

    /// Records a request with its duration or size.
    pub(super) fn add(&self, client: &Client, request: &Request, amount: u64) {
        let args = args_of(request);
        let details = client.details().clone();
        let mut recent = locked(&self.recent);
        let mut entry = [recent.next_id, unix_ms() / 1000, amount].map(Reply::count).to_vec();
        entry.extend([args, Reply::bulk(&client.address), Reply::Bulk(details.state.name)]);
        recent.next_id += 1;
        recent.entries.push_front((details.user, Reply::Array(entry)));
        let max_len = recent.max_entries;
        recent.entries.truncate(max_len);
    }

    /// Returns up to `count` of the entries that `user` may see, newest first. Entries reveal keys,
    /// so a user who is limited to a key prefix sees only its own requests.
    pub(super) fn newest(&self, user: &User, count: usize) -> Reply {
        Reply::Array(locked(&self.recent).seen_by(user).take(count).cloned().collect())
    }

    /// Returns the number of entries that `user` may see.
    pub(super) fn count(&self, user: &User) -> Reply {
        Reply::count(locked(&self.recent).seen_by(user).count())
    }

    pub(super) fn reset(&self) -> Reply {
        locked(&self.recent).entries.clear();
        Reply::OK
    }

    /// Returns all entries, newest first, for the admin web interface. Unlike
    /// [`CommandLog::newest`], this does not filter by user, so it exposes every user's keys and
    /// values.
    pub(super) fn of_all_users(&self) -> Vec<Reply> {
        locked(&self.recent).entries.iter().map(|(_, entry)| entry.clone()).collect()
    }
}

/// Parses the number of entries to list, where -1 means all.
pub(super) fn parse_count(count: &[u8]) -> Result<usize, Reply> {
    let count = integer(count)
        .filter(|count| *count >= -1)
        .ok_or(Reply::static_error("ERR count should be greater than or equal to -1"))?;
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

impl Recent {
    fn seen_by(&self, user: &User) -> impl Iterator<Item = &Reply> {
        self.entries.iter().filter(|(sender, _)| user.may_see(sender)).map(|(_, entry)| entry)
    }
}

/// Returns the arguments to show for `request`. Only the name and the first key are shown if it is
/// not a single Redis command, or if it changes settings.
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
    // If arguments are omitted, the note that says so takes the last of the `MAX_ARGS` places.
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
