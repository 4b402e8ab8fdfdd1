//! The counters and measurements of a port.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use super::slow_log::SlowLog;
use super::tools::Tools;
use super::{Access, ClientAddress, PortConfig};
use crate::cluster::control::WrittenToDisk;
use crate::os::sync::locked;
use crate::os::time::unix_ms;
use crate::telemetry::histogram::Histogram;
use crate::telemetry::vitals::Vitals;

/// Defines the counters, with a function that reads each of these numbers.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident)*) => {
        /// Totals since the start, and the current connections. They are only for display: reads
        /// are relaxed, so several values may not fit together exactly.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($name: AtomicU64,)*
            request_ns: AtomicU64,
            sync_ns: AtomicU64,
            request_times: Histogram,
            sync_times: Histogram,
            user_us: AtomicU64,
            system_us: AtomicU64,
            is_checkpointing: AtomicBool,
            needs_login: AtomicBool,
            allows_shutdown: AtomicBool,
            open_to_all: AtomicBool,
            closed_because: Mutex<Option<String>>,
            /// The memory that the cgroup uses, and its limit.
            cgroup: Mutex<Option<(u64, u64)>>,
            access: Mutex<Weak<Access>>,
            disk_free_bytes: Mutex<Option<u64>>,
            slow: SlowLog,
            tools: Tools,
            clients: Mutex<BTreeMap<ClientAddress, usize>>,
            at_reset: Mutex<[u64; 6]>,
        }

        impl Counters {
            $($(#[$doc])* pub fn $name(&self) -> u64 {
                self.$name.load(Ordering::Relaxed)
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
    /// The disk space of its files in bytes; 0 before the first measurement.
    disk_bytes
    /// Bytes of entries that were written to the log.
    log_written_bytes
    /// The disk space of the log in bytes.
    log_bytes
    /// How many segments the log has.
    log_segments
    /// How many checkpoints were written.
    checkpoints
    /// When the last one was complete, in Unix milliseconds; 0: there was none.
    checkpoint_at_ms
    /// How long writing it has taken, in milliseconds.
    checkpoint_took_ms
    /// Its length in bytes.
    checkpoint_bytes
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
}

/// The newest batch has a weight of one in this many in the moving average.
const BATCHES: u64 = 256;
/// The same for syncs of the log.
const SYNCS: u64 = 16;

impl Counters {
    pub(super) fn logged_in(&self, succeeded: bool) {
        self.logins.fetch_add(1, Ordering::Relaxed);
        self.failed_logins.fetch_add(u64::from(!succeeded), Ordering::Relaxed);
    }

    /// Counts a client that `begins` to wait, or ceases to.
    pub(super) fn count_waiter(&self, begins: bool) {
        match begins {
            true => self.waiters.fetch_add(1, Ordering::Relaxed),
            false => self.waiters.fetch_sub(1, Ordering::Relaxed),
        };
    }

    /// Counts a client that `begins` to have subscriptions, or ceases to.
    pub(super) fn count_subscriber(&self, begins: bool) {
        match begins {
            true => self.subscribers.fetch_add(1, Ordering::Relaxed),
            false => self.subscribers.fetch_sub(1, Ordering::Relaxed),
        };
    }

    /// Microseconds from the reading of a request to its answer, as a moving average.
    pub fn request_us(&self) -> u64 {
        self.request_ns.load(Ordering::Relaxed) / 1000
    }

    /// Microseconds for a write to the log with its sync, as a moving average.
    pub fn sync_us(&self) -> u64 {
        self.sync_ns.load(Ordering::Relaxed) / 1000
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
        self.log_written_bytes.store(written_bytes, Ordering::Relaxed);
        self.log_bytes.store(bytes, Ordering::Relaxed);
        self.log_segments.store(segments, Ordering::Relaxed);
    }

    /// Whether a checkpoint is being written.
    pub fn is_checkpointing(&self) -> bool {
        self.is_checkpointing.load(Ordering::Relaxed)
    }

    /// Records that the writing of a checkpoint begins or ends.
    pub fn set_checkpointing(&self, is_checkpointing: bool) {
        self.is_checkpointing.store(is_checkpointing, Ordering::Relaxed);
    }

    /// Records a checkpoint of so many bytes that has just become complete.
    pub fn checkpointed(&self, bytes: u64, took: Duration) {
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.checkpoint_at_ms.store(unix_ms(), Ordering::Relaxed);
        self.checkpoint_took_ms.store(took.as_millis() as u64, Ordering::Relaxed);
        self.checkpoint_bytes.store(bytes, Ordering::Relaxed);
    }

    /// What the server has written to its log and its checkpoints.
    pub fn written_to_disk(&self) -> WrittenToDisk {
        WrittenToDisk {
            log_written_bytes: self.log_written_bytes(),
            log_syncs: self.sync_times.durations().count(),
            log_bytes: self.log_bytes(),
            log_segments: self.log_segments(),
            checkpoints: self.checkpoints(),
            checkpoint_at_ms: self.checkpoint_at_ms(),
            checkpoint_took_ms: self.checkpoint_took_ms(),
            checkpoint_bytes: self.checkpoint_bytes(),
        }
    }

    pub(crate) fn set_usage(&self, resident_bytes: u64, disk_bytes: u64) {
        self.resident_bytes.store(resident_bytes, Ordering::Relaxed);
        self.disk_bytes.store(disk_bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_cgroup(&self, used_and_limit_bytes: Option<(u64, u64)>) {
        *locked(&self.cgroup) = used_and_limit_bytes;
    }

    pub(crate) fn set_disk_free(&self, bytes: Option<u64>) {
        *locked(&self.disk_free_bytes) = bytes;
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
            ..access.map(|access| access.vitals()).unwrap_or_default()
        }
    }

    /// The time that processors have spent in the program; zero before the first measurement.
    pub fn user_time(&self) -> Duration {
        Duration::from_micros(self.user_us.load(Ordering::Relaxed))
    }

    /// The time that processors have spent in the system for the program.
    pub fn system_time(&self) -> Duration {
        Duration::from_micros(self.system_us.load(Ordering::Relaxed))
    }

    pub(crate) fn set_processor_times(&self, user: Duration, system: Duration) {
        self.user_us.store(user.as_micros() as u64, Ordering::Relaxed);
        self.system_us.store(system.as_micros() as u64, Ordering::Relaxed);
    }

    /// Whether slow clients take more memory than they may.
    pub(super) fn is_short(&self) -> bool {
        self.buffer_bytes() > self.max_buffer_bytes()
    }

    /// Records how many bytes of stored values were replaced or deleted while still in use.
    pub fn set_replaced_bytes(&self, bytes: u64) {
        self.replaced_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn buffer(&self, bytes: u64) {
        self.buffer_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn release(&self, bytes: u64) {
        self.buffer_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(super) fn cut_off(&self) {
        self.cut_off_connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether clients must log in.
    pub fn needs_login(&self) -> bool {
        self.needs_login.load(Ordering::Relaxed)
    }

    /// Whether clients may end the process.
    pub fn allows_shutdown(&self) -> bool {
        self.allows_shutdown.load(Ordering::Relaxed)
    }

    /// Whether everybody on other hosts who reaches the port can read and write everything.
    pub fn open_to_all(&self) -> bool {
        self.open_to_all.load(Ordering::Relaxed)
    }

    /// Records what may change with the cluster's settings.
    pub(super) fn set_rules(&self, config: &PortConfig, open_to_all: bool) {
        self.open_to_all.store(open_to_all, Ordering::Relaxed);
        self.needs_login.store(config.access.needs_login(), Ordering::Relaxed);
        self.max_value_bytes.store(config.value_limit() as u64, Ordering::Relaxed);
        *locked(&self.closed_because) = config.access.closed();
    }

    /// Why the port serves no clients, if its node cannot honour the cluster's settings.
    pub fn closed_because(&self) -> Option<String> {
        locked(&self.closed_because).clone()
    }

    /// The log of slow requests.
    pub fn slow(&self) -> &SlowLog {
        &self.slow
    }

    #[inline]
    pub(super) fn tools(&self) -> &Tools {
        &self.tools
    }

    /// Records the settings of the port.
    pub(super) fn set_limits(&self, config: &PortConfig) {
        self.slow.set(config.log_slow);
        *locked(&self.access) = Arc::downgrade(&config.access);
        let idle_timeout_s = config.idle_timeout.map_or(0, |idle| idle.as_secs());
        self.max_connections.store(config.max_connections as u64, Ordering::Relaxed);
        self.threads.store(config.threads as u64, Ordering::Relaxed);
        self.max_buffer_bytes.store(config.max_buffer_bytes, Ordering::Relaxed);
        self.idle_timeout_s.store(idle_timeout_s, Ordering::Relaxed);
        self.allows_shutdown.store(config.allow_shutdown, Ordering::Relaxed);
    }

    /// The addresses of the clients that are connected now, each with its number of connections.
    pub(super) fn clients(&self) -> MutexGuard<'_, BTreeMap<ClientAddress, usize>> {
        locked(&self.clients)
    }

    /// The totals that `stats reset` sets to 0, with their names in memcached.
    fn resettable(&self) -> [(&'static str, u64); 6] {
        [
            ("total_connections", self.total_connections()),
            ("rejected_connections", self.rejected_connections()),
            ("auth_cmds", self.logins()),
            ("auth_errors", self.failed_logins()),
            ("bytes_read", self.bytes_read()),
            ("bytes_written", self.bytes_written()),
        ]
    }

    /// From now on, [`Counters::since_reset`] begins at 0. Everything else counts on.
    pub(super) fn reset(&self) {
        let now = self.resettable().map(|(_, total)| total);
        *locked(&self.at_reset) = now;
    }

    /// These totals since the last `stats reset`.
    pub(super) fn since_reset(&self) -> [(&'static str, u64); 6] {
        let then = *locked(&self.at_reset);
        let mut totals = self.resettable();
        totals.iter_mut().zip(then).for_each(|((_, total), then)| *total -= then);
        totals
    }

    pub(super) fn opened(&self, client: ClientAddress) {
        *self.clients().entry(client).or_default() += 1;
        self.current_connections.fetch_add(1, Ordering::Relaxed);
        self.total_connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes that the connection from `peer` is that of `client`, as a proxy says.
    pub(super) fn renamed(&self, peer: ClientAddress, client: ClientAddress) {
        if peer != client {
            self.forget(peer);
            *self.clients().entry(client).or_default() += 1;
        }
    }

    fn forget(&self, client: ClientAddress) {
        let mut clients = self.clients();
        if let Some(several @ 2..) = clients.remove(&client) {
            clients.insert(client, several - 1);
        }
    }

    pub(super) fn closed(&self, client: ClientAddress) {
        self.forget(client);
        self.current_connections.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn rejected(&self) {
        self.rejected_connections.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn read(&self, bytes: usize) {
        self.bytes_read.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn written(&self, bytes: usize) {
        self.bytes_written.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn failed(&self, requests: u64) {
        if requests > 0 {
            self.errors.fetch_add(requests, Ordering::Relaxed);
        }
    }

    /// Records the duration of a batch.
    pub(super) fn answered(&self, requests: usize, after: Duration) {
        average(&self.request_ns, after, BATCHES);
        self.request_times.add(after, requests as u64);
    }
}

/// Adds a value to a moving average in nanoseconds, with a weight of one in `many`. The first value
/// is the average so far.
fn average(of: &AtomicU64, newest: Duration, many: u64) {
    let (average, newest) = (of.load(Ordering::Relaxed), newest.as_nanos() as u64);
    let sum = average * (many - 1) + newest;
    of.store(if average == 0 { newest } else { sum / many }, Ordering::Relaxed);
}
