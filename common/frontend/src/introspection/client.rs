//! The view of one connection that is shared with the other connections. A connection updates it
//! only when its state, user or load changes, so an ordinary data command does not touch it.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::task::Waker;
use std::time::Duration;

use base::os::shutdown::FinalSave;
use base::os::sync::locked;
use bytes::Bytes;
use model::transaction::Scope;
use protocol::{Invalidation, TrackingMode, TrackingOptions};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::access::ClientAddress;

/// The options and state of a connection, as shown by `CLIENT LIST`.
#[derive(Clone, Default, Debug)]
pub(crate) struct ClientState {
    /// The name set by `CLIENT SETNAME`.
    pub(crate) name: Bytes,
    /// The name of the client's library.
    pub(crate) library: Bytes,
    /// The version of the client's library.
    pub(crate) library_version: Bytes,
    /// The RESP version, or 0 if the client has not used RESP.
    pub(crate) resp: u8,
    /// The selected database.
    pub(crate) db: u8,
    /// Whether `CLIENT NO-TOUCH` is on.
    pub(crate) is_no_touch: bool,
    /// Whether `CLIENT NO-EVICT` is on.
    pub(crate) is_no_evict: bool,
    /// Whether the client has sent `CLIENT CAPA redirect`.
    pub(crate) accepts_redirects: bool,
    /// The number of watched keys.
    pub(crate) watched: usize,
    /// The number of queued commands, or `None` outside `MULTI`.
    pub(crate) queued: Option<usize>,
    /// The memory held for `MULTI` and `WATCH`, in bytes.
    pub(crate) queued_bytes: usize,
    /// Whether the client is running `MONITOR`.
    pub(crate) is_monitor: bool,
    /// The numbers of subscribed channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    /// The tracking options, if the client tracks keys.
    pub(crate) tracking: Option<Arc<TrackingOptions>>,
    /// Whether the client's `REDIRECT` target has disconnected.
    pub(crate) has_broken_redirect: bool,
}

impl ClientState {
    /// Returns whether the client has any subscription.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    /// Returns the letters of the capabilities that the client has declared.
    pub(super) fn capabilities(&self) -> &'static str {
        if self.accepts_redirects { "r" } else { "" }
    }
}

/// Reports a connection's last activity, from state that each batch updates anyway.
pub(crate) trait ActivitySource: Send + Sync {
    /// Returns the time since the last request, and the name of the last Redis command.
    fn activity(&self) -> (Duration, Option<&'static str>);
}

/// An entry in a port's list of connections.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    origin: ClientAddress,
    /// The remote address, formatted as Redis prints it. `local_address` has the same format.
    pub(super) address: String,
    pub(super) local_address: String,
    descriptor: RawFd,
    connected: Instant,
    stop: CancellationToken,
    is_killed: AtomicBool,
    /// The connection's task, set once its protocol is known.
    task: OnceLock<(Weak<dyn ActivitySource>, Waker)>,
    details: Mutex<Details>,
    pub(crate) redirected: Redirected,
    /// Set when the client sends `SHUTDOWN`, which takes effect once its earlier replies have been
    /// written.
    pub(crate) shutdown: OnceLock<FinalSave>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Details {
    pub(super) state: ClientState,
    pub(super) user: User,
    pub(super) load: Load,
    /// A `CLIENT UNBLOCK` that the connection has not processed yet. The value is true for `ERROR`
    /// mode.
    unblock: Option<bool>,
}

/// Whether a connection is blocked, and what it has buffered. For most connections this is the
/// default value.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Load {
    pub(crate) is_blocked: bool,
    pub(crate) input_bytes: usize,
    pub(crate) output_bytes: usize,
    pub(crate) output_chunks: usize,
}

/// The user of a connection. A client of a port without users has no name and full permissions.
#[derive(Clone, Default, Debug)]
pub(super) struct User {
    name: Option<Bytes>,
    pub(super) scope: Scope,
}

impl PartialEq for User {
    fn eq(&self, other: &User) -> bool {
        self.name() == other.name() && self.scope == other.scope
    }
}

impl User {
    pub(super) fn name(&self) -> &[u8] {
        self.name.as_deref().unwrap_or(b"default")
    }

    pub(super) fn has_logged_in(&self) -> bool {
        self.name.is_some()
    }

    pub(super) fn is_confined(&self) -> bool {
        self.scope.is_confined()
    }

    /// Returns whether this user may see the clients and requests of `other`. Client names and slow
    /// requests reveal keys, so seeing those of other users requires access to all keys.
    pub(super) fn may_see(&self, other: &User) -> bool {
        self.scope.prefix.is_empty() || self.name == other.name
    }

    /// Returns whether this user may kill, unblock or redirect to the clients of `other`.
    pub(super) fn may_interrupt(&self, other: &User) -> bool {
        !self.is_confined() || self.name == other.name
    }
}

impl Client {
    pub(super) fn new(
        id: u64,
        socket: &TcpStream,
        origin: ClientAddress,
        stop: CancellationToken,
    ) -> Self {
        let local = socket2::SockRef::from(socket).local_addr().ok();
        let local_address = local.and_then(|local| match local.as_pathname() {
            Some(path) => Some(field_value(path.as_os_str().as_encoded_bytes()) + ":0"),
            None => Some(local.as_socket()?.to_string()),
        });
        let local_address = local_address.unwrap_or_else(|| "?:0".to_owned());
        Client {
            id,
            origin,
            address: match origin {
                ClientAddress::Tcp(address) => address.to_string(),
                ClientAddress::Unix { .. } => local_address.clone(),
            },
            local_address,
            descriptor: socket.as_raw_fd(),
            connected: Instant::now(),
            stop,
            is_killed: AtomicBool::new(false),
            task: OnceLock::new(),
            details: Mutex::default(),
            redirected: Redirected::default(),
            shutdown: OnceLock::new(),
        }
    }

    pub(crate) fn origin(&self) -> ClientAddress {
        self.origin
    }

    pub(crate) fn set_task(&self, active: Weak<dyn ActivitySource>, waker: Waker) {
        self.task.get_or_init(|| (active, waker));
    }

    /// Wakes the connection's task.
    pub(super) fn wake(&self) {
        self.task.get().into_iter().for_each(|(_, waker)| waker.wake_by_ref());
    }

    pub(crate) fn set_user(&self, user: Option<(&[u8], Scope)>) {
        let (name, scope) = user.unzip();
        let name = name.map(Bytes::copy_from_slice);
        self.details().user = User { name, scope: scope.unwrap_or_default() };
    }

    /// Updates the load, taking any pending `CLIENT UNBLOCK` into account. If the client is no
    /// longer blocked, that request is dropped. Otherwise the client is already shown as unblocked,
    /// although its connection has not processed the request yet.
    pub(crate) fn set_load(&self, load: Load) {
        let mut details = self.details();
        details.unblock.take_if(|_| !load.is_blocked);
        details.load = Load { is_blocked: load.is_blocked && details.unblock.is_none(), ..load };
    }

    /// Takes the pending unblock request, if any. The value is true if the wait should end with an
    /// error.
    pub(crate) fn take_unblock(&self) -> Option<bool> {
        self.details().unblock.take()
    }

    #[inline]
    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    pub(super) fn kill(&self) {
        self.is_killed.store(true, Ordering::Release);
        self.stop.cancel();
    }

    /// Asks the connection to end its wait. Returns whether it was blocked.
    pub(super) fn unblock(&self, as_error: bool) -> bool {
        let mut details = self.details();
        let was_blocked = std::mem::take(&mut details.load.is_blocked);
        if was_blocked && let Some((_, waker)) = self.task.get() {
            details.unblock = Some(as_error);
            waker.wake_by_ref();
        }
        was_blocked
    }

    pub(super) fn age(&self) -> Duration {
        self.connected.elapsed()
    }

    pub(super) fn user(&self) -> User {
        self.details().user.clone()
    }

    pub(super) fn details(&self) -> MutexGuard<'_, Details> {
        locked(&self.details)
    }

    /// Returns the time since the client's last request, and the name of its last Redis command.
    pub(super) fn activity(&self) -> (Duration, Option<&'static str>) {
        let active = self.task.get().and_then(|(active, _)| active.upgrade());
        active.map_or((self.age(), None), |active| active.activity())
    }

    /// Returns the letters of the client's flags, or `N` if it has none.
    pub(super) fn flags(&self, Details { state, load, .. }: &Details) -> String {
        let tracking = state.tracking.as_deref();
        let flags = [
            ('O', state.is_monitor),
            ('P', state.is_subscribed()),
            ('x', state.queued.is_some()),
            ('b', load.is_blocked),
            ('t', tracking.is_some()),
            ('R', state.has_broken_redirect),
            ('B', tracking.is_some_and(|it| it.mode == TrackingMode::Broadcast)),
            ('U', matches!(self.origin, ClientAddress::Unix { .. })),
            ('e', state.is_no_evict),
            ('T', state.is_no_touch),
        ];
        let flags: String = flags.iter().filter(|flag| flag.1).map(|flag| flag.0).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }

    /// Formats the client's line in `CLIENT LIST`. It includes fields for buffers that do not exist
    /// here, because client libraries expect them.
    pub(super) fn line(&self) -> String {
        let (idle, command) = self.activity();
        self.line_with(idle, command)
    }

    /// Formats the client's line in `CLIENT LIST` with the given idle time and last command.
    pub(super) fn line_with(&self, idle: Duration, command: Option<&str>) -> String {
        let Client { id, address, local_address, descriptor, .. } = self;
        let details = self.details().clone();
        let flags = self.flags(&details);
        let Details { state, user, load, .. } = details;
        let ClientState { db, resp, queued_bytes, watched, .. } = state;
        let Load { input_bytes, output_bytes, output_chunks, .. } = load;
        let [channels, patterns, shards] = state.subscriptions;
        let tracking = state.tracking.as_deref();
        format!(
            "id={id} addr={address} laddr={local_address} fd={descriptor} name={name} age={age} \
             idle={idle} flags={flags}{capa} db={db} sub={channels} psub={patterns} ssub={shards} \
             multi={queued} watch={watched} \
             qbuf={input_bytes} qbuf-free=0 argv-mem=0 multi-mem={queued_bytes} \
             obl=0 oll={output_chunks} omem={output_bytes} tot-mem={bytes} events={events} \
             cmd={command} user={user} redir={redirect} resp={resp} lib-name={library} \
             lib-ver={version}\n",
            name = field_value(&state.name),
            age = self.age().as_secs(),
            idle = idle.as_secs(),
            // Clients written for Redis may reject this field, so it is omitted while it is empty.
            capa = if state.accepts_redirects { " capa=r" } else { "" },
            queued = state.queued.map_or(-1, usize::cast_signed),
            bytes = input_bytes + queued_bytes + output_bytes,
            events = if output_chunks > 0 { "rw" } else { "r" },
            command = command.unwrap_or("NULL"),
            user = field_value(user.name()),
            redirect = tracking.map_or(-1, |it| it.redirect.unwrap_or(0).cast_signed()),
            library = field_value(&state.library),
            version = field_value(&state.library_version),
        )
    }
}

/// Formats `text` as a field value, replacing whitespace and control characters with `_`.
fn field_value(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(|it: char| it.is_whitespace() || it.is_control(), "_")
}

/// The cache invalidations that other connections have sent to a client because of `CLIENT TRACKING
/// ... REDIRECT`.
#[derive(Default, Debug)]
pub(crate) struct Redirected {
    unread: Mutex<Vec<Invalidation>>,
    /// The size of `unread`. Every connection checks this often, so it is kept outside the lock.
    bytes: AtomicUsize,
    is_used: AtomicBool,
}

impl Redirected {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Acquire) == 0
    }

    /// Returns whether any connection has ever named this one as its `REDIRECT` target.
    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Queues invalidations. If the queue grows too large, or an invalidation names no keys, the
    /// queue is replaced by a single invalidation of everything.
    pub(crate) fn add(&self, more: Vec<Invalidation>) {
        self.is_used.store(true, Ordering::Release);
        let mut unread = locked(&self.unread);
        for invalidation in more {
            if unread.first() == Some(&Invalidation::Everything) {
                return;
            }
            let keys = if let Invalidation::Keys(keys) = &invalidation { &keys[..] } else { &[] };
            let bytes = 1 + keys
                .iter()
                .map(|it| it.len() + Invalidation::KEY_OVERHEAD_BYTES)
                .sum::<usize>();
            let before = self.bytes.fetch_add(bytes, Ordering::Release);
            match keys.is_empty() || before + bytes > Invalidation::MAX_QUEUED_BYTES {
                true => *unread = vec![Invalidation::Everything],
                false => unread.push(invalidation),
            }
        }
    }

    pub(crate) fn take(&self) -> Vec<Invalidation> {
        let mut unread = locked(&self.unread);
        self.bytes.store(0, Ordering::Release);
        std::mem::take(&mut *unread)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_redirected_keys_collapse_into_a_full_flush() {
        let redirected = Redirected::default();
        let one = Invalidation::Keys(vec![vec![0; 4096].into()]);
        for (count, expected) in [(2000, Invalidation::Everything), (1, one.clone())] {
            redirected.add(vec![one.clone(); count]);
            assert!(!redirected.is_empty());
            assert_eq!(redirected.take(), [expected]);
            assert!(redirected.is_empty());
        }
    }
}
