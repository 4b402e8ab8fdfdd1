//! Rate-limited logging of refused peers and clients.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::os::sync::locked;

/// The minimum time between two lines about the same address.
const INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of addresses to track. Once this many have been refused within one interval,
/// further addresses are not logged.
const MAX_ADDRESSES: usize = 256;

/// A per-address rate limiter, which records when each address was last logged.
#[derive(Debug, Default)]
pub struct LimitedLog(Mutex<HashMap<SocketAddr, Instant>>);

impl LimitedLog {
    /// Logs that a peer was refused, unless its address was logged recently.
    pub fn warn(&self, remote: SocketAddr, reason: &str) {
        if self.should_log(remote, tokio::time::Instant::now().into_std()) {
            // The peer may control this text, so prevent it from forging log lines.
            let reason = reason.replace(char::is_control, " ");
            tracing::warn!(%remote, "refused a peer: {reason}");
        }
    }

    /// Returns whether a line about this address may be logged now, and if so records that it was.
    pub fn should_log(&self, remote: SocketAddr, now: Instant) -> bool {
        let mut last_logged = locked(&self.0);
        if last_logged.len() >= MAX_ADDRESSES {
            last_logged.retain(|_, at| now.duration_since(*at) < INTERVAL);
        }
        let has_capacity = last_logged.len() < MAX_ADDRESSES;
        match last_logged.get_mut(&remote) {
            Some(at) if now.duration_since(*at) < INTERVAL => false,
            Some(at) => {
                *at = now;
                true
            }
            None if has_capacity => {
                last_logged.insert(remote, now);
                true
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_due_limits_the_rate_and_the_number_of_addresses() {
        let log = LimitedLog::default();
        let now = Instant::now();
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        assert!(log.should_log(at(1), now));
        assert!(!log.should_log(at(1), now + INTERVAL / 2));
        assert!(log.should_log(at(1), now + INTERVAL));
        for port in 2..5000 {
            log.should_log(at(port), now + INTERVAL);
        }
        assert_eq!(log.0.lock().unwrap().len(), MAX_ADDRESSES);
        assert!(!log.should_log(at(6000), now + INTERVAL));
        assert!(log.should_log(at(6000), now + INTERVAL * 2));
    }
}
