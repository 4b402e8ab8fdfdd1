//! A port's part of the [audits](cluster::spread_audit) that look for requests which would fail if
//! database 0 were spread. While none is running, a batch costs one relaxed load.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use base::os::sync::locked;
use cluster::spread_audit::{AUDIT_LEASE, AuditFinding, AuditReport, AuditRequest};
use model::request::spreading::Conflict;
use model::transaction::Transaction;
use tokio::time::Instant;

use super::client::Client;
use super::{Counters, Registration};
use crate::access::ClientAddress;

/// The maximum number of concurrent audits.
const MAX_AUDITS: usize = 8;

/// The maximum number of findings of an audit. Further ones are only counted.
const MAX_FINDINGS: usize = 100;

/// The maximum number of key prefixes of a finding.
const MAX_PREFIXES: usize = 6;

/// Longer names and prefixes are truncated.
const MAX_TEXT_BYTES: usize = 48;

/// The running audits of a port.
#[derive(Default, Debug)]
pub(crate) struct SpreadAudits {
    /// The [number](Audit::number) of the newest audit, or 0 if none is running.
    newest: AtomicU64,
    running: Mutex<Running>,
}

#[derive(Default, Debug)]
struct Running {
    started: u64,
    by_id: BTreeMap<u64, Audit>,
}

#[derive(Debug)]
struct Audit {
    /// The position among all audits that the port has started, counting from 1.
    number: u64,
    ends_at: Instant,
    checked: u64,
    findings: BTreeMap<Group, AuditFinding>,
    unlisted: u64,
}

/// What the requests of one finding have in common: their commands, and the host, name and user of
/// their clients.
type Group = (Vec<&'static str>, Option<IpAddr>, String, String);

impl SpreadAudits {
    /// Returns the number of the newest audit, or 0 if none is running.
    #[inline]
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Relaxed)
    }

    /// Calls `change` with the audits whose leases have not expired.
    fn update<T>(&self, change: impl FnOnce(&mut Running) -> T) -> T {
        let mut running = locked(&self.running);
        let now = Instant::now();
        running.by_id.retain(|_, audit| now < audit.ends_at);
        let result = change(&mut running);
        let newest = running.by_id.values().map(|audit| audit.number).max();
        self.newest.store(newest.unwrap_or(0), Ordering::Relaxed);
        result
    }

    fn answer(&self, request: AuditRequest) -> Option<AuditReport> {
        let ends_at = Instant::now() + AUDIT_LEASE;
        self.update(|Running { started, by_id }| {
            match request {
                AuditRequest::Start(_) if by_id.len() >= MAX_AUDITS => return None,
                AuditRequest::Start(id) => {
                    *started += 1;
                    let (number, findings) = (*started, BTreeMap::new());
                    by_id.insert(id, Audit { number, ends_at, checked: 0, findings, unlisted: 0 });
                }
                AuditRequest::Renew(id) => by_id.get_mut(&id)?.ends_at = ends_at,
                AuditRequest::End(id) => {
                    let Audit { checked, findings, unlisted, .. } = by_id.remove(&id)?;
                    let findings = findings.into_values().collect();
                    return Some(AuditReport { checked, findings, unlisted });
                }
            }
            Some(AuditReport::default())
        })
    }

    /// Adds `checked` requests, which have these `conflicts`, to the audits with numbers above
    /// `after`.
    fn record(&self, client: &Client, after: u64, checked: u64, conflicts: &[Conflict]) {
        self.update(|running| {
            for audit in running.by_id.values_mut().filter(|audit| audit.number > after) {
                audit.checked += checked;
                conflicts.iter().for_each(|conflict| audit.add(client, conflict));
            }
        });
    }
}

impl Audit {
    fn add(&mut self, client: &Client, conflict: &Conflict) {
        let host = match client.origin() {
            ClientAddress::Tcp(address) => Some(address.ip()),
            ClientAddress::Unix { .. } => None,
        };
        let name = printable(&client.details().state.name);
        let group = (conflict.commands.clone(), host, name, printable(client.user().name()));
        let is_full = self.findings.len() >= MAX_FINDINGS;
        let finding = match self.findings.entry(group) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if is_full => {
                self.unlisted += 1;
                return;
            }
            Entry::Vacant(new) => {
                let (commands, _, name, user) = new.key().clone();
                let commands = commands.into_iter().map(str::to_owned).collect();
                let (address, prefixes) = (client.address.clone(), Default::default());
                new.insert(AuditFinding { commands, address, name, user, prefixes, count: 0 })
            }
        };
        finding.count += 1;
        for key in &conflict.keys {
            if finding.prefixes.len() < MAX_PREFIXES {
                finding.prefixes.insert(prefix_of(key));
            }
        }
    }
}

/// Returns `queue:*` for the key `queue:mail`. A key without a colon stands for itself.
fn prefix_of(key: &[u8]) -> String {
    match memchr::memchr(b':', key) {
        Some(colon) => printable(&key[..=colon]) + "*",
        None => printable(key),
    }
}

fn printable(text: &[u8]) -> String {
    match text.split_at_checked(MAX_TEXT_BYTES) {
        None | Some((_, [])) => text.escape_ascii().to_string(),
        Some((start, _)) => format!("{}...", start.escape_ascii()),
    }
}

impl Counters {
    /// Carries out a request about an audit. Returns `None` if there is no such audit, or if too
    /// many are running to start another.
    pub fn answer_audit(&self, request: AuditRequest) -> Option<AuditReport> {
        let report = self.spread_audits.answer(request)?;
        if let AuditRequest::Start(_) = request {
            // Let the clients that are already waiting report their commands.
            self.connections.all().iter().for_each(|client| client.wake());
        }
        Some(report)
    }
}

impl Registration {
    /// Checks this client's `transactions` for the audits with numbers above `after`.
    #[cold]
    pub(crate) fn audit<'a>(
        &self,
        after: u64,
        transactions: impl Iterator<Item = &'a Transaction>,
    ) {
        let mut checked = 0;
        let conflicts = transactions.filter_map(|transaction| {
            checked += 1;
            Conflict::of(transaction, &[])
        });
        let conflicts = Vec::from_iter(conflicts);
        self.counters.spread_audits.record(&self.client, after, checked, &conflicts);
    }

    /// Checks the encoded `calls` that the scripts of this client's `transaction` have made.
    pub(crate) fn audit_script_calls(&self, transaction: &Transaction, calls: &[u8]) {
        let audits = &self.counters.spread_audits;
        // A conflict that does not depend on the calls was recorded when the request was sent.
        if audits.newest() != 0 && Conflict::of(transaction, &[]).is_none() {
            audits.record(&self.client, 0, 0, Conflict::of(transaction, calls).as_slice());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn audit_ends_unless_its_lease_is_renewed() {
        let audits = SpreadAudits::default();
        assert!(audits.answer(AuditRequest::Start(7)).is_some());
        for _ in 0..3 {
            tokio::time::advance(AUDIT_LEASE / 2).await;
            assert!(audits.answer(AuditRequest::Renew(7)).is_some());
        }
        assert_eq!(audits.newest(), 1);
        tokio::time::advance(AUDIT_LEASE).await;
        assert_eq!(audits.answer(AuditRequest::End(7)), None);
        assert_eq!(audits.newest(), 0);
    }

    #[test]
    fn prefixes_are_short_and_printable() {
        assert_eq!(prefix_of(b"queue:mail:1"), "queue:*");
        assert_eq!(prefix_of(b"\x1b[2J\xff"), r"\x1b[2J\xff");
        assert_eq!(prefix_of(&[b'k'; 1000]).len(), MAX_TEXT_BYTES + 3);
    }
}
