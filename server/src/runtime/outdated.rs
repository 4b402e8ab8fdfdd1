//! Refuses to start among members that run a release before 1.1.0.
//!
//! The check precedes the server's first vote, log entry and checkpoint, and the recording of its
//! options, so the earlier release can still open the directory.

use std::time::Duration;

use cluster::control::MemberRecord;
use replica::requests::{outdated_member_message, possibly_outdated_members};
use tokio::task::JoinSet;
use tokio::time::timeout;
use transport::{ClusterKey, ConnectError, Endpoint};

use super::Resources;
use super::startup::LoadedState;

/// How long to wait for a member. One that is down or still starting delays the start by this much,
/// but only until the log has a current format.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks the other members for their versions, if the log was written by an old release.
///
/// # Errors
/// Fails if one of them still runs such a release.
pub(super) fn check_members(
    resources: &Resources,
    disk: &LoadedState,
) -> impl Future<Output = anyhow::Result<()>> + use<> {
    let members = possibly_outdated_members(&disk.node, &disk.keystore).into_iter();
    let mut checks: JoinSet<_> = members.map(|it| check(it, resources.endpoint.key())).collect();
    async move {
        while let Some(result) = checks.join_next().await {
            result??;
        }
        Ok(())
    }
}

/// Dials `member` as an operator, because this server's own endpoint opens no links yet.
async fn check(member: MemberRecord, key: ClusterKey) -> anyhow::Result<()> {
    let address = member.info.peer;
    // This machine may lack the address family of the member, which is then simply unreachable.
    let Ok(endpoint) = Endpoint::for_operator(address, &key) else { return Ok(()) };
    let result = timeout(REPLY_TIMEOUT, endpoint.connect(address)).await;
    endpoint.close().await;
    match result {
        Ok(Err(ConnectError::Incompatible { .. })) => {
            anyhow::bail!(outdated_member_message(&member.info.name))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use cluster::control::{Hello, MemberInfo, Party};
    use cluster::ids::{FolderId, ServerId};
    use model::version::{FIRST_FORMAT, OLDEST_PEER, Versions};

    use super::*;

    #[tokio::test]
    async fn check_refuses_only_members_older_than_the_previous_release() {
        let key = ClusterKey::from_bytes([1; 32]);
        for (newest, is_refused) in [(OLDEST_PEER - 1, true), (OLDEST_PEER, false)] {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            let peer = socket.local_addr().unwrap();
            let folder = FolderId(2);
            let versions = Versions { oldest: FIRST_FORMAT, newest };
            let hello = Hello { versions, from: Party::Fresh { folder } };
            let _member = Endpoint::new(socket, &key, hello).unwrap();
            let name = "srv-2".to_owned();
            let info =
                MemberInfo { folder, name, peer, client: peer, incarnation: None, standby: false };
            let result = check(MemberRecord { id: ServerId(2), voter: true, info }, key.clone());
            let expected = is_refused.then(|| outdated_member_message("srv-2"));
            assert_eq!(result.await.err().map(|error| error.to_string()), expected);
        }
    }
}
