//! Keyspace notifications. Each rule names its events, in Redis's order, once nothing can fail.

use bytes::Bytes;

use super::changes::Item;
use super::items::Draft;
use super::reply::Reply;
use crate::settings::Class;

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
