//! The reports of a background process to the command that started it: JSON lines on its standard
//! output, until that command knows enough and ends.

use std::io::Write;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use server::config::Progress;

use crate::output::Failure;

/// One report.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub(crate) enum Announcement {
    /// A server has made progress.
    Server {
        /// The step that it has reached.
        progress: Progress,
    },
    /// A load balancer serves.
    LoadBalancer {
        /// Its address for clients.
        client: SocketAddr,
        /// Its address for servers.
        server: SocketAddr,
        /// The address of its dashboard, if it has one.
        http: Option<SocketAddr>,
    },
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

impl From<&Failure> for Announcement {
    fn from(failure: &Failure) -> Self {
        Announcement::Failed { why: failure.message.clone(), code: failure.code }
    }
}

/// The sending end, in the background process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Announcer {
    enabled: bool,
}

impl Announcer {
    /// Creates a sender. It sends only if `enabled`, which means that a parent listens.
    pub(crate) fn new(enabled: bool) -> Self {
        Announcer { enabled }
    }

    /// Whether this is a background process, started by a command.
    pub(crate) fn is_enabled(self) -> bool {
        self.enabled
    }

    /// Sends one report.
    pub(crate) fn say(self, announcement: &Announcement) {
        if !self.enabled {
            return;
        }
        let Ok(mut line) = serde_json::to_vec(announcement) else { return };
        line.push(b'\n');
        let mut out = std::io::stdout().lock();
        // The parent ends as soon as it knows enough. Sending fails then, which is no error.
        let _ = out.write_all(&line).and_then(|()| out.flush());
    }
}
