//! Looks up names whose addresses may change.
//!
//! A server looks its load balancers up for each new link. They tell it where the other servers are.
//! In a fixed cluster there are none, so each server looks the others up now and then. A container,
//! for example, may have another address after each start.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::os::dns::Remote;
use cluster::control::MemberRecord;
use replica::control::Input;
use tokio::sync::oneshot;

use crate::config::FixedCluster;
use crate::runtime::inbox::Inbox;

/// A lookup may take this long.
pub(crate) const LOOK_UP: Duration = Duration::from_secs(1);

/// The interval of the lookups in a fixed cluster.
const FOLLOW_EVERY: Duration = Duration::from_secs(5);

/// The current addresses of `remote`. `None`: they cannot be found out in time.
pub(crate) async fn look_up(remote: &Remote) -> Option<Vec<SocketAddr>> {
    if let Remote::Address(address) = remote {
        return Some(vec![*address]);
    }
    let (sender, found) = oneshot::channel();
    let remote = remote.clone();
    // The runtime would wait for a thread of its own at the end, however long the system looks.
    let thread = std::thread::Builder::new().name("names".to_owned());
    thread.spawn(move || sender.send(remote.addresses())).ok()?;
    tokio::time::timeout(LOOK_UP, found).await.ok()?.ok()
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
                if let Some(found) = look_up(remote).await {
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
