//! The clients that are running `MONITOR`, each with its queue of unsent lines.
//!
//! Each line is formatted once and shared. Commands never wait for a monitor. A monitor that falls
//! behind is disconnected instead.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use base::os::sync::locked;
use base::telemetry::audit;
use bytes::Bytes;
use model::limits::MAX_UNREAD_MESSAGE_BYTES;
use model::transaction::{Reply, ScriptCalls};

use super::client::{Client, User};
use crate::access::ClientAddress;

/// The maximum number of monitors per port. Each one adds work to every command.
const MAX_MONITORS: usize = 16;

/// Longer arguments are truncated. Once a line reaches `MAX_LINE_BYTES`, its remaining arguments
/// are omitted.
const MAX_ARG_BYTES: usize = 4 * 1024;
const MAX_LINE_BYTES: usize = 32 * 1024;

/// The memory overhead of a queued line, in addition to its text.
const LINE_OVERHEAD_BYTES: usize = 96;

/// The monitors of a port.
#[derive(Default, Debug)]
pub(super) struct Monitors {
    /// Whether there are any monitors. Commands check this to avoid the lock in the common case.
    pub(super) exist: Arc<AtomicBool>,
    by_id: Mutex<BTreeMap<u64, Monitor>>,
}

#[derive(Debug)]
struct Monitor {
    client: Arc<Client>,
    /// The user whose permissions determine which lines the monitor receives.
    user: User,
    lines: Vec<Bytes>,
    bytes: usize,
}

impl Monitors {
    pub(super) fn add(&self, client: &Arc<Client>) -> Result<(), Reply> {
        let user = client.user();
        let mut all = locked(&self.by_id);
        if all.len() >= MAX_MONITORS {
            return Err(Reply::error(format!(
                "STORELIMIT this node has {MAX_MONITORS} monitors already: close one. CLIENT LIST \
                 shows them with the flag O"
            )));
        }
        audit::record(&String::from_utf8_lossy(user.name()), client.origin(), "monitor");
        all.insert(
            client.id,
            Monitor { client: client.clone(), user, lines: Vec::new(), bytes: 0 },
        );
        self.exist.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn remove(&self, client: &Client) {
        let mut all = locked(&self.by_id);
        if all.remove(&client.id).is_some() {
            self.exist.store(!all.is_empty(), Ordering::Relaxed);
        }
    }

    /// Sends a command to the monitors that may see its sender.
    pub(super) fn publish_command(
        &self,
        sender: &Client,
        db: u8,
        words: &mut dyn ExactSizeIterator<Item = &[u8]>,
    ) {
        let source = match sender.origin() {
            ClientAddress::Tcp(_) => format!("{db} {}", sender.address),
            ClientAddress::Unix { .. } => {
                format!("{db} unix:{}", sender.address.trim_end_matches(":0"))
            }
        };
        self.publish_line(sender, &source, words);
    }

    /// Sends the encoded `calls` of a script to the monitors that may see its sender.
    pub(super) fn publish_script_calls(&self, sender: &Client, calls: &[u8]) {
        for (db, words) in ScriptCalls::decode(calls) {
            self.publish_line(sender, &format!("{db} lua"), &mut words.into_iter());
        }
    }

    fn publish_line(
        &self,
        sender: &Client,
        source: &str,
        words: &mut dyn ExactSizeIterator<Item = &[u8]>,
    ) {
        let user = sender.user();
        let line = line(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), source, words);
        for monitor in locked(&self.by_id).values_mut().filter(|it| it.user.may_see(&user)) {
            monitor.push(&line);
        }
    }

    /// Takes a monitor's queued lines. Returns `None` if its permissions have changed since it
    /// started monitoring.
    pub(super) fn take(&self, client: &Client) -> Option<Vec<Bytes>> {
        let user = client.user();
        let mut all = locked(&self.by_id);
        let monitor = all.get_mut(&client.id).filter(|monitor| monitor.user == user)?;
        monitor.bytes = 0;
        Some(std::mem::take(&mut monitor.lines))
    }

    /// Returns the memory used by the lines queued for `client`.
    pub(super) fn waiting_bytes(&self, client: &Client) -> usize {
        locked(&self.by_id).get(&client.id).map_or(0, |monitor| monitor.bytes)
    }

    /// Returns whether `client` is a monitor and still has the user that it started monitoring
    /// with.
    pub(super) fn has_same_user(&self, client: &Client) -> bool {
        let user = client.user();
        locked(&self.by_id).get(&client.id).is_some_and(|monitor| monitor.user == user)
    }
}

impl Monitor {
    fn push(&mut self, line: &Bytes) {
        if self.client.is_killed() {
            return;
        }
        self.lines.push(line.clone());
        self.bytes += line.len() + LINE_OVERHEAD_BYTES;
        if self.bytes > MAX_UNREAD_MESSAGE_BYTES {
            self.lines = Vec::new();
            self.client.kill();
            let client = self.client.origin();
            tracing::warn!(%client, "closed a monitor that reads too slowly: let it write to a file");
        } else if self.lines.len() == 1 {
            self.client.wake();
        }
    }
}

/// Formats a line such as `+1767225600.000042 [0 10.0.0.7:51234] "get" "color"`.
fn line(time: Duration, source: &str, words: &mut dyn ExactSizeIterator<Item = &[u8]>) -> Bytes {
    let mut line =
        format!("+{}.{:06} [{source}]", time.as_secs(), time.subsec_micros()).into_bytes();
    while line.len() < MAX_LINE_BYTES
        && let Some(word) = words.next()
    {
        let (shown, rest) = word.split_at(word.len().min(MAX_ARG_BYTES));
        line.extend(b" \"");
        for byte in shown {
            match byte {
                b'\'' => line.push(*byte),
                7 => line.extend(b"\\a"),
                8 => line.extend(b"\\b"),
                _ => line.extend(byte.escape_ascii()),
            }
        }
        if !rest.is_empty() {
            _ = write!(line, "... ({} more bytes)", rest.len());
        }
        line.push(b'"');
    }
    if let left @ 1.. = words.len() {
        _ = write!(line, " \"... ({left} more arguments)\"");
    }
    line.extend(b"\r\n");
    line.into_boxed_slice().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line_of(words: &[&[u8]]) -> Bytes {
        line(Duration::from_micros(7_000_042), "3 host:1", &mut words.iter().copied())
    }

    #[test]
    fn arguments_are_quoted_like_redis() {
        let expected = r#"+7.000042 [3 host:1] "set" "" "a b'\"\\\r\n\t\a\b\x00\xff""#;
        let line = line_of(&[b"set", b"", b"a b'\"\\\r\n\t\x07\x08\0\xff"]);
        assert_eq!(line, format!("{expected}\r\n"));
    }

    #[test]
    fn truncated_line_reports_omitted_bytes_and_arguments() {
        let line = line_of(&[&[0; MAX_ARG_BYTES + 5][..]; 10]);
        assert!(line.ends_with(b"\\x00... (5 more bytes)\" \"... (8 more arguments)\"\r\n"));
    }
}
