//! Tells client ports which keys have changed, so that they can invalidate their clients' caches.
//! A *client port* is the listener of a server or load balancer. It sends one long poll at a time
//! on behalf of all its clients, and the poll is parked here until there is a change.
//!
//! The leader reads the changes from the *history*, the keystore's buffer of recent events, which
//! all servers have. It keeps no state per port, so the next leader can continue from the same
//! position.

use model::item::EventId;
use model::request::poll::{ChangedKey, ChangesPoll, ChangesReply, PollReply};
use model::response::Refusal;
use raft::Time;
use state::keystore::Keystore;

use super::table::{Parked, Table};
use crate::requests::job::{Job, Jobs};
use crate::requests::local::{LocalState, Now};

/// The maximum number of waiting polls. Each port has one.
const MAX_POLLS: usize = 4096;

/// The approximate size limit for one reply, and for all replies of one turn.
const MAX_REPLY_BYTES: usize = 256 * 1024;

/// The log is considered stuck if an expiry still has no entry after this long.
const STUCK_AFTER_MS: u64 = 2000;

#[derive(Default)]
pub(crate) struct Changes {
    /// The parked polls, keyed by arrival number.
    table: Table<u64, ChangesPoll>,
    arrivals: u64,
    /// Whether the last turn exhausted its budget for replies.
    is_behind: bool,
}

impl Changes {
    /// Returns when the next poll is due, or `Time::MAX` if none is parked.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Time {
        self.table.next_deadline().map_or(Time::MAX, |(at, _)| if self.is_behind { 0 } else { at })
    }

    pub(crate) fn add(&mut self, job: Box<Job>, poll: ChangesPoll, deadline: Time) {
        let Some(job) = self.table.admit(job, MAX_POLLS) else { return };
        self.arrivals += 1;
        self.table.park(self.arrivals, Parked { job, poll, deadline, bytes: 0 });
    }

    pub(crate) fn take_all(&mut self) -> Jobs {
        std::mem::take(&mut self.table).into_jobs()
    }

    /// Answers the polls that are ready.
    #[inline]
    pub(crate) fn serve(&mut self, now: Now, local: &LocalState) {
        if self.table.has_parked() {
            self.answer_ready(now, local);
        }
    }

    fn answer_ready(&mut self, now: Now, local: &LocalState) {
        // A deposed leader answers all polls, so that the next ones find the new leader.
        let due_by = if local.node.is_leader() { now.mono_us } else { Time::MAX };
        let has_news =
            |after| to_history_id(&local.keystore, after) < local.keystore.history().newest();
        let ready =
            self.table.select(|it| it.poll.after.is_none_or(has_news) || it.deadline <= due_by);
        let mut bytes = 0;
        for id in ready {
            let Parked { job, poll, .. } =
                self.table.remove(id).expect("selected polls are parked");
            match answer(local, poll) {
                Ok(changes) => {
                    bytes += changes.encoded.len();
                    job.finish_with(&PollReply::Changes(changes).into_reply());
                }
                Err(refusal) => job.abandon(refusal),
            }
            if bytes >= MAX_REPLY_BYTES {
                break;
            }
        }
        self.is_behind = bytes >= MAX_REPLY_BYTES;
    }
}

/// Builds the reply to `poll`. A poll without a position gets only the position to start from.
fn answer(local: &LocalState, poll: ChangesPoll) -> Result<ChangesReply, Refusal> {
    let keystore = &local.keystore;
    let mut encoded = Vec::new();
    let last = poll.after.and_then(|after| read(keystore, after, &mut encoded));
    let is_overdue = |due_ms: u64| due_ms.saturating_add(STUCK_AFTER_MS) < keystore.now_ms();
    // While the log is stuck, an item can expire without an entry that reports it. Reads already
    // treat the item as missing, but clients would keep it in their caches. Refuse the poll, so
    // that the port clears those caches.
    if poll.after.is_some()
        && encoded.is_empty()
        && keystore.next_uncommitted_expiry_ms().is_some_and(is_overdue)
    {
        return Err(Refusal::NotLogged);
    }
    let newest = keystore.history().newest();
    let index = newest.revision.saturating_sub(keystore.history().revision_of(0));
    Ok(ChangesReply {
        newest: EventId { revision: index, ..newest },
        encoded: encoded.into(),
        through: last.unwrap_or(EventId::end_of(keystore.applied())),
        log: format!("{}+{}", local.process.cluster, keystore.history().revision_of(0)).into(),
    })
}

/// Appends the changes after the position `after`. Returns the position of the last one if more may
/// follow.
fn read(keystore: &Keystore, after: EventId, out: &mut Vec<u8>) -> Option<EventId> {
    let history = keystore.history();
    let after = to_history_id(keystore, after);

    // If some events are no longer available, report that any key may have changed.
    let has_gap = history.gaps_after(after).next().is_some();
    let Some(events) = history.events_after(after).ok().filter(|_| !has_gap) else {
        ChangedKey::everything(keystore.applied()).encode(out);
        return None;
    };
    for event in events {
        let index = event.id.revision.wrapping_sub(history.revision_of(0));
        ChangedKey { index, key: event.key, is_prefix: event.kind.is_of_prefix() }.encode(out);
        if out.len() >= MAX_REPLY_BYTES {
            return Some(EventId { revision: index, ..event.id });
        }
    }
    None
}

/// Converts a poll's position, which holds a log index, to the history's, which holds a revision.
fn to_history_id(keystore: &Keystore, position: EventId) -> EventId {
    EventId { revision: keystore.history().revision_of(position.revision), ..position }
}
