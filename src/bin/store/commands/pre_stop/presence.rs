//! Lets the hooks of pods that are deleted at the same time find each other.
//!
//! A pod has no permission to ask Kubernetes which pods are terminating. Instead, each hook listens
//! on a TCP port, and sends `NAME waiting` or `NAME stopping` to whoever connects. Of two waiting
//! hooks, the one whose node has the greater name stops first.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use host::output::complain;

use super::decision::Hook;

/// The timeout for connecting to another hook, and for reading its reply.
const TIMEOUT: Duration = Duration::from_millis(500);

/// How long a pod that precedes this one still counts as deleted after its hook has exited. Its
/// node looks ready until it has received SIGTERM and has handed over its leadership.
const SHUTDOWN_TIME: Duration = Duration::from_secs(10);

/// The maximum size of a reply, in bytes.
const MAX_REPLY_BYTES: u64 = 256;

/// This hook's listener, and what it has learned of the other hooks.
pub(super) struct Presence {
    name: String,
    port: u16,
    is_stopping: Arc<AtomicBool>,
    /// For each node whose hook precedes this one, the time of that hook's last reply.
    preceding: HashMap<String, Instant>,
}

impl Presence {
    /// Announces that the pod of the node `name` is being deleted, until this process exits.
    pub(super) fn announce(name: &str, ip: IpAddr, port: u16) -> Presence {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let address = SocketAddr::new(ip, port);
        match TcpListener::bind(address) {
            Ok(listener) => {
                let name = name.to_owned();
                let is_stopping = Arc::clone(&is_stopping);
                std::thread::spawn(move || reply_forever(&listener, &name, &is_stopping));
            }
            Err(error) => complain!(
                "store: warning: cannot listen at {address}: {error}. Other pods will not know that \
                 this one stops; give all pods another --port"
            ),
        }
        Presence { name: name.to_owned(), port, is_stopping, preceding: HashMap::new() }
    }

    /// Announces that this hook has decided to let its pod stop.
    pub(super) fn announce_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Returns the state of the hook in the pod of the node `name`.
    pub(super) fn hook_of(&mut self, name: &str, ip: IpAddr) -> Hook {
        let reply = read_reply(SocketAddr::new(ip, self.port)).unwrap_or_default();
        // The address may belong to another pod by now, so the name must match.
        match reply.strip_prefix(name) {
            Some(" waiting\n") if name < self.name.as_str() => Hook::Yields,
            Some(" waiting\n" | " stopping\n") => {
                self.preceding.insert(name.to_owned(), Instant::now());
                Hook::Precedes
            }
            _ if self.preceding.get(name).is_some_and(|at| at.elapsed() < SHUTDOWN_TIME) => {
                Hook::Precedes
            }
            _ => Hook::Absent,
        }
    }
}

fn reply_forever(listener: &TcpListener, name: &str, is_stopping: &AtomicBool) {
    for mut stream in listener.incoming().flatten() {
        let state = if is_stopping.load(Ordering::Relaxed) { "stopping" } else { "waiting" };
        // A hook that misses the reply connects again.
        let _ = stream.write_all(format!("{name} {state}\n").as_bytes());
    }
}

fn read_reply(address: SocketAddr) -> std::io::Result<String> {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut reply = String::new();
    stream.take(MAX_REPLY_BYTES).read_to_string(&mut reply)?;
    Ok(reply)
}
