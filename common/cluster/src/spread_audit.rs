//! The messages of the *audit* with which `store shards spread` looks for requests that would fail
//! if database 0 were spread.
//!
//! The command sends `stats audit VERB ID` to each load balancer. The reply is the statistic
//! [`AUDIT`], whose value is an `Option<AuditReport>` as JSON. It is `None` if the load balancer has
//! no such audit, or cannot start another.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The first argument of the request, and the name of the statistic in its reply.
pub const AUDIT: &str = "audit";

/// An audit ends by itself once no request has named it for this long.
pub const AUDIT_LEASE: Duration = Duration::from_secs(30);

/// A request about the audit with an id that the command has chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuditRequest {
    /// Starts the audit.
    Start(u64),
    /// Renews the audit's lease.
    Renew(u64),
    /// Ends the audit. Only this request's reply has the findings.
    End(u64),
}

impl AuditRequest {
    /// Parses the arguments of `stats`.
    pub fn parse(what: &[u8]) -> Option<AuditRequest> {
        let rest = str::from_utf8(what).ok()?.strip_prefix(AUDIT)?.strip_prefix(' ')?;
        match rest.split_once(' ')? {
            ("start", id) => id.parse().ok().map(AuditRequest::Start),
            ("renew", id) => id.parse().ok().map(AuditRequest::Renew),
            ("end", id) => id.parse().ok().map(AuditRequest::End),
            _ => None,
        }
    }
}

impl fmt::Display for AuditRequest {
    /// Formats the request as the arguments of `stats`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuditRequest::Start(id) => write!(f, "{AUDIT} start {id}"),
            AuditRequest::Renew(id) => write!(f, "{AUDIT} renew {id}"),
            AuditRequest::End(id) => write!(f, "{AUDIT} end {id}"),
        }
    }
}

/// What one load balancer has seen during an audit.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct AuditReport {
    /// The number of Redis commands and transactions that were checked.
    pub checked: u64,
    /// The requests that would fail.
    pub findings: Vec<AuditFinding>,
    /// The number of further requests that would fail, for which `findings` had no space.
    pub unlisted: u64,
}

/// Requests of one kind that would fail, from the clients of one host with one name and user. All
/// text is printable ASCII, in which other bytes are escaped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuditFinding {
    /// The request's name, followed by the commands inside it.
    pub commands: Vec<String>,
    /// The address of the first such client.
    pub address: String,
    /// The name from `CLIENT SETNAME`, which may be empty.
    pub name: String,
    /// The clients' user.
    pub user: String,
    /// Some prefixes of the keys, such as `queue:*`.
    pub prefixes: BTreeSet<String>,
    /// The number of requests.
    pub count: u64,
}
