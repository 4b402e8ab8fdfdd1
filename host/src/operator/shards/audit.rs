//! Watches the requests at all load balancers for those that would fail if database 0 were spread.
//! [`cluster::spread_audit`] describes the messages.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cluster::control::LbState;
use cluster::spread_audit::{AuditFinding, AuditReport, AuditRequest};
use cluster::status::Status;

use super::deployment::Deployment;
use super::scope::concurrently;
use crate::operator::{access, query};
use crate::output::{CommandResult, Failure, say, table};

/// The interval between renewals of the audit's lease.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of findings that are printed.
const MAX_ROWS: usize = 40;

impl Deployment {
    /// Watches the requests of all clients for `time`.
    ///
    /// # Errors
    /// Fails if any request would fail in a spread database 0, or if some requests may have gone
    /// unseen because a load balancer was unreachable, restarted or new.
    pub fn audit(&self, time: Duration) -> CommandResult {
        if time.is_zero() {
            return Err(Failure::usage("--watch must be above 0: to watch nothing, use --force"));
        }
        let lbs = Vec::from_iter(self.load_balancers()?);
        let id = rand::random();
        let watched = self.watch(&lbs, id, time);
        // End the audit even after a failure, so that it does not run until its lease expires.
        let reports = send(&lbs, AuditRequest::End(id));
        watched?;
        judge(reports?)
    }

    fn watch(&self, lbs: &[SocketAddr], id: u64, time: Duration) -> CommandResult {
        send(lbs, AuditRequest::Start(id))?;
        let seconds = time.as_secs_f64();
        say!("Watching the requests at all load balancers for {seconds} s.");
        let began = Instant::now();
        while began.elapsed() < time {
            std::thread::sleep(time.saturating_sub(began.elapsed()).min(RENEWAL_INTERVAL));
            send(lbs, AuditRequest::Renew(id))?;
            if let Some(new) = self.load_balancers()?.into_iter().find(|lb| !lbs.contains(lb)) {
                return Err(unwatched(new, "it has started in the meantime"));
            }
        }
        Ok(())
    }

    /// Returns the client addresses of all load balancers that may have clients. These include those
    /// of removed shards that are still running, because they keep forwarding.
    fn load_balancers(&self) -> CommandResult<BTreeSet<SocketAddr>> {
        let mut statuses = Vec::new();
        for hosts in self.hosts.values() {
            statuses.push(query::patient_status(hosts).map_err(|why| unwatched(hosts[0], &why))?);
        }
        let layout = self.ids().next().map(|id| self.read(id)).transpose()?;
        for removed in layout.iter().flat_map(|it| &it.members).filter(|it| it.is_removed) {
            let hosts = Vec::from_iter(removed.hosts.iter().map(|host| host.client));
            let is_it =
                |it: &Status| it.cluster.is_some_and(|id| id.to_string() == removed.cluster);
            statuses.extend(query::status(&hosts).ok().filter(is_it));
        }

        let mut all = BTreeSet::new();
        for status in statuses {
            let listed = status.load_balancers.iter().filter(|lb| lb.state != LbState::Stopped);
            all.extend(listed.map(|lb| lb.client).chain(status.lb.as_ref().map(|lb| lb.client)));
        }
        Ok(all)
    }
}

/// Sends `request` to all load balancers at once, and returns their reports.
fn send(lbs: &[SocketAddr], request: AuditRequest) -> CommandResult<Vec<AuditReport>> {
    let access = access::access();
    let replies = concurrently(lbs, |lb| {
        let asked = client::status::audit(*lb, request, query::LONG_REPLY_TIMEOUT, &access);
        let reply = query::block_on(asked)?.map_err(|why| unwatched(*lb, &why))?;
        reply.ok_or_else(|| match request {
            AuditRequest::Start(_) => unwatched(*lb, "too many other commands are watching it"),
            _ => unwatched(*lb, "it has restarted, or this command was paused for too long"),
        })
    });
    replies.into_iter().collect()
}

fn unwatched(lb: SocketAddr, why: &str) -> Failure {
    Failure::unreachable(format!(
        "database 0 stays whole, because the requests at the load balancer {lb} could not be \
         watched: {why}. Repeat this command once all load balancers are running"
    ))
}

/// Fails with a table of the findings, if there are any.
fn judge(reports: Vec<AuditReport>) -> CommandResult {
    let checked: u64 = reports.iter().map(|report| report.checked).sum();
    let unlisted: u64 = reports.iter().map(|report| report.unlisted).sum();
    let mut findings = Vec::from_iter(reports.into_iter().flat_map(|report| report.findings));
    if findings.is_empty() {
        say!("No request would fail. Redis commands and transactions checked: {checked}.");
        return Ok(());
    }
    findings.sort_by_key(|finding| Reverse(finding.count));
    let omitted = findings.iter().skip(MAX_ROWS).fold(unlisted, |sum, it| sum + it.count);
    let header = ["COUNT", "COMMAND", "CLIENT", "NAME", "USER", "KEYS"];
    let rows = Vec::from_iter(findings.into_iter().take(MAX_ROWS).map(row));
    let mut table = table::render(&header, &[true, false, false, false, false, false], &rows);
    if omitted > 0 {
        table.push_str(&format!("and {omitted} more\n"));
    }
    Err(Failure::refused(format!(
        "database 0 stays whole, because these requests would fail if it were spread:\n{table}\
         In a spread database, a transaction, a script or a blocking command can use only one hash \
         slot, and watches are refused. Give these clients a database of their own, or give their \
         keys a common hash tag. To spread the database anyway, add --force"
    )))
}

fn row(finding: AuditFinding) -> Vec<String> {
    let AuditFinding { commands, address, name, user, prefixes, count } = finding;
    let command = match &commands[..] {
        [outer, inner @ ..] if !inner.is_empty() => format!("{outer}({})", inner.join(" ")),
        _ => commands.concat(),
    };
    let keys = Vec::from_iter(prefixes).join(" ");
    let cells = [count.to_string(), command.to_uppercase(), address, name, user, keys];
    // Text between backticks would be taken for a command to suggest.
    cells.map(|it| if it.is_empty() { "-".to_owned() } else { it.replace('`', r"\x60") }).to_vec()
}
