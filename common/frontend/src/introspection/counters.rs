//! The counters and measurements of a client port, which `INFO`, `stats` and the metrics report.
//! [`Counters`] also holds the administrative state that the port's connections share, such as the
//! client list, the monitors and the slow log.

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
use super::large_requests::LargeRequests;
use super::monitors::Monitors;
use super::slow_log::SlowLog;
use super::slow_requests::SlowRequests;
use super::spread_audits::SpreadAudits;
use crate::access::{Access, ClientAddress};

/// The password from the last `CONFIG SET requirepass` at this port. The cluster stores only its
/// hash.
#[derive(Default)]
pub(super) struct LastPassword(pub(super) Mutex<Vec<u8>>);

impl std::fmt::Debug for LastPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(REDACTED)
    }
}

/// An atomic counter with relaxed ordering, so it cannot be used for synchronization.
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

/// The time at which the counters were created.
#[derive(Debug)]
pub(super) struct Started(pub(super) Instant);

impl Default for Started {
    fn default() -> Self {
        Started(Instant::now())
    }
}

/// Defines `Counters`, with a field and a getter for each listed name.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident)*) => {
        /// A port's totals since startup, and its current connections. The values are meant for
        /// display. Reads are relaxed, so several values may be slightly inconsistent with each
        /// other.
        #[derive(Debug, Default)]
        pub struct Counters {
            $(pub(crate) $name: Counter,)*
            request_ns: Counter,
            sync_ns: Counter,
            request_times: Histogram,
            sync_times: Histogram,
            pub(super) user_us: Counter,
            pub(super) system_us: Counter,
            /// Checkpoint statistics. The log fields of this value are unused.
            checkpoints: Mutex<WrittenToDisk>,
            is_checkpointing: Counter,
            pub(crate) needs_login: Counter,
            pub(crate) is_in_protected_mode: Counter,
            pub(crate) allows_shutdown: Counter,
            pub(crate) open_to_all: Counter,
            pub(crate) closed_because: Mutex<Option<String>>,
            /// The source address and time of the last `PSYNC`.
            pub(crate) last_replica: Mutex<Option<(IpAddr, Instant)>>,
            /// The cgroup's memory use and limit, in bytes.
            pub(super) cgroup: Mutex<Option<(u64, u64)>>,
            pub(crate) access: Mutex<Weak<Access>>,
            pub(super) disk_free_bytes: Mutex<Option<u64>>,
            slow: SlowLog,
            pub(crate) slow_requests: SlowRequests,
            pub(crate) large_requests: LargeRequests,
            pub(crate) commands: CommandStats,
            /// The number of calls that `CONFIG RESETSTAT` has removed from `commands`.
            pub(super) forgotten_calls: Counter,
            pub(crate) error_stats: ErrorStats,
            pub(super) connections: Clients,
            pub(super) monitors: Monitors,
            pub(crate) spread_audits: SpreadAudits,
            pub(super) acl_log: AclLog,
            pub(crate) client_pause: ClientPause,
            pub(super) last_password: LastPassword,
            pub(super) started: Started,
            pub(crate) awaited_keys: Mutex<AwaitedKeys>,
            /// The listening sockets, as `INFO` shows them.
            pub(crate) listeners: OnceLock<Vec<String>>,
            /// The addresses of the connected clients, each with its number of connections.
            pub(crate) clients: Mutex<BTreeMap<ClientAddress, usize>>,
            /// The totals at the last `stats reset`, which `stats` subtracts.
            pub(super) stats_baseline: Baseline,
            /// The totals at the last `CONFIG RESETSTAT`, which `INFO` subtracts.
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
    /// Returns the number of open connections.
    current_connections
    /// Returns the number of clients currently waiting in a blocking command.
    waiters
    /// Returns the number of clients that currently have subscriptions.
    subscribers
    /// Returns the number of keys currently tracked for client-side caching.
    tracked_keys
    /// Returns the number of tracked keys, counting each key once for every client that tracks it.
    tracked_items
    /// Returns the number of prefixes currently tracked.
    tracked_prefixes
    /// Returns the number of connections served, including the open ones.
    total_connections
    /// Returns the number of connections rejected because of the connection limit.
    rejected_connections
    /// Returns the connection limit.
    max_connections
    /// Returns the number of threads that serve connections.
    threads
    /// Returns the number of bytes read from clients.
    bytes_read
    /// Returns the number of bytes written to clients.
    bytes_written
    /// Returns the number of login attempts, including failed ones.
    logins
    /// Returns the number of logins with a wrong name or password.
    failed_logins
    /// Returns the number of requests answered with `SERVER_ERROR` or its equivalent in another
    /// protocol.
    errors
    /// Returns the resident memory of the process in bytes, or 0 before the first measurement.
    resident_bytes
    /// Returns the machine's memory or the cgroup's limit in bytes, or 0 if unknown.
    usable_bytes
    /// Returns the disk space used by the node's files in bytes, or 0 before the first measurement.
    disk_bytes
    /// Returns the total size of the entries written to the log, in bytes.
    log_written_bytes
    /// Returns the disk space used by the log, in bytes.
    log_bytes
    /// Returns the number of log segments.
    log_segments
    /// Returns the memory used by the unread replies and partial requests of slow clients, in
    /// bytes.
    buffer_bytes
    /// Returns the limit on `buffer_bytes`.
    max_buffer_bytes
    /// Returns the total size of stored values that were replaced or deleted while something else,
    /// such as an unread reply, still referred to them. It only grows, except when the server
    /// starts from different data.
    replaced_bytes
    /// Returns the number of slow clients that were disconnected for exceeding a memory limit.
    cut_off_connections
    /// Returns the maximum value size, in bytes.
    max_value_bytes
    /// Returns the idle timeout in seconds, or 0 if there is none.
    idle_timeout_s
    /// Returns the TCP port number.
    tcp_port
    /// Returns the number of requests received in memcached's protocols.
    memcached_requests
    /// Returns the recent rate of requests in all protocols.
    requests_per_second
    /// Returns the recent rate of bytes read from clients.
    read_per_second
    /// Returns the recent rate of bytes written to clients.
    written_per_second
    /// Returns the number of reads from client sockets.
    socket_reads
    /// Returns the number of writes to client sockets.
    socket_writes
    /// Returns how many of the `cut_off_connections` were closed because all clients together used
    /// too much memory.
    evicted_connections
    /// Returns the number of clients disconnected because of `client-query-buffer-limit`.
    query_limit_disconnections
    /// Returns the number of RDB transfers started for `SYNC`.
    rdb_files
    /// Returns the number of bytes sent in RDB transfers.
    rdb_bytes
    /// Returns the recent rate of bytes sent in RDB transfers.
    rdb_bytes_per_second
}

/// The newest batch has a weight of `1 / BATCHES` in the moving average of request latency.
const REQUEST_AVERAGE_WINDOW: u64 = 256;
/// The newest log sync has a weight of `1 / SYNC_AVERAGE_WINDOW` in the average sync latency.
const SYNC_AVERAGE_WINDOW: u64 = 16;

impl Counters {
    /// Returns the `SLOWLOG GET` entries of all users. They contain keys and values.
    pub fn all_slow_requests(&self) -> Vec<Reply> {
        self.slow_requests.log.of_all_users()
    }

    /// Wakes the tasks of all connections of the port.
    pub(crate) fn wake_connections(&self) {
        self.connections.all().iter().for_each(|client| client.wake());
    }

    pub(crate) fn record_login(&self, succeeded: bool) {
        self.logins.add(1);
        self.failed_logins.add(u64::from(!succeeded));
    }

    /// Returns the number of requests received in all protocols.
    pub(super) fn requests(&self) -> u64 {
        self.commands.all().iter().map(|calls| calls.count()).sum::<u64>()
            + self.forgotten_calls.get()
            + self.memcached_requests()
    }

    /// Returns the moving average of the time from reading a request to answering it, in
    /// microseconds.
    pub fn request_us(&self) -> u64 {
        self.request_ns.get() / 1000
    }

    /// Returns the moving average of the time for a log write and its sync, in microseconds.
    pub fn sync_us(&self) -> u64 {
        self.sync_ns.get() / 1000
    }

    /// Returns the histogram of the times from reading a request to answering it. All requests of a
    /// batch are recorded with the same time.
    pub fn request_times(&self) -> &Histogram {
        &self.request_times
    }

    /// Returns the histogram of the times for log writes, including their syncs.
    pub fn sync_times(&self) -> &Histogram {
        &self.sync_times
    }

    /// Records the duration of a durable write to the log.
    pub fn record_sync(&self, after: Duration) {
        update_average(&self.sync_ns, after, SYNC_AVERAGE_WINDOW);
        self.sync_times.add(after, 1);
    }

    /// Records the total bytes written to the log, its current size on disk, and its number of
    /// segments.
    pub fn set_log(&self, written_bytes: u64, bytes: u64, segments: u64) {
        self.log_written_bytes.set(written_bytes);
        self.log_bytes.set(bytes);
        self.log_segments.set(segments);
    }

    /// Returns whether a checkpoint is being written.
    pub fn is_checkpointing(&self) -> bool {
        self.is_checkpointing.get() != 0
    }

    /// Records whether a checkpoint is being written.
    pub fn set_checkpointing(&self, is_checkpointing: bool) {
        self.is_checkpointing.set(is_checkpointing.into());
    }

    /// Records the size and duration of a checkpoint that has just completed.
    pub fn record_checkpoint(&self, bytes: u64, took: Duration) {
        let mut written = locked(&self.checkpoints);
        written.checkpoints += 1;
        written.checkpoint_at_ms = unix_ms();
        written.checkpoint_took_ms = took.as_millis() as u64;
        written.checkpoint_bytes = bytes;
    }

    /// Returns the Unix time of this process's last checkpoint in milliseconds, or 0 if there was
    /// none.
    pub fn checkpoint_at_ms(&self) -> u64 {
        locked(&self.checkpoints).checkpoint_at_ms
    }

    /// Returns statistics about the server's log and checkpoint writes.
    pub fn disk_write_stats(&self) -> WrittenToDisk {
        WrittenToDisk {
            log_written_bytes: self.log_written_bytes(),
            log_syncs: self.sync_times.durations().count(),
            log_bytes: self.log_bytes(),
            log_segments: self.log_segments(),
            ..*locked(&self.checkpoints)
        }
    }

    /// Returns this process's resource usage, limits and certificate expiry times.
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
            ..access.map_or_default(|access| access.vitals())
        }
    }

    /// Returns whether slow clients together exceed their memory limit.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.buffer_bytes() > self.max_buffer_bytes()
    }

    /// Records how many bytes of stored values were replaced or deleted while still in use.
    pub fn set_replaced_bytes(&self, bytes: u64) {
        self.replaced_bytes.set(bytes);
    }

    /// Returns whether clients must log in.
    pub fn needs_login(&self) -> bool {
        self.needs_login.get() != 0
    }

    /// Returns whether other machines are served only if they authenticate.
    pub fn is_in_protected_mode(&self) -> bool {
        self.is_in_protected_mode.get() != 0
    }

    /// Returns whether any client on another host that can reach the port may read and write
    /// everything.
    pub fn open_to_all(&self) -> bool {
        self.open_to_all.get() != 0
    }

    /// Returns the free space on the disk that holds the node's files, once it has been measured.
    pub fn disk_free_bytes(&self) -> Option<u64> {
        *locked(&self.disk_free_bytes)
    }

    /// Returns the address of a Redis replica that was refused within the last minute. A running
    /// replica retries every second.
    pub(crate) fn refused_replica(&self) -> Option<IpAddr> {
        locked(&self.last_replica)
            .filter(|(_, at)| at.elapsed().as_secs() < 60)
            .map(|(from, _)| from)
    }

    /// Returns the directives of the port's host that clients have overridden.
    pub fn overridden(&self) -> Vec<Conflict> {
        let access = locked(&self.access).upgrade();
        access.map_or_default(|it| it.overridden(&it.settings()))
    }

    /// Returns why the port rejects all clients, if its node cannot comply with the cluster's
    /// settings.
    pub fn closed_reason(&self) -> Option<String> {
        locked(&self.closed_because).clone()
    }

    /// Returns the logger for slow requests.
    pub fn slow(&self) -> &SlowLog {
        &self.slow
    }

    pub(crate) fn record_open(&self, client: ClientAddress) {
        *locked(&self.clients).entry(client).or_default() += 1;
        self.current_connections.add(1);
        self.total_connections.add(1);
    }

    /// Reassigns the connection from `peer` to the address `client` that a proxy has reported.
    pub(crate) fn reassign_address(&self, peer: ClientAddress, client: ClientAddress) {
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

    pub(crate) fn record_close(&self, client: ClientAddress) {
        self.forget(client);
        self.current_connections.sub(1);
    }

    pub(crate) fn record_errors(&self, requests: u64) {
        if requests > 0 {
            self.errors.add(requests);
        }
    }

    /// Records the duration of a batch.
    pub(crate) fn record_batch(&self, requests: usize, after: Duration) {
        update_average(&self.request_ns, after, REQUEST_AVERAGE_WINDOW);
        self.request_times.add(after, requests as u64);
    }
}

/// Adds a sample to a moving average in nanoseconds, with a weight of `1 / window`. The first
/// sample initializes the average.
fn update_average(counter: &Counter, newest: Duration, window: u64) {
    let average = counter.get();
    let newest = newest.as_nanos() as u64;
    let sum = average * (window - 1) + newest;
    counter.set(if average == 0 { newest } else { sum / window });
}
