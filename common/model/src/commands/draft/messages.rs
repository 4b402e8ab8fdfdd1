//! The messages of a transaction, and who may hear them.

use bytes::Bytes;

use super::budget::BYTES_PER_ITEM;
use super::changes::Item;
use super::effects::{Edit, Effect};
use super::items::Draft;
use super::reply::Reply;
use crate::limits::MAX_CHANNEL_BYTES;
use crate::operation::{Audience, CHANNELS_DB};
use crate::settings::Class;

impl Draft<'_> {
    /// Publishes a message if the transaction takes effect. The cluster must write format 4, and the
    /// channel's name must not exceed [`MAX_CHANNEL_BYTES`].
    pub fn publish(&mut self, channel: &[u8], payload: &[u8]) {
        self.publish_to(Audience::Channel, channel, payload);
    }

    /// Like [`Draft::publish`], for any audience.
    pub fn publish_to(&mut self, audience: Audience, channel: &[u8], payload: &[u8]) {
        assert!(channel.len() <= MAX_CHANNEL_BYTES, "no server could read the entry");
        self.charge(BYTES_PER_ITEM + channel.len() + payload.len());
        // Longer effects are refused as a whole.
        if self.messages.len() <= self.budget().effects_bytes {
            let edit = Edit::Publish(audience, payload);
            Effect { db: CHANNELS_DB, key: channel, edit }.encode(&mut self.messages);
        }
    }
}

/// Whether a user with this prefix may receive a message: its channel has the prefix, or it is a
/// keyspace notification about a key that has.
#[inline]
pub fn may_hear(prefix: &[u8], channel: &[u8], payload: &[u8]) -> bool {
    prefix.is_empty() || subject(channel, payload).starts_with(prefix)
}

/// Whether a user with this prefix may receive any message of a channel.
pub fn may_subscribe(prefix: &[u8], channel: &[u8]) -> bool {
    may_hear(prefix, channel, prefix)
}

/// The name that decides about the rights to a message.
pub fn subject<'a>(channel: &'a [u8], payload: &'a [u8]) -> &'a [u8] {
    let behind = |start: &[u8]| {
        let rest = channel.strip_prefix(start)?;
        rest[rest.iter().take_while(|byte| byte.is_ascii_digit()).count()..].strip_prefix(b"__:")
    };
    behind(b"__keyspace@").or_else(|| behind(b"__keyevent@").map(|_| payload)).unwrap_or(channel)
}

// Keyspace notifications. Each rule names its events, in Redis's order, once nothing can fail.

impl Draft<'_> {
    /// Whether the events of this class are published.
    #[inline]
    pub fn notifies(&self, class: Class) -> bool {
        self.events.has(class)
    }

    /// Publishes an event of a key, if the settings ask for its class. An item must have, or have
    /// had, that key: a longer one would not fit into the name of a channel.
    #[inline]
    pub fn notify(&mut self, class: Class, event: &str, key: &[u8]) {
        if self.events.is_on() {
            let events = self.events.in_format(self.version());
            let place = (self.db(), key);
            events.announce((class, event), place, &mut |to, payload| self.publish(to, payload));
        }
    }

    /// Publishes `new` if the key has no item yet. While that class is on, the leader gives even
    /// blind commands the state at the end of its log.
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

    /// Like [`Draft::put`], with an event in the class of the item's type.
    ///
    /// # Errors
    /// As [`Draft::put`].
    #[inline]
    pub fn put_as(&mut self, event: &str, key: &Bytes, item: Item) -> Result<(), Reply> {
        let item_type = item.item_type;
        self.put(key, item).map(|()| self.notify(item_type.into(), event, key))
    }

    /// Like [`Draft::remove`], with the event `del`.
    pub fn delete(&mut self, key: &Bytes) -> bool {
        let was_there = self.remove(key);
        if was_there {
            self.notify(Class::Generic, "del", key);
        }
        was_there
    }

    /// Tells of the expiry that an item was stored with. If that is over, the keystore never gets
    /// the item, and so cannot tell of its end.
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
