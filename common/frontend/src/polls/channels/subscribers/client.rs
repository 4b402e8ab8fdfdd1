//! One subscriber of a port's hub, and the output that waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use bytes::Bytes;
use model::item::EventId;
use model::limits::{MAX_ITEM_BYTES, MAX_UNREAD_MESSAGE_BYTES};
use protocol::Topic;

use super::FeedId;

/// The reason why a hub dropped a subscriber.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DropReason {
    /// The subscriber has too many unread messages.
    #[error("it has too many unread messages: read faster, or publish less")]
    Behind,
    /// The ring no longer holds the port's next message.
    #[error(
        "the cluster no longer has the next messages for this node: check the link between them"
    )]
    PortBehind,
    /// One log entry published more than `MAX_ENTRY_MESSAGE_BYTES` of messages, so the ring omitted
    /// some, including messages for a topic of this subscriber.
    #[error("one transaction has published too much for it: publish less at once")]
    Flooded,
    /// The port has reached its limit on subscriptions.
    #[error("this node has too many subscriptions: use patterns, or more load balancers")]
    PortFull,
    /// The port has reached its limit on `CLIENT TRACKING` prefixes.
    #[error("this node tracks too many prefixes: use fewer, or more load balancers")]
    TooManyPrefixes,
}

/// The pending output of a subscriber.
#[derive(Default, Debug)]
pub struct Mail {
    /// Encoded messages and replies, which other clients may share.
    pub pieces: Vec<Bytes>,
    /// This client's share of the memory used by `pieces`.
    pub share_bytes: usize,
    /// Whether a subscription change is still pending.
    pub is_changing: bool,
    /// Whether the client has any subscription. Meaningful only if no change is pending.
    pub is_subscribed: bool,
}

#[derive(Default)]
pub(in crate::polls::channels) struct Client {
    /// The prefix to which the user's keys and channels are limited, or empty if there is no such
    /// limit. The client receives only messages whose channel starts with it, or keyspace
    /// notifications whose key does.
    pub(in crate::polls::channels) prefix: Bytes,
    pub(in crate::polls::channels) is_resp3: bool,
    /// The client's subscriptions, including those that are admitted but not confirmed yet.
    pub(super) topics: BTreeSet<Topic>,
    pub(super) mail: Mail,
    /// The size of the output queued since the client last took its mail.
    pub(super) unread_bytes: usize,
    /// Replaces [`MAX_UNREAD_MESSAGE_BYTES`] as the limit for `unread_bytes`.
    pub(in crate::polls::channels) max_unread_bytes: Option<usize>,
    pub(in crate::polls::channels) dismissal: Option<DropReason>,
    pub(in crate::polls::channels) waker: Option<Waker>,
    /// For each feed, the position up to which the previous process delivered this client's
    /// messages.
    pub(super) inherited: BTreeMap<FeedId, EventId>,
}

impl Client {
    #[inline]
    pub(in crate::polls::channels) fn inherited_position(&self, feed: FeedId) -> EventId {
        self.inherited.get(&feed).copied().unwrap_or_default()
    }

    /// Queues encoded output for the client, or dismisses the client if it has fallen too far
    /// behind. `share_bytes` is its share of the memory of `piece`.
    #[inline]
    pub(in crate::polls::channels) fn post(&mut self, piece: Bytes, share_bytes: usize) {
        if self.unread_bytes > self.max_unread_bytes.unwrap_or(MAX_UNREAD_MESSAGE_BYTES) {
            self.dismiss(DropReason::Behind);
        }
        if self.dismissal.is_none() {
            if self.mail.pieces.is_empty() {
                self.wake();
            }
            // Cap the size that a piece counts for, so that one large message does not by itself
            // make the client appear to be behind.
            self.unread_bytes += piece.len().min(MAX_ITEM_BYTES);
            self.mail.share_bytes += share_bytes;
            self.mail.pieces.push(piece);
        }
    }

    pub(super) fn dismiss(&mut self, why: DropReason) {
        self.dismissal.get_or_insert(why);
        self.mail = Mail::default();
        self.wake();
    }

    fn wake(&self) {
        self.waker.iter().for_each(Waker::wake_by_ref);
    }
}
