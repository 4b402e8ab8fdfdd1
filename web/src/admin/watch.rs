//! Long polling that keeps the key browser up to date. Each request is one step of a watch, and its
//! response contains the latest change of each key, without values.
//!
//! A request is a JSON object with `db`, `prefix`, `item` and `place`. The response is one of:
//!
//! - The changes (`cleared`, `keys` and `item_changed`) and the next `place`. `is_crowded` is true
//!   if too many browsers were already waiting, so that this request did not wait.
//! - `{"is_stale": true}`, which means that the page must list its keys again.
//! - `{"trouble": "..."}`, which explains why watching is currently not possible. A database that is
//!   spread over shards cannot be watched.
//!
//! Keys are in base64, and a `pattern` may be given instead of the prefix. The `place` is a
//! position in the history of events. A request without one returns immediately with the current
//! position.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use base::os::time::unix_ms;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use model::commands::glob;
use model::item::{Event, EventId, EventKind, ItemType};
use model::limits::MAX_POLL_WAIT;
use model::request::poll::{EventsPoll, EventsReply, TooOld};
use model::transaction::Reply;
use serde::Deserialize;
use serde_json::{Value, json};

use super::ApiResult;
use super::calls::{ApiError, invalid, refused, send, unexpected};
use super::collections::add_lengths;
use super::items::decode_pattern;
use crate::node::Node;

/// If a browser is behind by more than this many polls, bytes of events or keys, it is told to list
/// its keys again, which is cheaper than catching up.
const MAX_POLLS: usize = 64;
const MAX_BYTES: usize = 4 * 1024 * 1024;
const MAX_KEYS: usize = 2000;

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct WatchQuery {
    db: u8,
    prefix: String,
    pattern: Option<String>,
    /// The key of the item that is open in the browser. It need not have the prefix.
    item: Option<String>,
    /// The position from the previous response, as `ID@CLUSTER`.
    place: Option<String>,
}

/// Handles `/api/watch`: waits for changes, and returns all that have accumulated.
pub(super) async fn step(State(node): State<Arc<Node>>, body: Bytes) -> ApiResult {
    let WatchQuery { db, prefix, pattern, item, place } =
        serde_json::from_slice(&body).map_err(invalid)?;
    let decode = |text: String| STANDARD.decode(text).map(Bytes::from).map_err(invalid);
    let pattern = pattern.as_deref().map(decode_pattern).transpose()?;
    let prefix = pattern.as_deref().map_or_else(|| decode(prefix), |it| Ok(prefix_of(it)))?;
    let item = item.map(decode).transpose()?;
    let place = place.as_deref().map(|place| {
        let parts = place.split_once('@');
        let read = parts.and_then(|(id, cluster)| Some((EventId::parse(id.as_bytes())?, cluster)));
        read.ok_or_else(|| invalid("the position does not come from an earlier reply"))
    });
    let changes = Changes { db, prefix, pattern, item, ..Changes::default() };
    let answer = match collect_changes(&node, changes, place.transpose()?).await {
        Ok(Some(news)) => news,
        Ok(None) => json!({ "is_stale": true }),
        Err((_, why)) => json!({ "trouble": why.trim_end() }),
    };
    Ok(answer.to_string())
}

/// Returns the literal prefix that all keys matching `pattern` share.
fn prefix_of(pattern: &[u8]) -> Bytes {
    pattern.iter().copied().take_while(|byte| !b"*?[\\".contains(byte)).collect()
}

/// Returns the changes after `place`, or `None` if they are no longer in the history or are too
/// many.
async fn collect_changes(
    node: &Node,
    mut changes: Changes,
    place: Option<(EventId, &str)>,
) -> Result<Option<Value>, ApiError> {
    let mut poll = EventsPoll { db: changes.db, ..EventsPoll::default() };

    // Only a few browsers may wait at once. Without a permit, poll without waiting.
    let permit = node.watchers.try_acquire();
    if let Some((after, _)) = place {
        poll.prefixes = [changes.prefix.clone()].into_iter().chain(changes.item.clone()).collect();
        poll.after = after;
        poll.wait = if permit.is_ok() { MAX_POLL_WAIT } else { Duration::ZERO };
    }

    // Only the first poll waits. Further polls fetch the remaining events, up to the present.
    let mut bytes = 0;
    for _ in 0..MAX_POLLS {
        let waits = !poll.wait.is_zero();
        let reply = send_poll(node, &poll).await;
        poll.wait = Duration::ZERO;
        let polled = match reply {
            Ok(Some(polled)) => polled,
            Ok(None) => break,
            // A failover may have used up the poll's time, so retry without waiting.
            Err(_) if waits => continue,
            Err(failure) => return Err(failure),
        };
        let cluster = String::from_utf8_lossy(&polled.cluster);
        bytes += polled.encoded.len();

        // Give up if the position belongs to another cluster or too many keys have changed.
        if place.is_some_and(|(_, known)| known != cluster)
            || !polled.events().all(|event| changes.add(event))
        {
            break;
        }
        if polled.is_current {
            // Events do not include the lengths of collections, so fetch the current ones. A
            // collection may have changed again in the meantime. That is harmless, because the
            // browser receives the event for that change in its next poll.
            let rows = changes.keys.iter_mut().map(|(key, row)| (&key[..], row)).collect();
            add_lengths(node, changes.db, rows).await?;
            let mut response = changes.into_json();
            response["place"] = format!("{}@{cluster}", polled.through).into();
            response["is_crowded"] = permit.is_err().into();
            return Ok(Some(response));
        }
        if bytes > MAX_BYTES {
            break;
        }
        poll.after = polled.through;
    }
    Ok(None)
}

/// Sends a poll and returns its reply, or `None` if its position is too old.
async fn send_poll(node: &Node, poll: &EventsPoll) -> Result<Option<EventsReply>, ApiError> {
    let reply = match poll.transaction() {
        Ok(transaction) => send(node, transaction).await?,
        Err(error) => error,
    };
    match &reply {
        _ if TooOld::from_reply(&reply).is_some() => Ok(None),
        Reply::Error(text) => Err(refused(text)),
        _ => EventsReply::from_reply(&reply).map(Some).ok_or_else(unexpected),
    }
}

/// The combined effect of a sequence of events.
#[derive(Default)]
struct Changes {
    db: u8,
    prefix: Bytes,
    pattern: Option<Vec<u8>>,
    item: Option<Bytes>,
    item_changed: bool,
    /// The prefixes whose keys were all removed, before the changes in `keys`.
    cleared: BTreeSet<Vec<u8>>,
    /// The new fields of each changed key, or `null` if the key was removed.
    keys: BTreeMap<Vec<u8>, Value>,
}

impl Changes {
    /// Applies the next event. Returns `false` if there are now too many changes.
    fn add(&mut self, event: Event<'_>) -> bool {
        self.item_changed |= self.item.as_ref().is_some_and(|item| {
            item == event.key || (event.kind.is_of_prefix() && item.starts_with(event.key))
        });
        let Some(event) = event.for_prefix(self.db, &self.prefix) else { return true };
        let is_other = |pattern: &[u8]| !glob::matches(pattern, event.key);
        if !event.kind.is_of_prefix() && self.pattern.as_deref().is_some_and(is_other) {
            return true;
        }
        let ttl_ms = match event.deadline_ms {
            0 => json!(-1),
            deadline_ms => json!(deadline_ms.saturating_sub(unix_ms())),
        };
        let key = event.key.to_vec();
        match event.kind {
            EventKind::Set => {
                let has_value = event.item_type == ItemType::String && !event.omits_value;
                let bytes = has_value.then_some(event.value.len());
                let name = event.item_type.name();
                self.keys.insert(key, json!({ "type": name, "bytes": bytes, "ttl_ms": ttl_ms }));
            }
            EventKind::Deadline => self.keys.entry(key).or_default()["ttl_ms"] = ttl_ms,
            EventKind::Delete | EventKind::Expire | EventKind::Evict => {
                self.keys.insert(key, Value::Null);
            }
            EventKind::Flush | EventKind::DeletePrefix => {
                self.keys.retain(|known, _| !known.starts_with(&key));
                self.cleared.insert(key);
            }
        }
        self.keys.len() + self.cleared.len() <= MAX_KEYS
    }

    fn into_json(self) -> Value {
        let cleared = Vec::from_iter(self.cleared.iter().map(|prefix| STANDARD.encode(prefix)));
        let keys = self.keys.into_iter().map(|(key, row)| json!([STANDARD.encode(key), row]));
        json!({ "cleared": cleared, "keys": Vec::from_iter(keys), "item_changed": self.item_changed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes() -> Changes {
        Changes { prefix: "a".into(), item: Some("item".into()), ..Changes::default() }
    }

    #[test]
    fn only_the_last_change_of_a_key_is_reported() {
        let mut changes = changes();
        for (kind, key, value) in [
            (EventKind::Set, "a1", "x"),
            (EventKind::Set, "a1", "xyz"),
            (EventKind::Deadline, "a1", ""),
            (EventKind::Set, "a2", "x"),
            (EventKind::Expire, "a2", ""),
            (EventKind::Deadline, "a3", ""),
            (EventKind::Set, "ab1", "x"),
            (EventKind::DeletePrefix, "ab", ""),
            (EventKind::Set, "item2", "x"),
        ] {
            let event = Event::new(kind, 0, key.as_bytes());
            assert!(changes.add(Event { value: value.as_bytes(), ..event }));
        }
        let keys = json!([
            [STANDARD.encode("a1"), { "type": "string", "bytes": 3, "ttl_ms": -1 }],
            [STANDARD.encode("a2"), null],
            [STANDARD.encode("a3"), { "ttl_ms": -1 }],
        ]);
        let expected = json!({ "cleared": ["YWI="], "keys": keys, "item_changed": false });
        assert_eq!(changes.into_json(), expected);
    }

    #[test]
    fn open_item_is_watched_outside_the_prefix() {
        for (kind, key) in [(EventKind::Set, "item"), (EventKind::DeletePrefix, "it")] {
            let mut changes = changes();
            changes.add(Event::new(kind, 0, key.as_bytes()));
            assert_eq!(
                changes.into_json(),
                json!({ "cleared": [], "keys": [], "item_changed": true })
            );
        }
    }

    #[test]
    fn pattern_filters_the_keys_of_its_prefix() {
        let pattern = b"a?[12]".to_vec();
        let mut changes =
            Changes { prefix: prefix_of(&pattern), pattern: Some(pattern), ..changes() };
        changes.add(Event::new(EventKind::Flush, 0, b""));
        for key in ["ax1", "ax3", "bx1"] {
            let event = Event::new(EventKind::Set, 0, key.as_bytes());
            changes.add(Event { item_type: ItemType::List, ..event });
        }
        let keys =
            json!([[STANDARD.encode("ax1"), { "type": "list", "bytes": null, "ttl_ms": -1 }]]);
        let expected = json!({ "cleared": ["YQ=="], "keys": keys, "item_changed": true });
        assert_eq!(changes.into_json(), expected);
    }

    #[test]
    fn add_fails_beyond_the_key_limit() {
        let mut changes = changes();
        let mut add = |n| changes.add(Event::new(EventKind::Set, 0, format!("a{n}").as_bytes()));
        assert!((0..MAX_KEYS).all(&mut add) && add(0) && !add(MAX_KEYS));
    }
}
