//! A port's options, and the configuration that its connections share.

use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::auth::cluster_key::ClusterKey;
use base::os::sync::locked;
use model::limits::{
    DEFAULT_MAX_BUFFER_BYTES, DEFAULT_MAX_CONNECTIONS, DEFAULT_MAX_VALUE_BYTES,
    MAX_FORWARDED_REPLY_BYTES, MAX_KEY_BYTES, MAX_PIPELINE_BYTES, MAX_STRING_BYTES,
    REQUEST_DEADLINE, SESSION_REFRESHED_AFTER, SESSION_RENEWED_AFTER, SESSION_TTL, Sizes,
};
use model::settings::{MAX_ITEM_SIZE, Options};
use model::version::NEWEST;
use tokio::net::TcpListener;

use crate::access::{
    Access, AccessError, AccessFiles, Directives, Entrances, Parameter, Proxies, ProxyPlace,
    UnixSocket, UnixSocketFile,
};
use crate::batch::RdbSource;
use crate::eviction::ClientMemory;
use crate::introspection::{Counters, ShardSource, most_clients};
use crate::isolation::Isolation;
use crate::polls::Acks;
use crate::polls::channels::Channels;
use crate::polls::channels::pending::PendingSubscriptions;
use crate::polls::tracking::Tracker;

/// The initial size of buffers.
pub(crate) const INITIAL_BYTES: usize = 4 * 1024;

/// The buffer for the replies of a batch begins with so many bytes for each request.
pub(crate) const USUAL_REPLY_BYTES: usize = 128;
/// A buffer that has grown above this size is not kept once it is empty.
pub const KEEP_BYTES: usize = 64 * 1024;

/// The connections of a port that [drains](PortConfig::drains) may begin batches for this long.
pub const DRAIN_WITHIN: Duration = Duration::from_secs(2);

/// A port that restarts waits up to this long for replies that are late, as behind a slow script.
pub const LATE_REPLIES_WITHIN: Duration = Duration::from_secs(7);

/// By default, a Redis client waits through an outage of up to this length. It ends before PHP's
/// timeout of a minute.
pub const MAX_PAUSE: Duration = Duration::from_secs(50);

// A write that is repeated for so long does not outlive its session.
const _: () = assert!(
    SESSION_REFRESHED_AFTER.as_secs()
        + SESSION_RENEWED_AFTER.as_secs()
        + MAX_PAUSE.as_secs()
        + 2 * REQUEST_DEADLINE.as_secs()
        < SESSION_TTL.as_secs()
);

/// The most that is written to one client before it is the others' turn. It takes a fraction of a
/// millisecond.
pub(crate) const QUANTUM_BYTES: usize = 256 * 1024;

/// Most threads by default. The loop cannot keep more of them busy.
const MAX_DEFAULT_THREADS: usize = 8;

/// Most threads.
const MAX_THREADS: usize = 64;

/// The options of a client port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortOptions {
    /// The threads that serve connections, with the caller's. 0: it follows the cores.
    pub threads: usize,
    /// Most connections. Further clients are told so, and closed.
    pub max_connections: usize,
    /// A connection is closed after this time without bytes from the client; `None` for never.
    pub idle_timeout: Option<Duration>,
    /// Most memory for unread replies and half-sent requests of all clients, in bytes.
    pub max_buffer_bytes: u64,
    /// The time limit for an answer. If there is none by then, the client gets an error.
    pub answer_within: Duration,
    /// Redis's clients wait for up to this long instead, and then get only errors that they know.
    pub max_pause: Option<Duration>,
    /// Requests that take longer are logged; `None` for none.
    pub log_slow: Option<Duration>,
    /// Clients may end this process by `shutdown`.
    pub allow_shutdown: bool,
    /// The files that decide about access.
    pub access: AccessFiles,
    /// The file with the checked directives of its host's redis.conf.
    pub directives: Option<PathBuf>,
    /// Where clients need no TLS, or do not get in.
    pub entrances: Entrances,
    /// The Unix socket at which clients are served, too.
    pub unix_socket: Option<UnixSocketFile>,
    /// The proxies that may name their clients by the PROXY protocol.
    pub proxies: Vec<ProxyPlace>,
}

impl Default for PortOptions {
    fn default() -> Self {
        PortOptions {
            threads: 1,
            max_connections: DEFAULT_MAX_CONNECTIONS,
            idle_timeout: None,
            max_buffer_bytes: DEFAULT_MAX_BUFFER_BYTES,
            answer_within: REQUEST_DEADLINE,
            max_pause: Some(MAX_PAUSE),
            log_slow: None,
            allow_shutdown: false,
            access: AccessFiles::default(),
            directives: None,
            entrances: Entrances::default(),
            unix_socket: None,
            proxies: Vec::new(),
        }
    }
}

/// The configuration of a port.
#[derive(Clone, Debug)]
pub struct PortConfig {
    /// The threads that serve connections, with the caller's.
    pub threads: usize,
    /// Most connections. Further clients are told so, and closed.
    pub max_connections: usize,
    /// The limit for values, unless the cluster has one: see [`Sizes::of`]. Longer ones are refused, and
    /// their data skipped.
    pub max_value_bytes: usize,
    /// Who gets in, and what they may do.
    pub access: Arc<Access>,
    /// A connection is closed after this time without bytes from the client; `None` for never.
    pub idle_timeout: Option<Duration>,
    /// Most memory for unread replies and half-sent requests of all clients, in bytes.
    pub max_buffer_bytes: u64,
    /// The time limit for an answer. If there is none by then, the client gets an error.
    pub answer_within: Duration,
    /// Redis's clients wait for up to this long instead, and then get only errors that they know.
    pub max_pause: Option<Duration>,
    /// Requests that take longer are logged; `None` for none.
    pub log_slow: Option<Duration>,
    /// Clients may end this process by `shutdown`.
    pub allow_shutdown: bool,
    /// The Unix socket at which clients are served, too.
    pub unix_socket: Option<Arc<UnixSocket>>,
    /// The TCP sockets at which they are served, beside the first.
    pub further_sockets: Vec<Arc<TcpListener>>,
    /// The proxies that may name their clients.
    pub proxies: Arc<Proxies>,
    /// Most bytes of waiting requests and unread replies of one client.
    pub max_pipeline_bytes: usize,
    /// The buffer sizes of its clients, while `maxmemory-clients` is set.
    pub client_memory: ClientMemory,
    /// The counters. Keep a clone to show them.
    pub counters: Arc<Counters>,
    /// Whether its node has long been without a leader.
    pub isolation: Isolation,
    /// What has become of the replies to its blocking pops.
    pub acks: Acks,
    /// The node's folder, in which it leaves those of `acks` that it could not send.
    pub dir: Option<Arc<Path>>,
    /// Who answers `SYNC`.
    pub rdb_source: Option<RdbSource>,
    /// Who knows the nodes for `CLUSTER`.
    pub shard_source: Option<Arc<dyn ShardSource>>,
    /// The hub of its subscribers.
    pub channels: Channels,
    /// It invalidates the caches of its clients.
    pub tracker: Tracker,
    /// The subscriptions that have not taken effect yet.
    pub pending_subscriptions: Arc<PendingSubscriptions>,
    /// At a shutdown, each connection goes on until it is idle, or moves to the next process. The
    /// service must work for [`DRAIN_WITHIN`] more.
    pub drains: bool,
    /// During a restart, each connection that waits for the service holds a weak reference to this.
    pub awaited_replies: Arc<()>,
}

impl PortConfig {
    /// Makes the configuration from `options`. Clients with `key` also get in. A Unix socket is bound
    /// now, which needs a runtime. `given` tells an item size that was set from the default.
    ///
    /// # Errors
    /// The file that cannot be read or understood.
    pub fn new(
        options: &PortOptions,
        key: &ClusterKey,
        (item_size, given): (usize, &Options),
    ) -> Result<Self, AccessError> {
        let is_set = item_size != DEFAULT_MAX_VALUE_BYTES || given.contains_key(MAX_ITEM_SIZE);
        let access = Access::load(options.access.clone(), key)?.with_entrances(options.entrances);
        let access = access.with_directives(Directives::read(options.directives.as_deref())?);
        let unix_socket = options.unix_socket.as_ref().map(UnixSocketFile::bind).transpose()?;
        Ok(PortConfig {
            unix_socket: unix_socket.map(Arc::new),
            max_value_bytes: if is_set { item_size } else { MAX_STRING_BYTES },
            ..PortConfig::of(options, access)
        })
    }

    fn of(options: &PortOptions, access: Access) -> Self {
        PortConfig {
            threads: threads_for(options.threads),
            unix_socket: None,
            further_sockets: Vec::new(),
            proxies: Arc::new(Proxies::new(options.proxies.clone())),
            max_connections: options.max_connections,
            idle_timeout: options.idle_timeout,
            max_buffer_bytes: options.max_buffer_bytes,
            answer_within: options.answer_within,
            max_pause: options.max_pause,
            log_slow: options.log_slow,
            allow_shutdown: options.allow_shutdown,
            access: Arc::new(access),
            max_value_bytes: MAX_STRING_BYTES,
            max_pipeline_bytes: MAX_PIPELINE_BYTES,
            client_memory: ClientMemory::default(),
            counters: Arc::default(),
            isolation: Isolation::default(),
            acks: Acks::default(),
            dir: None,
            rdb_source: None,
            shard_source: None,
            channels: Channels::default(),
            tracker: Tracker::default(),
            pending_subscriptions: Arc::default(),
            drains: false,
            awaited_replies: Arc::default(),
        }
    }

    /// Makes the counters show its limits.
    pub(crate) fn publish_limits(&self) {
        let counters = &self.counters;
        counters.slow().set(self.log_slow);
        let [slower_than, length] = [
            const { Parameter::named("slowlog-log-slower-than") },
            const { Parameter::named("slowlog-max-len") },
        ]
        .map(|it| self.access.directives.get(it));
        let logged = self.log_slow.map_or(-1, |from| from.as_micros() as i64);
        counters.slow_requests.set_limits(slower_than.unwrap_or(logged), length);
        *locked(&counters.access) = Arc::downgrade(&self.access);
        counters.max_connections.set(self.connection_limit() as u64);
        counters.threads.set(self.threads as u64);
        counters.max_buffer_bytes.set(self.max_buffer_bytes);
        counters.idle_timeout_s.set(self.idle_limit().map_or(0, |idle| idle.as_secs()));
        counters.allows_shutdown.set(self.allow_shutdown.into());
    }

    /// The most connections now.
    pub(crate) fn connection_limit(&self) -> usize {
        let Some(wanted) = self.access.directives.get(const { Parameter::named("maxclients") })
        else {
            return self.max_connections;
        };
        (wanted as usize).min(most_clients().max(self.max_connections))
    }

    /// The time after which an idle connection is closed now.
    #[inline]
    pub(crate) fn idle_limit(&self) -> Option<Duration> {
        match self.access.directives.get(const { Parameter::named("timeout") }) {
            None => self.idle_timeout,
            Some(seconds) => (seconds > 0).then(|| Duration::from_secs(seconds.unsigned_abs())),
        }
    }

    /// The longest value that is accepted now.
    #[inline]
    pub(crate) fn value_limit(&self) -> usize {
        self.access.max_value_bytes().unwrap_or(self.max_value_bytes)
    }

    /// The longest value in memcached's commands.
    pub(crate) fn item_size(&self) -> usize {
        Sizes::of(self.value_limit(), NEWEST).item
    }

    /// So many items fit into an answer between servers, with their keys and the rest of their lines.
    pub(crate) fn items_in_an_answer(&self) -> usize {
        (MAX_FORWARDED_REPLY_BYTES / (self.item_size() + 2 * MAX_KEY_BYTES)).max(1)
    }
}

impl Default for PortConfig {
    fn default() -> Self {
        PortConfig::of(&PortOptions::default(), Access::default())
    }
}

/// The number of threads for the option `threads`, with the loop's. 0 follows the cores that this
/// process may use, by its affinity and its cgroup.
fn threads_for(option: usize) -> usize {
    match option {
        0 => by_default(std::thread::available_parallelism().map_or(1, NonZero::get)),
        _ => option.min(MAX_THREADS),
    }
}

/// One core is left for the log's thread and the kernel.
fn by_default(cores: usize) -> usize {
    (cores - 1).clamp(1, MAX_DEFAULT_THREADS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_cores() {
        assert_eq!([1, 2, 3, 4, 8, 9, 96].map(by_default), [1, 1, 2, 3, 7, 8, 8]);
        assert_eq!([1, 5, 1000].map(threads_for), [1, 5, MAX_THREADS]);
    }
}
