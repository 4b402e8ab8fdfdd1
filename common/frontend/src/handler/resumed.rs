//! The handler state that is handed over to the node's next process. When a node restarts, the old
//! process passes its open client sockets to the new one, each with a [`SavedConnection`], so that
//! the clients stay connected.

use std::time::Duration;

use protocol::Protocol;
use serde::{Deserialize, Serialize};

use crate::access::Gate;
use crate::commands::SavedCommands;
use crate::polls::channels::{Channels, SavedSubscriber, Subscriber};

/// The saved state of a client's connection. The next process reads it as JSON.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SavedConnection {
    #[serde(rename = "codec")]
    pub(super) decoder: SavedDecoder,
    /// The client's name and password, which the next process checks against its own rules.
    pub(super) credentials: Option<(Vec<u8>, Vec<u8>)>,
    /// Set if the input begins with a blocking command. Holds that command's remaining timeout.
    pub(super) wait_left: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) subscriptions: Option<SavedSubscriber>,
    /// Whether the client receives redirected invalidations, for keys that the next process does
    /// not know.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_target: bool,
    /// Collects the messages for `subscriptions` until the connection starts running.
    #[serde(skip)]
    pub(super) subscriber: Option<Subscriber>,
}

/// The state of a decoder between two requests.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum SavedDecoder {
    /// memcached's protocols have no state to save.
    Memcached,
    Resp(SavedCommands),
}

impl SavedConnection {
    /// Creates a saved state that contains only the decoder and the login.
    pub(super) fn new(decoder: SavedDecoder, gate: &Gate) -> Self {
        SavedConnection {
            decoder,
            credentials: gate.credentials(),
            wait_left: None,
            subscriptions: None,
            is_target: false,
            subscriber: None,
        }
    }

    pub(crate) fn protocol(&self) -> Protocol {
        match self.decoder {
            SavedDecoder::Memcached => Protocol::Memcached,
            SavedDecoder::Resp(_) => Protocol::Resp,
        }
    }

    /// Registers the saved subscriptions with this process's hub. See [`Channels::adopt`].
    pub(crate) fn subscribe(&mut self, channels: &Channels) {
        self.subscriber = self.subscriptions.as_mut().map(|it| channels.adopt(it));
    }
}
