//! The counters and measurements of a port.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use base::os::sync::locked;
use base::os::time::unix_ms;
use base::telemetry::commands::{CommandStats, ErrorStats};
use base::telemetry::histogram::Histogram;
use base::telemetry::vitals::Vitals;
use cluster::control::WrittenToDisk;
use model::commands::draft::Baseline;
use model::settings::Conflict;
use model::settings::directives::REDACTED;
use model::transaction::Reply;

use super::acl_log::AclLog;
use super::awaited_keys::AwaitedKeys;
use super::client_pause::ClientPause;
use super::clients::Clients;
use super::monitors::Monitors;
use super::slow_log::SlowLog;
use super::slow_requests::SlowRequests;
use crate::access::{Access, ClientAddress};

/// The password of the last `CONFIG SET requirepass` at a port. The cluster has only its hash.
#[derive(Default)]
pub(super) struct LastPassword(pub(super) Mutex<Vec<u8>>);

impl std::fmt::Debug for LastPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(REDACTED)
    }
}

/// A number that threads share. It orders nothing else.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn sub(&self, less: u64) {
        self.0.fetch_sub(less, Ordering::Relaxed);
    }
}

/// When the counters were made.
#[derive(Debug)]
pub(super) struct Started(pub(super) Instant);

impl Default for Started {
    fn default() -> Self {
        Started(Instant::now())
    }
}

/// Defines the counters, with a function that reads each of these numbers.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident)*) => {
        /// Totals since the start, and the current connections. They are only for display: reads
        /// are relaxed, so several values may not fit together exactly.
        #[derive(Debug, Default)]
        pub struct Counters {
            $(pub(crate) $name: Counter,)*
            request_ns: Counter,
            sync_ns: Counter,
            request_times: Histogram,
            sync_times: Histogram,
            pub(super) user_us: Counter,
            pub(super) system_us: Counter,
            /// Only its fields about checkpoints are set.
            checkpoints: Mutex<WrittenToDisk>,
            is_checkpointing: Counter,
            pub(crate) needs_login: Counter,
            pub(crate) allows_shutdown: Counter,
            pub(crate) open_to_all: Counter,
            pub(crate) closed_because: Mutex<Option<String>>,
            /// The address and the time of the last `PSYNC`.
            pub(crate) last_replica: Mutex<Option<(IpAddr, Instant)>>,
            /// The memory that the cgroup uses, and its limit.
            pub(super) cgroup: Mutex<Option<(u64, u64)>>,
            pub(crate) access: Mutex<Weak<Access>>,
            pub(super) disk_free_bytes: Mutex<Option<u64>>,
            slow: SlowLog,
            pub(crate) slow_requests: SlowRequests,
            pub(crate) commands: CommandStats,
            /// The calls that `CONFIG RESETSTAT` has taken out of `commands`.
            pub(super) forgotten_calls: Counter,
            pub(crate) error_stats: ErrorStats,
            pub(super) connections: Clients,
            pub(super) monitors: Monitors,
            pub(super) acl_log: AclLog,
            pub(crate) client_pause: ClientPause,
            pub(super) last_password: LastPassword,
            pub(super) started: Started,
            pub(crate) awaited_keys: Mutex<AwaitedKeys>,
            /// The listening sockets, as `INFO` shows them.
            pub(crate) listeners: OnceLock<Vec<String>>,
            /// The addresses of the connected clients, each with its number of connections.
            pub(crate) clients: Mutex<BTreeMap<ClientAddress, usize>>,
            pub(super) stats_baseline: Baseline,
            pub(super) info_baseline: Baseline,
        }

        impl Counters {
            $($(#[$doc])* pub fn $name(&self) -> u64 {
                self.$name.get()
            })*
        }
    };
}

counters! {
    /// How many connections are open now.
    current_connections
    /// How many clients wait in a blocking command now.
    waiters
    /// How many clients have subscriptions to channels now.
    subscribers
    /// How many keys are tracked for the caches of clients now.
    tracked_keys
    /// The same, with each key once for each of its clients.
    tracked_items
    /// How many prefixes are tracked now.
    tracked_prefixes
    /// How many connections were served, including the open ones.
    total_connections
    /// How many connections were turned away above the limit.
    rejected_connections
    /// The limit for the number of connections.
    max_connections
    /// The threads that serve connections.
    threads
    /// Bytes read from clients.
    bytes_read
    /// Bytes written to clients.
    bytes_written
    /// How many logins were tried, including the failed ones.
    logins
    /// How many logins had a wrong name or password.
    failed_logins
    /// How many requests were answered with `SERVER_ERROR`, or the same in another protocol.
    errors
    /// The memory of the process in bytes; 0 before the first measurement.
    resident_bytes
    /// The memory of the machine or the limit of the cgroup, in bytes; 0 if that is unknown.
    usable_bytes
    /// The disk space of its files in bytes; 0 before the first measurement.
    disk_bytes
    /// Bytes of entries that were written to the log.
    log_written_bytes
    /// The disk space of the log in bytes.
    log_bytes
    /// How many segments the log has.
    log_segments
    /// The memory that slow clients take: unread replies and half-sent requests, in bytes.
    buffer_bytes
    /// The limit for that memory, in bytes.
    max_buffer_bytes
    /// Bytes of stored values that were replaced or deleted while something else, such as an unread
    /// reply, still referred to them. It only grows, except at a start from other data.
    replaced_bytes
    /// How many slow clients were cut off because of the limit for their memory.
    cut_off_connections
    /// The longest accepted value in bytes.
    max_value_bytes
    /// Seconds after which an idle connection is closed; 0: never.
    idle_timeout_s
    /// The number of the TCP port.
    tcp_port
    /// How many requests came in memcached's protocols.
    memcached_requests
    /// The recent rate of all requests.
    requests_per_second
    /// The recent rate of bytes from clients.
    read_per_second
    /// The recent rate of bytes to clients.
    written_per_second
    /// How often clients' sockets were read.
    socket_reads
    /// How often they were written to.
    socket_writes
    /// Those of the clients that were cut off because all together took too much memory.
    evicted_connections
    /// How many clients were disconnected because of `client-query-buffer-limit`.
    query_limit_disconnections
    /// How many RDB files were begun for `SYNC`.
    rdb_files
    /// Their bytes.
    rdb_bytes
    /// The recent rate of those.
    rdb_bytes_per_second
}

/// The newest batch has a weight of one in this many in the moving average.
const BATCHES: u64 = 256;
/// The same for syncs of the log.
const SYNCS: u64 = 16;

impl Counters {
    /// The entries of `SLOWLOG GET`, of all users. They have keys and values.
    pub fn all_slow_requests(&self) -> Vec<Reply> {
        self.slow_requests.of_all_users()
    }

    /// Has all connections of the port polled.
    pub(crate) fn wake_connections(&self) {
        self.connections.all().iter().for_each(|client| client.wake());
    }

    pub(crate) fn logged_in(&self, succeeded: bool) {
        self.logins.add(1);
        self.failed_logins.add(u64::from(!succeeded));
    }

    /// How many requests came, in all protocols.
    pub(super) fn requests(&self) -> u64 {
        self.commands.all().iter().map(|calls| calls.count()).sum::<u64>()
            + self.forgotten_calls.get()
            + self.memcached_requests()
    }

    /// Microseconds from the reading of a request to its answer, as a moving average.
    pub fn request_us(&self) -> u64 {
        self.request_ns.get() / 1000
    }

    /// Microseconds for a write to the log with its sync, as a moving average.
    pub fn sync_us(&self) -> u64 {
        self.sync_ns.get() / 1000
    }

    /// How long the requests took, from reading them to their answers. All requests of a batch take
    /// the same time.
    pub fn request_times(&self) -> &Histogram {
        &self.request_times
    }

    /// How long the writes to the log took, with their syncs.
    pub fn sync_times(&self) -> &Histogram {
        &self.sync_times
    }

    /// Records the duration of a durable write to the log.
    pub fn synced(&self, after: Duration) {
        average(&self.sync_ns, after, SYNCS);
        self.sync_times.add(after, 1);
    }

    /// Records how much was written to the log so far, the disk space that it takes, and the number
    /// of its segments.
    pub fn set_log(&self, written_bytes: u64, bytes: u64, segments: u64) {
        self.log_written_bytes.set(written_bytes);
        self.log_bytes.set(bytes);
        self.log_segments.set(segments);
    }

    /// Whether a checkpoint is being written.
    pub fn is_checkpointing(&self) -> bool {
        self.is_checkpointing.get() != 0
    }

    /// Records that the writing of a checkpoint begins or ends.
    pub fn set_checkpointing(&self, is_checkpointing: bool) {
        self.is_checkpointing.set(is_checkpointing.into());
    }

    /// Records a checkpoint of so many bytes that has just become complete.
    pub fn checkpointed(&self, bytes: u64, took: Duration) {
        let mut written = locked(&self.checkpoints);
        written.checkpoints += 1;
        written.checkpoint_at_ms = unix_ms();
        written.checkpoint_took_ms = took.as_millis() as u64;
        written.checkpoint_bytes = bytes;
    }

    /// The Unix time of the last checkpoint of this process; 0 if there was none.
    pub fn checkpoint_at_ms(&self) -> u64 {
        locked(&self.checkpoints).checkpoint_at_ms
    }

    /// What the server has written to its log and its checkpoints.
    pub fn written_to_disk(&self) -> WrittenToDisk {
        WrittenToDisk {
            log_written_bytes: self.log_written_bytes(),
            log_syncs: self.sync_times.durations().count(),
            log_bytes: self.log_bytes(),
            log_segments: self.log_segments(),
            ..*locked(&self.checkpoints)
        }
    }

    /// The limits and expiry dates of this process.
    pub fn vitals(&self) -> Vitals {
        let cgroup = *locked(&self.cgroup);
        let access = locked(&self.access).upgrade();
        Vitals {
            cgroup_used_bytes: cgroup.map(|(used, _)| used),
            cgroup_limit_bytes: cgroup.map(|(_, limit)| limit),
            disk_free_bytes: *locked(&self.disk_free_bytes),
            max_connections: self.max_connections(),
            waiters: self.waiters(),
            subscribers: self.subscribers(),
            refused_replica: self.refused_replica(),
            ..access.map(|access| access.vitals()).unwrap_or_default()
        }
    }

    /// Whether slow clients take more memory than they may.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.buffer_bytes() > self.max_buffer_bytes()
    }

    /// Records how many bytes of stored values were replaced or deleted while still in use.
    pub fn set_replaced_bytes(&self, bytes: u64) {
        self.replaced_bytes.set(bytes);
    }

    /// Whether clients must log in.
    pub fn needs_login(&self) -> bool {
        self.needs_login.get() != 0
    }

    /// Whether everybody on other hosts who reaches the port can read and write everything.
    pub fn open_to_all(&self) -> bool {
        self.open_to_all.get() != 0
    }

    /// The free room on the disk of the node's files, once that is measured.
    pub fn disk_free_bytes(&self) -> Option<u64> {
        *locked(&self.disk_free_bytes)
    }

    /// A replica of Redis tries each second.
    pub(crate) fn refused_replica(&self) -> Option<IpAddr> {
        locked(&self.last_replica)
            .filter(|(_, at)| at.elapsed().as_secs() < 60)
            .map(|(from, _)| from)
    }

    /// The directives of the port's host that clients have overridden.
    pub fn overridden(&self) -> Vec<Conflict> {
        let access = locked(&self.access).upgrade();
        access.map(|it| it.overridden(&it.settings())).unwrap_or_default()
    }

    /// Why the port serves no clients, if its node cannot honour the cluster's settings.
    pub fn closed_because(&self) -> Option<String> {
        locked(&self.closed_because).clone()
    }

    /// The log of slow requests.
    pub fn slow(&self) -> &SlowLog {
        &self.slow
    }

    pub(crate) fn opened(&self, client: ClientAddress) {
        *locked(&self.clients).entry(client).or_default() += 1;
        self.current_connections.add(1);
        self.total_connections.add(1);
    }

    /// Notes that the connection from `peer` is that of `client`, as a proxy says.
    pub(crate) fn renamed(&self, peer: ClientAddress, client: ClientAddress) {
        if peer != client {
            self.forget(peer);
            *locked(&self.clients).entry(client).or_default() += 1;
        }
    }

    fn forget(&self, client: ClientAddress) {
        let mut clients = locked(&self.clients);
        if let Some(several @ 2..) = clients.remove(&client) {
            clients.insert(client, several - 1);
        }
    }

    pub(crate) fn closed(&self, client: ClientAddress) {
        self.forget(client);
        self.current_connections.sub(1);
    }

    pub(crate) fn failed(&self, requests: u64) {
        if requests > 0 {
            self.errors.add(requests);
        }
    }

    /// Records the duration of a batch.
    pub(crate) fn answered(&self, requests: usize, after: Duration) {
        average(&self.request_ns, after, BATCHES);
        self.request_times.add(after, requests as u64);
    }
}

/// Adds a value to a moving average in nanoseconds, with a weight of one in `many`. The first value
/// is the average so far.
fn average(of: &Counter, newest: Duration, many: u64) {
    let (average, newest) = (of.get(), newest.as_nanos() as u64);
    let sum = average * (many - 1) + newest;
    of.set(if average == 0 { newest } else { sum / many });
}
