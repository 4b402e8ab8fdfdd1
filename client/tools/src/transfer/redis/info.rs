//! Parses the information that a Redis server reports about itself.

use base::os::time::unix_ms;
use client_core::api::transaction::printable;

use super::link::{Link, Reply, SourceError};
use super::replies::{MAX_PAGE_BYTES, find_field};

/// The time without contact after which a replica's link counts as down. A primary pings its
/// replicas every ten seconds.
const MAX_SILENCE_S: u64 = 15;

/// A server's information as lines of the form `name:value`.
#[derive(Clone, Default, Debug)]
pub(super) struct Info {
    text: String,
    /// This machine's Unix times before the request and after the reply, for measuring clock skew.
    requested_ms: u64,
    replied_ms: u64,
}

impl Info {
    /// Sends `INFO` for these sections.
    pub(super) async fn fetch(link: &mut Link, sections: &[&[u8]]) -> Result<Info, SourceError> {
        let requested_ms = unix_ms();
        match link.request(&[&[&b"INFO"[..]], sections].concat(), MAX_PAGE_BYTES).await? {
            Reply::Bytes(text) => {
                let lines = text.split(|byte| *byte == b'\n');
                let text = lines.map(|line| printable(line.trim_ascii()) + "\n").collect();
                Ok(Info { text, requested_ms, replied_ms: unix_ms() })
            }
            other => Err(other.unexpected("INFO")),
        }
    }

    /// Builds the information from `HELLO`, which reports little but needs no permissions.
    pub(super) async fn from_hello(link: &mut Link) -> Result<Info, SourceError> {
        let Reply::Array(pairs) = link.request(&[b"HELLO", b"2"], MAX_PAGE_BYTES).await? else {
            let why =
                "it refuses INFO and HELLO, so its data may be outdated: allow the user +info";
            return Err(SourceError::Refused(why.to_owned()));
        };
        let [server, version, mode, role] =
            ["server", "version", "mode", "role"].map(|name| match find_field(&pairs, name) {
                Some(Reply::Bytes(value)) => printable(value),
                _ => String::new(),
            });
        let is_node = u8::from(mode == "cluster");
        let text = format!("{server}_version:{version}\ncluster_enabled:{is_node}\nrole:{role}");
        Ok(Info { text, requested_ms: 0, replied_ms: 0 })
    }

    /// Returns the rest of the name and the value of each line whose name begins with `prefix`.
    pub(super) fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> {
        self.text.lines().filter_map(move |line| line.strip_prefix(prefix)?.split_once(':'))
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.with_prefix(name).find_map(|(rest, value)| rest.is_empty().then_some(value))
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// Returns one of the counts in a line such as `db0:keys=7,expires=2`, or 0 if it is missing.
    pub(super) fn count(&self, line: &str, name: &str) -> u64 {
        self.field(line).map_or(0, |counts| count_in(counts, name))
    }

    /// Returns whether the server runs at least this version of `server`, which is `redis` or
    /// `valkey`.
    pub(super) fn is_at_least(&self, server: &str, min_version: [u32; 2]) -> bool {
        let version = self.field(&format!("{server}_version")).unwrap_or_default();
        version.split('.').map(|part| part.parse::<u32>().unwrap_or(0)).ge(min_version)
    }

    pub(super) fn is_cluster_node(&self) -> bool {
        self.field("cluster_enabled") == Some("1")
    }

    pub(super) fn is_replica(&self) -> bool {
        self.field("role").is_some_and(|role| role != "master")
    }

    /// Returns a lower bound on the difference between the server's clock and this machine's.
    pub(super) fn skew_ms(&self) -> u64 {
        let Some(server_ms) = self.number("server_time_usec").map(|us| us / 1000) else { return 0 };
        server_ms.saturating_sub(self.replied_ms).max(self.requested_ms.saturating_sub(server_ms))
    }

    /// Returns whether the server has definitely had no writes since it reported `earlier`.
    pub(super) fn is_unchanged_since(&self, earlier: &Info) -> bool {
        let names = ["rdb_changes_since_last_save", "rdb_last_save_time", "rdb_saves", "run_id"];
        self.field(names[0]).is_some() && names.iter().all(|it| self.field(it) == earlier.field(it))
    }

    /// Fails if the server's data may be outdated or incomplete.
    pub(super) fn check_current(&self) -> Result<(), SourceError> {
        let is_silent = self.number("master_last_io_seconds_ago") > Some(MAX_SILENCE_S);
        let why = match self.field("master_link_status") {
            _ if ["loading", "async_loading"].iter().any(|it| self.field(it) == Some("1")) => {
                "it is still loading its data: try again later"
            }
            _ if !self.is_replica() => return Ok(()),
            Some("up") if !is_silent => return Ok(()),
            Some(_) => {
                "it is a replica whose link is down, so its data is outdated: specify its \
                 primary instead"
            }
            None => {
                "it is a replica, and may be outdated: allow the user +info, or specify \
                     its primary instead"
            }
        };
        Err(SourceError::Refused(why.to_owned()))
    }
}

/// Like [`Info::count`], but takes the value of a line.
pub(super) fn count_in(counts: &str, name: &str) -> u64 {
    let found = counts.split(',').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    found.and_then(|count| count.parse().ok()).unwrap_or(0)
}
