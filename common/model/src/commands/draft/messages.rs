//! Publishes a transaction's Pub/Sub messages and keyspace notifications, and decides which users
//! may receive them.

use bytes::Bytes;

use super::budget::BYTES_PER_ITEM;
use super::changes::Item;
use super::effects::{Edit, Effect};
use super::items::Draft;
use super::reply::Reply;
use crate::item::CHANNELS_DB;
use crate::limits::MAX_CHANNEL_BYTES;
use crate::message::Audience;
use crate::settings::Class;

impl Draft<'_> {
    /// Publishes a message, provided that the transaction takes effect. The channel name may have
    /// at most [`MAX_CHANNEL_BYTES`].
    pub fn publish(&mut self, channel: &[u8], payload: &[u8]) {
        self.publish_to(Audience::Channel, channel, payload);
    }

    /// Like [`Draft::publish`], for any audience.
    pub fn publish_to(&mut self, audience: Audience, channel: &[u8], payload: &[u8]) {
        assert!(channel.len() <= MAX_CHANNEL_BYTES, "channel name too long for a log entry");
        self.charge(BYTES_PER_ITEM + channel.len() + payload.len());
        // Once the effects are too large the entire transaction is rejected, so stop accumulating
        // messages.
        if self.messages.len() <= self.budget().effects_bytes {
            let edit = Edit::Publish(audience, payload);
            Effect { db: CHANNELS_DB, key: channel, edit }.encode(&mut self.messages);
        }
    }
}

/// Returns whether a user restricted to `prefix` may receive a message. The channel must start with
/// the prefix, or the message must be a keyspace notification about a key that does.
#[inline]
pub fn may_receive(prefix: &[u8], channel: &[u8], payload: &[u8]) -> bool {
    prefix.is_empty() || subject(channel, payload).starts_with(prefix)
}

/// Returns whether a user restricted to `prefix` may receive at least some messages on `channel`.
pub fn may_subscribe(prefix: &[u8], channel: &[u8]) -> bool {
    may_receive(prefix, channel, prefix)
}

/// Returns the name against which permission to receive a message is checked: the key for a
/// keyspace notification, and otherwise the channel.
pub fn subject<'a>(channel: &'a [u8], payload: &'a [u8]) -> &'a [u8] {
    let after_header = |start: &[u8]| {
        let rest = channel.strip_prefix(start)?;
        rest[rest.iter().take_while(|byte| byte.is_ascii_digit()).count()..].strip_prefix(b"__:")
    };
    after_header(b"__keyspace@")
        .or_else(|| after_header(b"__keyevent@").map(|_| payload))
        .unwrap_or(channel)
}

// Keyspace notifications. Each command emits its events in the same order as Redis, and only once
// it can no longer fail.

impl Draft<'_> {
    /// Returns whether events of this class are published.
    #[inline]
    pub fn notifies(&self, class: Class) -> bool {
        self.events.has(class)
    }

    /// Publishes a keyspace event if its class is enabled. `key` must be the key of a current or
    /// former item, because a longer key would not fit in a channel name.
    #[inline]
    pub fn notify(&mut self, class: Class, event: &str, key: &[u8]) {
        if self.events.is_on() {
            let events = self.events;
            let place = (self.db(), key);
            events.announce((class, event), place, &mut |to, payload| self.publish(to, payload));
        }
    }

    /// Publishes the `new` event if `key` does not exist yet.
    ///
    /// This reads the state, which a *blind* command such as a plain `SET` normally does not need.
    /// While `new` events are enabled, the leader therefore runs blind commands like all others,
    /// against the state at the end of its log.
    #[cold]
    pub(super) fn notify_if_new(&mut self, key: &Bytes) {
        let is_new = match self.change_of(self.db(), key) {
            Some(changed) => changed.is_none(),
            None => self.stored(self.db(), key).is_none(),
        };
        if is_new {
            self.notify(Class::New, "new", key);
        }
    }

    /// Like [`Draft::put`], but also publishes `event` in the class of the item's type.
    ///
    /// # Errors
    /// Fails as [`Draft::put`] does.
    #[inline]
    pub fn put_and_notify(&mut self, event: &str, key: &Bytes, item: Item) -> Result<(), Reply> {
        let item_type = item.item_type;
        self.put(key, item).map(|()| self.notify(item_type.into(), event, key))
    }

    /// Like [`Draft::remove`], but also publishes the `del` event.
    pub fn delete(&mut self, key: &Bytes) -> bool {
        let existed = self.remove(key);
        if existed {
            self.notify(Class::Generic, "del", key);
        }
        existed
    }

    /// Publishes `expire` for an item that was stored with an expiry time. If that time has already
    /// passed, also publishes `expired`. The keystore normally publishes that event, but an item
    /// that has already expired is never stored there.
    #[inline]
    pub fn notify_expiry(&mut self, key: &[u8], expires_ms: Option<i64>) {
        if let Some(expires_ms) = expires_ms.filter(|_| self.events.is_on()) {
            self.notify(Class::Generic, "expire", key);
            if expires_ms < self.now_ms() {
                self.notify(Class::Expired, "expired", key);
            }
        }
    }
}
