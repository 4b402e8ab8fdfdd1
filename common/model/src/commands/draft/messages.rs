//! The messages of a transaction, and who may hear them.

use super::budget::BYTES_PER_ITEM;
use super::effects::{Edit, Effect};
use super::items::Draft;
use crate::limits::MAX_CHANNEL_BYTES;
use crate::operation::{Audience, CHANNELS_DB};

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
