//! Startup reports from a background node to the command that started it.
//!
//! The node writes them as JSON lines to its standard output. The command reads them until it knows
//! the outcome, and then exits.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use server::config::StartupStep;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// A startup report.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Announcement {
    /// A server has made progress.
    Server {
        /// The step that the server has reached.
        progress: StartupStep,
    },
    /// A load balancer has begun to serve.
    LoadBalancer(LbAddresses),
    /// The node is not serving, and will restart by itself.
    Waits {
        /// A human-readable reason.
        why: String,
    },
    /// The node has failed and is exiting.
    Failed {
        /// A human-readable reason.
        why: String,
        /// The exit status of the process.
        code: u8,
    },
}

/// The addresses of a running load balancer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LbAddresses {
    /// The address where the load balancer serves clients.
    pub client: SocketAddr,
    /// The address where the load balancer listens for servers.
    pub server: SocketAddr,
    /// The address of the dashboard, if there is one.
    pub http: Option<SocketAddr>,
}

/// Enables announcements, because the command that started this process is reading them.
pub(super) fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Returns whether a command started this process in the background and reads its announcements.
pub(super) fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

impl Announcement {
    /// Writes this report to standard output, if announcements are enabled.
    pub(super) fn send(&self) {
        if is_enabled() {
            self.send_to(std::io::stdout());
        }
    }

    pub(crate) fn send_to(&self, mut command: impl Write) {
        if let Ok(line) = serde_json::to_string(self) {
            // Ignore write errors, because the command exits as soon as it knows the outcome.
            let _ = command.write_all((line + "\n").as_bytes());
        }
    }
}
