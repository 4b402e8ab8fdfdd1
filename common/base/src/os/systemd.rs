//! Sends notifications to the supervisor that started this process, as in systemd's `sd_notify(3)`.
//!
//! systemd aborts a startup that takes longer than `TimeoutStartSec=`. A server may need much
//! longer to read its disk and catch up, so a thread keeps requesting more time until startup is
//! complete. It stops doing so while the node is [stuck](set_stuck), so that `systemctl start`
//! fails instead of hanging.
//!
//! The supervisor's socket has a short queue, which fills up when many services start at once. A
//! notification that does not fit stays pending, and a thread resends it. A newer status replaces a
//! pending one.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use nix::errno::Errno;

use super::sync::locked;

/// The environment variable that names the supervisor's socket: a path, or `@` followed by an
/// abstract name.
pub const SOCKET: &str = "NOTIFY_SOCKET";

/// The environment variable that tells this program that the supervisor already considers startup
/// complete. It is set when a running node replaces its own program.
pub const STARTED: &str = "STORE_BEGAN_READY";

/// How much additional startup time to request, and how often to request it.
const STARTUP_EXTENSION: Duration = Duration::from_secs(30);
const EXTEND_INTERVAL: Duration = Duration::from_secs(2);

/// The send timeout, which bounds how long an unresponsive supervisor can delay the node.
const SEND_TIMEOUT: Duration = Duration::from_millis(100);

/// The pause between two attempts to send a pending notification.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// How long an exiting process waits for the supervisor to take its last notification.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum length of a status in characters. systemd drops messages larger than 4 KiB.
const MAX_STATUS_CHARS: usize = 1000;

static HAS_STARTED: AtomicBool = AtomicBool::new(false);
static IS_STUCK: AtomicBool = AtomicBool::new(false);
static IS_STOPPING: AtomicBool = AtomicBool::new(false);
/// Whether the last attempt to notify the supervisor failed.
static LAST_SEND_FAILED: AtomicBool = AtomicBool::new(false);

static OUTBOX: Mutex<Outbox> = Mutex::new(Outbox { pending: None, is_sending: false });

/// Signalled when the outbox has become empty.
static SENT: Condvar = Condvar::new();

struct Outbox {
    /// The notification that the supervisor has not taken yet.
    pending: Option<Notification>,
    /// Whether a thread is responsible for sending `pending`. Only one is at a time, so
    /// notifications arrive in order.
    is_sending: bool,
}

#[derive(Clone, PartialEq, Eq)]
enum Notification {
    /// A status line.
    Status(String),
    /// Startup is complete, with the given status line.
    Ready(String),
    Stopping,
}

impl Notification {
    /// Combines this notification with an `earlier` one that is still pending.
    fn after(self, earlier: Option<Notification>) -> Notification {
        match (earlier, self) {
            (Some(Notification::Ready(_)), Notification::Status(line)) => Notification::Ready(line),
            (_, newer) => newer,
        }
    }

    fn assignments(&self) -> String {
        match self {
            Notification::Status(line) => line.clone(),
            Notification::Ready(line) => format!("{line}\nREADY=1"),
            Notification::Stopping => "STOPPING=1\nSTATUS=stopping".to_owned(),
        }
    }
}

/// Returns whether a supervisor is listening for notifications.
#[must_use]
pub fn is_supervised() -> bool {
    std::env::var_os(SOCKET).is_some_and(|socket| !socket.is_empty())
}

/// Returns whether a supervisor is waiting for startup to complete.
#[must_use]
pub fn is_waiting_for_startup() -> bool {
    is_supervised() && !HAS_STARTED.load(Ordering::Relaxed) && std::env::var_os(STARTED).is_none()
}

/// Keeps requesting more startup time while the supervisor [`is_waiting_for_startup`]. This runs on
/// a new thread, because the node's own thread is busy while it reads the disk.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn extend_start() -> io::Result<()> {
    let extend = || {
        while is_waiting_for_startup() && !is_stopping() {
            if !IS_STUCK.load(Ordering::Relaxed) {
                notify_supervisor(&format!(
                    "EXTEND_TIMEOUT_USEC={}",
                    STARTUP_EXTENSION.as_micros()
                ));
            }
            std::thread::sleep(EXTEND_INTERVAL);
        }
    };
    if is_waiting_for_startup() {
        std::thread::Builder::new().name("supervisor".to_owned()).spawn(extend)?;
    }
    Ok(())
}

/// Sets whether the node has a problem that more time will not solve.
pub fn set_stuck(is_stuck: bool) {
    IS_STUCK.store(is_stuck, Ordering::Relaxed);
}

/// Sets the line that `systemctl status` shows.
pub fn status(text: &str) {
    post(Notification::Status(status_line(text)));
}

/// Reports that startup is complete, together with a [`status`].
pub fn started(text: &str) {
    post(Notification::Ready(status_line(text)));
}

/// Reports that the node is stopping. Later status updates are ignored.
pub fn stopping() {
    IS_STOPPING.store(true, Ordering::Relaxed);
    post(Notification::Stopping);
}

/// Waits briefly until a pending notification is sent. Call this before the process exits.
pub fn flush() {
    drop(SENT.wait_timeout_while(locked(&OUTBOX), FLUSH_TIMEOUT, |outbox| outbox.is_sending));
}

/// Returns whether [`stopping`] has been called.
#[must_use]
pub fn is_stopping() -> bool {
    IS_STOPPING.load(Ordering::Relaxed)
}

/// Sends a notification now if possible, and otherwise from a new thread.
fn post(notification: Notification) {
    let mut outbox = locked(&OUTBOX);
    if !is_supervised() || is_stopping() && notification != Notification::Stopping {
        return;
    }
    outbox.pending = Some(notification.after(outbox.pending.take()));

    // If another thread is already sending, it will pick up the new notification.
    if std::mem::replace(&mut outbox.is_sending, true) {
        return;
    }
    drop(outbox);
    if send_pending() {
        return;
    }
    let retry = || {
        while !send_pending() {
            std::thread::sleep(RETRY_AFTER);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("notifier".to_owned()).spawn(retry) {
        tracing::warn!(%error, "cannot start a thread to notify the supervisor again");
        // The notification stays pending and is sent with the next one.
        locked(&OUTBOX).is_sending = false;
    }
}

/// Makes one attempt to send the pending notification. Returns whether the outbox is empty now,
/// which ends the caller's responsibility for it.
fn send_pending() -> bool {
    let attempted = locked(&OUTBOX).pending.clone();
    if attempted
        .as_ref()
        .is_some_and(|notification| !notify_supervisor(&notification.assignments()))
    {
        return false;
    }
    if matches!(attempted, Some(Notification::Ready(_))) {
        HAS_STARTED.store(true, Ordering::Relaxed);
    }
    let mut outbox = locked(&OUTBOX);
    // Another thread may have posted a newer notification meanwhile.
    let is_done = outbox.pending == attempted;
    if is_done {
        *outbox = Outbox { pending: None, is_sending: false };
        SENT.notify_all();
    }
    is_done
}

/// Formats a status as a single line, because systemd would parse any further line as another
/// assignment.
fn status_line(text: &str) -> String {
    let plain = text.chars().map(|char| if char.is_control() { ' ' } else { char });
    "STATUS=".chars().chain(plain.take(MAX_STATUS_CHARS)).collect()
}

/// Sends newline-separated assignments to the supervisor. Returns `false` if they were not sent and
/// a later attempt may succeed. Only the first of several consecutive failures is logged, and the
/// process keeps serving its clients regardless.
fn notify_supervisor(state: &str) -> bool {
    let Some(name) = std::env::var_os(SOCKET).filter(|_| is_supervised()) else { return false };
    let sent = send(&name, state);
    let was_unreached = LAST_SEND_FAILED.swap(sent.is_err(), Ordering::Relaxed);
    if let (Err(error), false) = (&sent, was_unreached) {
        tracing::warn!(state, %error, "cannot reach the supervisor at {SOCKET}");
    }
    !sent.is_err_and(|error| is_transient(&error))
}

/// Returns whether a send failed only because the supervisor is busy or a resource is temporarily
/// exhausted.
fn is_transient(error: &io::Error) -> bool {
    use Errno::{EAGAIN, EINTR, EMFILE, ENFILE, ENOBUFS, ENOMEM};
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(EAGAIN | EINTR | EMFILE | ENFILE | ENOBUFS | ENOMEM))
}

fn send(name: &OsStr, state: &str) -> io::Result<usize> {
    let address = match name.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => {
            use std::os::linux::net::SocketAddrExt;
            SocketAddr::from_abstract_name(name)?
        }
        path => SocketAddr::from_pathname(OsStr::from_bytes(path))?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(state.as_bytes(), &address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_status_does_not_drop_pending_readiness() {
        let ready = || Some(Notification::Ready(status_line("old")));
        let status = || Notification::Status(status_line("new"));
        assert_eq!(status().after(ready()).assignments(), "STATUS=new\nREADY=1");
        assert_eq!(status().after(None).assignments(), "STATUS=new");
        assert!(!Notification::Stopping.after(ready()).assignments().contains("READY"));
    }

    #[test]
    fn a_status_is_one_line_that_systemd_accepts() {
        assert_eq!(status_line("no directory a\nREADY=1"), "STATUS=no directory a READY=1");
        assert!(status_line(&"🗄".repeat(5000)).len() + "\nREADY=1".len() < 4096);
    }
}
