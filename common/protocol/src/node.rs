//! What a codec needs of its node, for the commands that are about the node and its other clients.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use model::commands::Spec;
use model::transaction::Reply;

use super::tracking::TrackingOptions;

/// The node of a connection.
pub trait Node: Debug + Send + Sync {
    /// The id of the connection.
    fn client_id(&self) -> u64;

    /// Whether the cluster's users are known. Until then, anybody may seem to have all rights.
    fn knows_users(&self) -> bool;

    /// Whether it answers `CLUSTER`.
    fn is_cluster_enabled(&self) -> bool;

    /// Takes what other clients may see of the connection.
    fn show(&self, state: ClientState);

    /// Runs a subcommand whose verb is [`Node`](model::commands::Verb::Node), with its arguments.
    fn answer(&self, spec: &Spec, arguments: &[&[u8]]) -> Reply;

    /// A flag that is set while the node has monitors.
    fn is_monitored(&self) -> Arc<AtomicBool>;

    /// Shows a command of this connection to them.
    fn show_command(&self, db: u8, words: &mut dyn ExactSizeIterator<Item = &[u8]>);

    /// Makes this connection a monitor.
    ///
    /// # Errors
    /// The node has too many.
    fn start_monitoring(&self) -> Result<(), Reply>;

    /// Makes it an ordinary connection again.
    fn stop_monitoring(&self);

    /// Whether there is a connection with this id, and this one may send it invalidations.
    fn may_redirect_to(&self, id: u64) -> bool;

    /// Whether these sections of `INFO` have any field that only a server knows.
    fn needs_server(&self, sections: &[&[u8]]) -> bool;

    /// Puts the node's own fields into what a server has answered to `INFO`.
    fn complete_info(&self, sections: &[&[u8]], of_server: &str) -> String;
}

/// What a client has chosen for its connection.
#[derive(Clone, Default, Debug)]
pub struct ClientState {
    /// Its name.
    pub name: Bytes,
    /// The name of its library.
    pub library: Bytes,
    /// The version of that.
    pub library_version: Bytes,
    /// The version of RESP. 0 if the client has not spoken it.
    pub resp: u8,
    /// The selected database.
    pub db: u8,
    /// Whether it has chosen `CLIENT NO-TOUCH`.
    pub peeks: bool,
    /// The number of keys that it watches.
    pub watched: usize,
    /// The number of commands since `MULTI`.
    pub queued: Option<usize>,
    /// The memory for `MULTI` and `WATCH`.
    pub queued_bytes: usize,
    /// Whether it has sent `MONITOR`.
    pub is_monitor: bool,
    /// The numbers of its channels, patterns and shard channels.
    pub subscriptions: [usize; 3],
    /// Set while it tracks keys.
    pub tracking: Option<Arc<TrackingOptions>>,
    /// Whether the connection to which it redirects invalidations is gone.
    pub has_broken_redirect: bool,
}

impl ClientState {
    /// Whether it has any subscription.
    pub fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}
