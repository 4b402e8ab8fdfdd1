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

/// How long a pod still counts as deleted after its hook has exited. Its node looks ready until it
/// has received SIGTERM and has handed over its leadership.
const SHUTDOWN_TIME: Duration = Duration::from_secs(10);

/// The maximum size of a reply, in bytes.
const MAX_REPLY_BYTES: u64 = 256;

/// This hook's listener, and what it has learned of the other hooks.
pub(super) struct Presence {
    name: String,
    port: u16,
    is_stopping: Arc<AtomicBool>,
    /// The time of the last reply from each other hook, by the name of its node.
    last_replies: HashMap<String, Instant>,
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
        Presence { name: name.to_owned(), port, is_stopping, last_replies: HashMap::new() }
    }

    /// Announces that this hook has decided to let its pod stop.
    pub(super) fn announce_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Returns the state of the hook in the pod of the node `name`.
    pub(super) fn hook_of(&mut self, name: &str, ip: IpAddr) -> Hook {
        let reply = read_reply(SocketAddr::new(ip, self.port)).unwrap_or_default();
        // The address may belong to another pod by now, so the name must match.
        let hook = match reply.strip_prefix(name) {
            Some(" waiting\n") if name < self.name.as_str() => Hook::Yields,
            Some(" waiting\n" | " stopping\n") => Hook::Precedes,
            // A hook that has just exited lets its pod stop, even if it was yielding before. That
            // happens when all pods are deleted together.
            _ if self.last_replies.get(name).is_some_and(|at| at.elapsed() < SHUTDOWN_TIME) => {
                return Hook::Precedes;
            }
            _ => return Hook::Absent,
        };
        self.last_replies.insert(name.to_owned(), Instant::now());
        hook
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_yielding_hook_that_exits_still_counts_as_a_deleted_pod() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let other_hook = std::thread::spawn(move || {
            listener.accept().unwrap().0.write_all(b"srv-0 waiting\n").unwrap();
        });
        let mut presence = Presence {
            name: "srv-1".to_owned(),
            port: address.port(),
            is_stopping: Arc::default(),
            last_replies: HashMap::new(),
        };

        assert_eq!(presence.hook_of("srv-0", address.ip()), Hook::Yields);
        other_hook.join().unwrap();
        assert_eq!(presence.hook_of("srv-0", address.ip()), Hook::Precedes);
        assert_eq!(presence.hook_of("srv-2", address.ip()), Hook::Absent);
    }
}
