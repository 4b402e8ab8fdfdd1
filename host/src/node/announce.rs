//! The reports of a background process to the command that started it: JSON lines on its standard
//! output, until that command knows enough and ends.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use server::config::Progress;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// One report.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Announcement {
    /// A server has made progress.
    Server {
        /// The step that it has reached.
        progress: Progress,
    },
    /// A load balancer serves.
    LoadBalancer(LbAddresses),
    /// The process does not serve for this reason, and will restart by itself.
    Waits {
        /// The reason, for people.
        why: String,
    },
    /// The process ends for this reason.
    Failed {
        /// The reason, for people.
        why: String,
        /// The exit code.
        code: u8,
    },
}

/// The addresses of a load balancer that serves.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LbAddresses {
    /// Its address for clients.
    pub client: SocketAddr,
    /// Its address for servers.
    pub server: SocketAddr,
    /// The address of its dashboard, if it has one.
    pub http: Option<SocketAddr>,
}

/// Sends announcements from now on, because a command listens.
pub(super) fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Whether a command has started this process.
pub(super) fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

impl Announcement {
    /// Sends this report, if a command listens.
    pub(super) fn send(&self) {
        if is_enabled() {
            self.send_to(std::io::stdout());
        }
    }

    pub(crate) fn send_to(&self, mut command: impl Write) {
        if let Ok(line) = serde_json::to_string(self) {
            // The command ends as soon as it knows enough. Sending fails then, which is no error.
            let _ = command.write_all((line + "\n").as_bytes());
        }
    }
}
