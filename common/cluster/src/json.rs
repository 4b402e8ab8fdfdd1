//! Non-generic JSON codecs for the large messages, so that each is compiled only once.
//!
//! `serde_json::from_slice` is generic, so every crate that calls it compiles its own copy of a
//! message's parser, which is about half a megabyte of code for a [`Report`]. Calling the methods
//! of [`Json`] avoids that.

use crate::control::{Report, ToLb, ToPeer, ToServer};
use crate::overview::Overview;
use crate::shards::Greeting;
use crate::spread_audit::AuditReport;
use crate::status::{ClusterEvent, Status};

/// A message that is encoded as JSON.
pub trait Json: Sized {
    /// Parses a message.
    ///
    /// # Errors
    /// Fails if `text` is not valid JSON for this message type.
    fn from_json(text: &[u8]) -> serde_json::Result<Self>;

    /// Encodes the message. This cannot fail, because messages contain only names, numbers and
    /// strings.
    fn to_json(&self) -> String;
}

macro_rules! codecs {
    ($($message:ty),*) => {$(
        impl Json for $message {
            #[inline(never)]
            fn from_json(text: &[u8]) -> serde_json::Result<Self> {
                serde_json::from_slice(text)
            }

            #[inline(never)]
            fn to_json(&self) -> String {
                serde_json::to_string(self).unwrap_or_default()
            }
        }
    )*};
}

codecs!(
    ToLb,
    ToServer,
    ToPeer,
    Report,
    Greeting,
    Overview,
    Status,
    Vec<ClusterEvent>,
    Option<AuditReport>
);
