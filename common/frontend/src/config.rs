//! The options of a *port*, the part of a node that accepts and serves Redis and memcached clients.
//! A node builds one [`PortConfig`] from its [`PortOptions`], and each connection gets a clone.

use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::auth::cluster_key::ClusterKey;
use base::os::sync::locked;
use model::limits::{
    DEFAULT_MAX_BUFFER_BYTES, DEFAULT_MAX_CONNECTIONS, DEFAULT_MAX_VALUE_BYTES,
    MAX_FORWARDED_REPLY_BYTES, MAX_KEY_BYTES, MAX_PIPELINE_BYTES, MAX_STRING_BYTES,
    REQUEST_DEADLINE, SESSION_REFRESHED_AFTER, SESSION_RENEWED_AFTER, SESSION_TTL, SizeLimits,
};
use model::settings::{MAX_ITEM_SIZE, Options};
use tokio::net::TcpListener;

use crate::access::{
    Access, AccessError, AccessFiles, AnnounceOptions, Directives, Parameter, Proxies, ProxySource,
    SocketRules, UnixSocket, UnixSocketFile,
};
use crate::batch::RdbSource;
use crate::eviction::ClientMemory;
use crate::introspection::{
    CommandLog, Counters, DEFAULT_LARGE_BYTES, ShardSource, max_clients_for_fd_limit,
};
use crate::isolation::Isolation;
use crate::polls::Acks;
use crate::polls::channels::pending::PendingSubscriptions;
use crate::polls::channels::{Channels, OtherShards};
use crate::polls::tracking::Tracker;

/// The initial capacity of a connection's buffers.
pub(crate) const INITIAL_BYTES: usize = 4 * 1024;

/// The initial capacity of a batch's reply buffer, per request.
pub(crate) const TYPICAL_REPLY_BYTES: usize = 128;
/// The size up to which a connection's buffers count as small. No more than this is reserved for
/// one read, for one chunk of waiting input, or initially for the replies of a batch. If more than
/// this many bytes of a value are still to be read, the connection must first get a permit (see
/// `task/large_requests.rs`).
pub const SMALL_BUFFER_BYTES: usize = 64 * 1024;

/// How long the connections of a [draining](PortConfig::drains) port may start new batches.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a restarting port waits for late replies, such as those delayed by a slow script.
pub const LATE_REPLY_TIMEOUT: Duration = Duration::from_secs(7);

/// The default limit on how long a Redis client waits through an outage. It is chosen to be below
/// PHP's one-minute timeout.
pub const MAX_PAUSE: Duration = Duration::from_secs(50);

// A *session* is the cluster's record of which writes have been executed, and keeps a retried write
// from running twice. Ensure that it cannot expire while a write is retried for `MAX_PAUSE`.
const _: () = assert!(
    SESSION_REFRESHED_AFTER.as_secs()
        + SESSION_RENEWED_AFTER.as_secs()
        + MAX_PAUSE.as_secs()
        + 2 * REQUEST_DEADLINE.as_secs()
        < SESSION_TTL.as_secs()
);

/// The maximum number of bytes written to one client before yielding to others. Writing this much
/// takes a fraction of a millisecond.
///
/// This is 256 KiB plus 4 KiB, so that 256 KiB of values and their protocol headers fit in a single
/// write.
pub(crate) const QUANTUM_BYTES: usize = 260 * 1024;

/// The maximum default thread count. The node's main loop cannot keep more threads busy.
const MAX_DEFAULT_THREADS: usize = 8;

/// The upper bound on an explicitly configured thread count.
const MAX_THREADS: usize = 64;

/// The options of a client port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortOptions {
    /// The number of threads that serve connections, including the caller's. 0 derives it from the
    /// number of cores.
    pub threads: usize,
    /// The maximum number of connections. Further clients get an error and are disconnected.
    pub max_connections: usize,
    /// How long a client may be idle before its connection is closed. `None` means no limit.
    pub idle_timeout: Option<Duration>,
    /// The memory limit in bytes for the unread replies and partial requests of all clients
    /// together.
    pub max_buffer_bytes: u64,
    /// The time limit for a reply, after which the client gets an error.
    pub answer_within: Duration,
    /// If set, Redis clients wait up to this long during an outage, instead of `answer_within`.
    /// After that they get only errors that Redis itself would send, such as `LOADING`.
    pub max_pause: Option<Duration>,
    /// Requests that take longer than this are logged. `None` disables the log.
    pub log_slow: Option<Duration>,
    /// Whether the log and traces may contain keys.
    pub logs_keys: bool,
    /// Whether clients may stop this process with `shutdown`.
    pub allow_shutdown: bool,
    /// The files that control access to the port.
    pub access: AccessFiles,
    /// The file that holds the validated directives of the host's redis.conf.
    pub directives: Option<PathBuf>,
    /// Which sockets allow plaintext, and which are closed to clients.
    pub entrances: SocketRules,
    /// How the nodes are named to Redis Cluster clients.
    pub announce: AnnounceOptions,
    /// A Unix socket on which clients are served in addition to TCP.
    pub unix_socket: Option<UnixSocketFile>,
    /// The proxies that may report client addresses through the PROXY protocol.
    pub proxies: Vec<ProxySource>,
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
            logs_keys: false,
            allow_shutdown: false,
            access: AccessFiles::default(),
            directives: None,
            entrances: SocketRules::default(),
            announce: AnnounceOptions::default(),
            unix_socket: None,
            proxies: Vec::new(),
        }
    }
}

/// The configuration and shared state of a running port.
#[derive(Clone, Debug)]
pub struct PortConfig {
    /// The number of threads that serve connections, including the caller's.
    pub threads: usize,
    /// The maximum number of connections. Further clients get an error and are disconnected.
    pub max_connections: usize,
    /// The maximum value size unless the cluster sets one (see [`SizeLimits::new`]). Larger values
    /// are refused and their data is skipped.
    pub max_value_bytes: usize,
    /// The port's authentication and authorization rules.
    pub access: Arc<Access>,
    /// How long a client may be idle before its connection is closed. `None` means no limit.
    pub idle_timeout: Option<Duration>,
    /// The memory limit in bytes for the unread replies and partial requests of all clients
    /// together.
    pub max_buffer_bytes: u64,
    /// The time limit for a reply, after which the client gets an error.
    pub answer_within: Duration,
    /// If set, Redis clients wait up to this long during an outage, instead of `answer_within`.
    /// After that they get only errors that Redis itself would send, such as `LOADING`.
    pub max_pause: Option<Duration>,
    /// Requests that take longer than this are logged. `None` disables the log.
    pub log_slow: Option<Duration>,
    /// Whether the log and traces may contain keys.
    pub logs_keys: bool,
    /// Whether clients may stop this process with `shutdown`.
    pub allow_shutdown: bool,
    /// A Unix socket on which clients are served in addition to TCP.
    pub unix_socket: Option<Arc<UnixSocket>>,
    /// Additional TCP listeners on which clients are served.
    pub extra_listeners: Vec<Arc<TcpListener>>,
    /// The proxies that may report client addresses.
    pub proxies: Arc<Proxies>,
    /// The limit in bytes on the queued requests and unread replies of one client.
    pub max_pipeline_bytes: usize,
    /// The buffer sizes of the port's clients, tracked while `maxmemory-clients` is set.
    pub client_memory: ClientMemory,
    /// The port's counters. Keep a clone to report them.
    pub counters: Arc<Counters>,
    /// Whether the port's node has been without a leader for a long time.
    pub isolation: Isolation,
    /// The queue of reports that tell the cluster whether the replies to blocking pops reached
    /// their clients.
    pub acks: Acks,
    /// The node's directory, where the port saves any `acks` that it could not send.
    pub dir: Option<Arc<Path>>,
    /// The source of the RDB files that `SYNC` sends.
    pub rdb_source: Option<RdbSource>,
    /// The source of the node list that `CLUSTER` reports.
    pub shard_source: Option<Arc<dyn ShardSource>>,
    /// The links over which the Pub/Sub hub reaches other shards. Only a load balancer has them.
    pub other_shards: Option<Arc<dyn OtherShards>>,
    /// The port's Pub/Sub hub.
    pub channels: Channels,
    /// The tracker that sends cache invalidations to the port's clients.
    pub tracker: Tracker,
    /// The subscriptions that have not taken effect yet.
    pub pending_subscriptions: Arc<PendingSubscriptions>,
    /// Whether the port drains at shutdown, meaning that each connection continues until it is idle
    /// or moves to the next process. The service must then keep working for another
    /// [`DRAIN_TIMEOUT`].
    pub drains: bool,
    /// During a restart, each connection that is waiting for the service holds a weak reference to
    /// this, so the weak count is the number of such connections.
    pub awaited_replies: Arc<()>,
}

impl PortConfig {
    /// Builds the configuration from `options`. Clients that have the cluster key `key` are also
    /// admitted. Any Unix socket is bound immediately, which requires a tokio runtime. `given` is
    /// used to distinguish an explicitly set `item_size` from the default.
    ///
    /// # Errors
    /// Fails if a file cannot be read or parsed, or if the Unix socket cannot be bound.
    pub fn new(
        options: &PortOptions,
        key: &ClusterKey,
        (item_size, given): (usize, &Options),
    ) -> Result<Self, AccessError> {
        let is_set = item_size != DEFAULT_MAX_VALUE_BYTES || given.contains_key(MAX_ITEM_SIZE);
        let access = Access::load(options.access.clone(), key)?.with_entrances(options.entrances);
        let access = access.with_announce_options(options.announce.clone());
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
            extra_listeners: Vec::new(),
            proxies: Arc::new(Proxies::new(options.proxies.clone())),
            max_connections: options.max_connections,
            idle_timeout: options.idle_timeout,
            max_buffer_bytes: options.max_buffer_bytes,
            answer_within: options.answer_within,
            max_pause: options.max_pause,
            log_slow: options.log_slow,
            logs_keys: options.logs_keys,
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
            other_shards: None,
            channels: Channels::default(),
            tracker: Tracker::default(),
            pending_subscriptions: Arc::default(),
            drains: false,
            awaited_replies: Arc::default(),
        }
    }

    /// Copies the port's current limits into its counters.
    pub(crate) fn publish_limits(&self) {
        let counters = &self.counters;
        counters.slow().set_threshold(self.log_slow);
        counters.slow().set_logs_keys(self.logs_keys);
        let [slower_than, length] = [
            const { Parameter::named("slowlog-log-slower-than") },
            const { Parameter::named("slowlog-max-len") },
        ]
        .map(|it| self.access.directives.get(it));
        let logged = self.log_slow.map_or(-1, |from| from.as_micros() as i64);
        counters.slow_requests.log.set_limits(slower_than.unwrap_or(logged), length);
        let set_limits = |log: &CommandLog, [larger_than, length]: [Parameter; 2]| {
            let bytes = self.access.directives.get(larger_than).unwrap_or(DEFAULT_LARGE_BYTES);
            log.set_limits(bytes, self.access.directives.get(length));
        };
        set_limits(
            &counters.large_requests.requests,
            [
                const { Parameter::named("commandlog-request-larger-than") },
                const { Parameter::named("commandlog-large-request-max-len") },
            ],
        );
        set_limits(
            &counters.large_requests.replies,
            [
                const { Parameter::named("commandlog-reply-larger-than") },
                const { Parameter::named("commandlog-large-reply-max-len") },
            ],
        );
        *locked(&counters.access) = Arc::downgrade(&self.access);
        counters.max_connections.set(self.connection_limit() as u64);
        counters.threads.set(self.threads as u64);
        counters.max_buffer_bytes.set(self.max_buffer_bytes);
        counters.idle_timeout_s.set(self.idle_limit().map_or(0, |idle| idle.as_secs()));
        counters.allows_shutdown.set(self.allow_shutdown.into());
    }

    /// Returns the current connection limit, taking `maxclients` into account.
    pub(crate) fn connection_limit(&self) -> usize {
        let Some(wanted) = self.access.directives.get(const { Parameter::named("maxclients") })
        else {
            return self.max_connections;
        };
        (wanted as usize).min(max_clients_for_fd_limit().max(self.max_connections))
    }

    /// Returns the current idle timeout, taking the `timeout` directive into account.
    #[inline]
    pub(crate) fn idle_limit(&self) -> Option<Duration> {
        match self.access.directives.get(const { Parameter::named("timeout") }) {
            None => self.idle_timeout,
            Some(seconds) => (seconds > 0).then(|| Duration::from_secs(seconds.unsigned_abs())),
        }
    }

    /// Returns the current maximum value size.
    #[inline]
    pub(crate) fn value_limit(&self) -> usize {
        self.access.max_value_bytes().unwrap_or(self.max_value_bytes)
    }

    /// Returns the maximum value size for memcached's commands.
    pub(crate) fn item_size(&self) -> usize {
        SizeLimits::new(self.value_limit()).item
    }

    /// Returns how many maximum-size items fit in one reply between servers, including their keys
    /// and header lines.
    pub(crate) fn max_items_per_reply(&self) -> usize {
        (MAX_FORWARDED_REPLY_BYTES / (self.item_size() + 2 * MAX_KEY_BYTES)).max(1)
    }
}

impl Default for PortConfig {
    fn default() -> Self {
        PortConfig::of(&PortOptions::default(), Access::default())
    }
}

/// Resolves the `threads` option to a thread count, which includes the main loop's thread. 0
/// derives the count from the cores that this process may use according to its affinity and cgroup.
fn threads_for(option: usize) -> usize {
    match option {
        0 => default_threads(std::thread::available_parallelism().map_or(1, NonZero::get)),
        _ => option.min(MAX_THREADS),
    }
}

/// Returns the default thread count, which leaves one core for the log thread and the kernel.
fn default_threads(cores: usize) -> usize {
    (cores - 1).clamp(1, MAX_DEFAULT_THREADS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_thread_count_depends_on_cores() {
        assert_eq!([1, 2, 3, 4, 8, 9, 96].map(default_threads), [1, 1, 2, 3, 7, 8, 8]);
        assert_eq!([1, 5, 1000].map(threads_for), [1, 5, MAX_THREADS]);
    }
}
