//! Resolves host names whose addresses may change, such as that of a restarted container.
//!
//! A server resolves the names of its load balancers for each new link, and learns the other
//! servers' addresses from them. A fixed cluster has no load balancers, so each server periodically
//! resolves the other servers' names itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::os::dns::Remote;
use cluster::control::MemberRecord;
use replica::control::Input;
use tokio::sync::oneshot;

use crate::config::FixedCluster;
use crate::runtime::inbox::Inbox;

/// The minimum time between two lookups of a name.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum time to wait for a lookup. A result that arrives later is kept for the next call.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// The interval of the lookups in a fixed cluster.
const RESOLVE_MEMBERS_EVERY: Duration = Duration::from_secs(5);

/// Starts a lookup of `remote`. The receiver fails if no thread can be started.
fn start_lookup(remote: &Remote) -> oneshot::Receiver<Vec<SocketAddr>> {
    let (sender, found) = oneshot::channel();
    if let Remote::Address(address) = remote {
        let _ = sender.send(vec![*address]);
        return found;
    }
    let remote = remote.clone();
    // Use a dedicated thread. The runtime would wait for its own blocking threads at shutdown,
    // however long the lookup takes.
    let thread = std::thread::Builder::new().name("names".to_owned());
    let _ = thread.spawn(move || sender.send(remote.addresses()));
    found
}

/// Repeated background lookups of one name. Each takes five seconds while a name server is down, so
/// the caller continues with the addresses that it already has.
#[derive(Default)]
pub(crate) struct Lookups {
    pending: Option<oneshot::Receiver<Vec<SocketAddr>>>,
    started: Option<Instant>,
}

impl Lookups {
    /// Returns the addresses of `remote` if a lookup has finished since the last call, and starts a
    /// new lookup when one is due.
    pub(crate) async fn poll(&mut self, remote: &Remote) -> Option<Vec<SocketAddr>> {
        if self.pending.is_none() && self.started.is_none_or(|at| at.elapsed() > LOOKUP_INTERVAL) {
            self.started = Some(Instant::now());
            self.pending = Some(start_lookup(remote));
        }
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, self.pending.as_mut()?).await.ok()?;
        self.pending = None;
        found.ok()
    }
}

/// Periodically resolves the other members of a fixed cluster, and sends their addresses to the
/// replica.
pub(crate) async fn resolve_members(cluster: FixedCluster, inbox: Arc<Inbox>) {
    let FixedCluster { id: own, members, named, .. } = cluster;
    let others = named.into_iter().filter(|named| named.id != own);
    let record = |id| members.iter().find(|member| member.id == id).cloned();
    let mut others: Vec<_> = others.filter_map(|named| Some((record(named.id)?, named))).collect();
    loop {
        for (MemberRecord { info, .. }, named) in &mut others {
            for (remote, address) in
                [(&mut named.peer, &mut info.peer), (&mut named.client, &mut info.client)]
            {
                if let Ok(found) = start_lookup(remote).await {
                    *address = found[0];
                    remote.set_resolved_address(found[0]);
                }
            }
        }
        let is_found = |address: SocketAddr| !address.ip().is_unspecified();
        let members = others.iter().map(|(member, _)| member);
        let found = members
            .filter(|MemberRecord { info, .. }| is_found(info.peer) && is_found(info.client));
        inbox.push(Input::AddressesResolved(found.cloned().collect()));
        tokio::time::sleep(RESOLVE_MEMBERS_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn poll_returns_the_result_of_a_slow_lookup_later() {
        let (sender, pending) = oneshot::channel();
        let mut lookups = Lookups { pending: Some(pending), started: None };
        let remote = Remote::named("localhost", 5001);
        for _ in 0..50 {
            assert_eq!(lookups.poll(&remote).await, None);
        }
        let found = vec![SocketAddr::from(([127, 0, 0, 9], 5001))];
        sender.send(found.clone()).unwrap();
        assert_eq!(lookups.poll(&remote).await, Some(found));
    }
}
