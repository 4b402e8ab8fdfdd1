//! One connection, as the others see it. The connection writes here when something changes, which a
//! command for data does not do.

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

/// What a client has chosen for its connection.
#[derive(Clone, Default, Debug)]
pub(crate) struct ClientState {
    /// Its name.
    pub(crate) name: Bytes,
    /// The name of its library.
    pub(crate) library: Bytes,
    /// The version of that.
    pub(crate) library_version: Bytes,
    /// The version of RESP. 0 if the client has not spoken it.
    pub(crate) resp: u8,
    /// The selected database.
    pub(crate) db: u8,
    /// Whether it has chosen `CLIENT NO-TOUCH`.
    pub(crate) peeks: bool,
    /// Whether it has chosen `CLIENT NO-EVICT`.
    pub(crate) is_no_evict: bool,
    /// The number of keys that it watches.
    pub(crate) watched: usize,
    /// The number of commands since `MULTI`.
    pub(crate) queued: Option<usize>,
    /// The memory for `MULTI` and `WATCH`.
    pub(crate) queued_bytes: usize,
    /// Whether it has sent `MONITOR`.
    pub(crate) is_monitor: bool,
    /// The numbers of its channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    /// Set while it tracks keys.
    pub(crate) tracking: Option<Arc<TrackingOptions>>,
    /// Whether the connection to which it redirects invalidations is gone.
    pub(crate) has_broken_redirect: bool,
}

impl ClientState {
    /// Whether it has any subscription.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}

/// Reports a connection's last activity, from state that each batch updates anyway.
pub(crate) trait Active: Send + Sync {
    /// The time since the last request, and the last command of Redis.
    fn activity(&self) -> (Duration, Option<&'static str>);
}

/// A connection.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    origin: ClientAddress,
    /// Both ends, as Redis prints them.
    pub(super) address: String,
    pub(super) local_address: String,
    descriptor: RawFd,
    connected: Instant,
    stop: CancellationToken,
    is_killed: AtomicBool,
    /// Set once its protocol is known.
    task: OnceLock<(Weak<dyn Active>, Waker)>,
    details: Mutex<Details>,
    pub(crate) redirected: Redirected,
    /// Set by its `SHUTDOWN`, which takes effect once its earlier replies have left.
    pub(crate) shutdown: OnceLock<FinalSave>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Details {
    pub(super) state: ClientState,
    pub(super) user: User,
    pub(super) load: Load,
    /// A `CLIENT UNBLOCK` that the connection has not seen yet, and whether it wants an error.
    unblock: Option<bool>,
}

/// What a connection waits for, and holds meanwhile. For most, it is the default.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Load {
    pub(crate) is_blocked: bool,
    pub(crate) input_bytes: usize,
    pub(crate) output_bytes: usize,
    pub(crate) output_chunks: usize,
}

/// Who has logged in. A client that needs no login has no name, and all rights.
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

    /// Client names and slow requests reveal keys, so seeing other users' needs access to all keys.
    pub(super) fn sees(&self, other: &User) -> bool {
        self.scope.prefix.is_empty() || self.name == other.name
    }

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
            Some(path) => Some(word(path.as_os_str().as_encoded_bytes()) + ":0"),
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

    pub(crate) fn set_task(&self, active: Weak<dyn Active>, waker: Waker) {
        self.task.get_or_init(|| (active, waker));
    }

    /// Has its connection polled.
    pub(super) fn wake(&self) {
        self.task.get().into_iter().for_each(|(_, waker)| waker.wake_by_ref());
    }

    pub(crate) fn set_user(&self, user: Option<(&[u8], Scope)>) {
        let (name, scope) = user.unzip();
        let name = name.map(Bytes::copy_from_slice);
        self.details().user = User { name, scope: scope.unwrap_or_default() };
    }

    /// An order to unblock lapses with the wait that it was meant for. Until the connection takes
    /// that order, it counts as unblocked.
    pub(crate) fn set_load(&self, load: Load) {
        let mut details = self.details();
        details.unblock.take_if(|_| !load.is_blocked);
        details.load = Load { is_blocked: load.is_blocked && details.unblock.is_none(), ..load };
    }

    /// The order to end a wait, if there is one: whether with an error.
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

    /// Returns whether it was blocked.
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

    /// Its line in `CLIENT LIST`. Libraries need the fields of buffers that do not exist here.
    pub(super) fn line(&self) -> String {
        let active = self.task.get().and_then(|(active, _)| active.upgrade());
        let (idle, command) = active.map_or((self.age(), None), |active| active.activity());
        self.line_with(idle, command)
    }

    /// The same with this last activity.
    pub(super) fn line_with(&self, idle: Duration, command: Option<&str>) -> String {
        let Client { id, address, local_address, descriptor, .. } = self;
        let Details { state, user, load, .. } = self.details().clone();
        let ClientState { db, resp, queued_bytes, watched, .. } = state;
        let Load { input_bytes, output_bytes, output_chunks, .. } = load;
        let [channels, patterns, shards] = state.subscriptions;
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
            ('T', state.peeks),
        ];
        let flags: String = flags.iter().filter(|flag| flag.1).map(|flag| flag.0).collect();
        format!(
            "id={id} addr={address} laddr={local_address} fd={descriptor} name={name} age={age} \
             idle={idle} flags={flags} db={db} sub={channels} psub={patterns} ssub={shards} \
             multi={queued} watch={watched} \
             qbuf={input_bytes} qbuf-free=0 argv-mem=0 multi-mem={queued_bytes} \
             obl=0 oll={output_chunks} omem={output_bytes} tot-mem={bytes} events={events} \
             cmd={command} user={user} redir={redirect} resp={resp} lib-name={library} \
             lib-ver={version}\n",
            name = word(&state.name),
            age = self.age().as_secs(),
            idle = idle.as_secs(),
            flags = if flags.is_empty() { "N" } else { &flags },
            queued = state.queued.map_or(-1, usize::cast_signed),
            bytes = input_bytes + queued_bytes + output_bytes,
            events = if output_chunks > 0 { "rw" } else { "r" },
            command = command.unwrap_or("NULL"),
            user = word(user.name()),
            redirect = tracking.map_or(-1, |it| it.redirect.unwrap_or(0).cast_signed()),
            library = word(&state.library),
            version = word(&state.library_version),
        )
    }
}

/// A text as the value of a field.
fn word(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(|it: char| it.is_whitespace() || it.is_control(), "_")
}

// The invalidations that other connections have redirected to one.

#[derive(Default, Debug)]
pub(crate) struct Redirected {
    unread: Mutex<Vec<Invalidation>>,
    /// Their size. Every connection reads this often, so it is outside of the lock.
    bytes: AtomicUsize,
    is_used: AtomicBool,
}

impl Redirected {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Acquire) == 0
    }

    /// Whether a connection has ever named this one as its target.
    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    pub(crate) fn add(&self, more: Vec<Invalidation>) {
        self.is_used.store(true, Ordering::Release);
        let mut unread = locked(&self.unread);
        for invalidation in more {
            if unread.first() == Some(&Invalidation::Everything) {
                return;
            }
            let keys = if let Invalidation::Keys(keys) = &invalidation { &keys[..] } else { &[] };
            let bytes = 1 + keys.iter().map(|it| it.len() + Invalidation::KEY_BYTES).sum::<usize>();
            let before = self.bytes.fetch_add(bytes, Ordering::Release);
            match keys.is_empty() || before + bytes > Invalidation::MOST_UNREAD_BYTES {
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
    fn too_many_keys_become_everything() {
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
