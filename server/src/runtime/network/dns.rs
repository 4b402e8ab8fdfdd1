//! Looks up names whose addresses may change.
//!
//! A server looks its load balancers up for each new link. They tell it where the other servers are.
//! In a fixed cluster there are none, so each server looks the others up now and then. A container,
//! for example, may have another address after each start.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::os::dns::Remote;
use cluster::control::MemberRecord;
use replica::control::Input;
use tokio::sync::oneshot;

use crate::config::FixedCluster;
use crate::runtime::inbox::Inbox;

/// The least time between two lookups of a name.
const LOOK_UP_EVERY: Duration = Duration::from_secs(1);

/// The longest wait for a lookup. A later result is kept for the next call.
const WAIT: Duration = Duration::from_millis(100);

/// The interval of the lookups in a fixed cluster.
const FOLLOW_EVERY: Duration = Duration::from_secs(5);

/// Starts a lookup of `remote`. The receiver fails if no thread can be started.
fn look_up(remote: &Remote) -> oneshot::Receiver<Vec<SocketAddr>> {
    let (sender, found) = oneshot::channel();
    if let Remote::Address(address) = remote {
        let _ = sender.send(vec![*address]);
        return found;
    }
    let remote = remote.clone();
    // The runtime would wait for a thread of its own at the end, however long the system looks.
    let thread = std::thread::Builder::new().name("names".to_owned());
    let _ = thread.spawn(move || sender.send(remote.addresses()));
    found
}

/// The repeated lookups of one name. They take five seconds each while a name server is down, so the
/// caller goes on with the addresses that it has.
#[derive(Default)]
pub(crate) struct Lookups {
    pending: Option<oneshot::Receiver<Vec<SocketAddr>>>,
    started: Option<Instant>,
}

impl Lookups {
    /// The addresses of `remote`, if a lookup has ended since the last call.
    pub(crate) async fn poll(&mut self, remote: &Remote) -> Option<Vec<SocketAddr>> {
        if self.pending.is_none() && self.started.is_none_or(|at| at.elapsed() > LOOK_UP_EVERY) {
            self.started = Some(Instant::now());
            self.pending = Some(look_up(remote));
        }
        let found = tokio::time::timeout(WAIT, self.pending.as_mut()?).await.ok()?;
        self.pending = None;
        found.ok()
    }
}

/// Tells the replica again and again where the other members of its fixed cluster are.
pub(crate) async fn follow(cluster: FixedCluster, inbox: Arc<Inbox>) {
    let FixedCluster { id: own, members, named, .. } = cluster;
    let others = named.into_iter().filter(|named| named.id != own);
    let record = |id| members.iter().find(|member| member.id == id).cloned();
    let mut others: Vec<_> = others.filter_map(|named| Some((record(named.id)?, named))).collect();
    loop {
        for (MemberRecord { info, .. }, named) in &mut others {
            for (remote, address) in
                [(&mut named.peer, &mut info.peer), (&mut named.client, &mut info.client)]
            {
                if let Ok(found) = look_up(remote).await {
                    *address = found[0];
                    remote.note(found[0]);
                }
            }
        }
        let is_found = |address: SocketAddr| !address.ip().is_unspecified();
        let members = others.iter().map(|(member, _)| member);
        let found = members
            .filter(|MemberRecord { info, .. }| is_found(info.peer) && is_found(info.client));
        inbox.push(Input::LookedUp(found.cloned().collect()));
        tokio::time::sleep(FOLLOW_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_counts_once_it_ends() {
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
