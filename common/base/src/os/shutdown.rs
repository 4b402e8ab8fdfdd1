//! Carries a client's `SHUTDOWN` request from the port to the code that stops the process.

use std::io::Write as _;
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::os::sync::locked;

/// Whether the process writes a Redis snapshot before it exits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum FinalSave {
    /// Behave as for any other stop.
    #[default]
    Usual,
    /// Always write a snapshot (`SAVE`).
    Always,
    /// Never write a snapshot (`NOSAVE`).
    Never,
}

/// A client's `SHUTDOWN`.
#[derive(Debug)]
pub struct Request {
    /// Whether the client wants a final save.
    pub save: FinalSave,
    /// The client's socket, if it is still open.
    pub connection: Option<TcpStream>,
    /// Whether the client uses TLS. Its session has ended, so it cannot receive a reply.
    pub has_tls: bool,
}

static REQUESTS: Mutex<Vec<Request>> = Mutex::new(Vec::new());

static CAN_SAVE: AtomicBool = AtomicBool::new(true);

/// Records that this process cannot write a snapshot, regardless of what a client requests.
pub fn forbid_save() {
    CAN_SAVE.store(false, Ordering::Relaxed);
}

/// Returns whether a request may choose [`FinalSave::Always`].
#[must_use]
pub fn can_save() -> bool {
    CAN_SAVE.load(Ordering::Relaxed)
}

/// Records a shutdown request, and keeps its connection open until the process exits. Scripts
/// wait for the connection to close before they copy the data files or start the next process, so
/// it must not close earlier.
pub fn record_request(request: Request) {
    locked(&REQUESTS).push(request);
}

/// Tells the clients that have requested the shutdown that the last save has failed, with Redis's
/// error reply. They would otherwise take the end of their connection for success.
pub fn report_failure() {
    for request in locked(&REQUESTS).iter().filter(|it| !it.has_tls) {
        if let Some(mut connection) = request.connection.as_ref() {
            // The client may have disconnected. The socket is nonblocking, so this never waits.
            let _ = connection.write_all(b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n");
        }
    }
}

/// Returns the choice made by the first shutdown request.
#[must_use]
pub fn final_save() -> FinalSave {
    locked(&REQUESTS).first().map_or_default(|it| it.save)
}
