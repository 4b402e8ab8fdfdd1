//! Link management: which side dials, how frames are handled, and whether the leader is gone.
//!
//! A *link* is the connection between two servers, or between a server and a load balancer. It
//! consists of several streams, called *lanes*, so that small messages do not wait for large ones.

pub mod leader_watch;
pub(crate) mod messages;
pub(crate) mod missing_links;
pub mod wire;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::ToPeer;
use cluster::json::Json;
use raft::NodeId;
use transport::Lane;

use super::Links;
use crate::requests::Forwarder;

/// Sends a control message to a server. Returns whether it was queued for sending.
pub(super) fn send_to_peer(peer: NodeId, message: &ToPeer, devices: &mut impl Links) -> bool {
    let json = message.to_json();
    devices.send_frame(Forwarder::Peer(peer), Lane::Control, |out| {
        out.extend_from_slice(json.as_bytes());
    })
}

// The rule for which server dials which. It performs no I/O, so both the transport and the
// simulator use it.
//
// Two members share one link, and the member with the lower ID dials. That member may not know the
// other, however: after a long absence, its membership lacks newer members and their addresses. The
// member with the higher ID therefore waits only briefly before dialing too. One of the two always
// knows the other, because the leader knows all members.

/// How long a member without a link waits before dialing a lower ID. This is longer than the other
/// side needs to notice the lost link, dial, and get a response. If both dial, the second link
/// replaces the first at both ends.
pub const FALLBACK_DIAL_DELAY: Duration = Duration::from_millis(500);

/// Returns how long `me` waits before dialing `peer` while there is no link, or `None` if it never
/// dials. `members` is the membership known to `me`.
pub fn dial_delay(
    me: NodeId,
    peer: NodeId,
    members: &BTreeMap<NodeId, SocketAddr>,
) -> Option<Duration> {
    let address = members.get(&peer)?;
    // A server that lost its disk returns at the same address as a new member with a higher ID, so
    // its old ID will never respond again. That new member may be `me`.
    let is_gone = members.iter().any(|(other, at)| *other > peer && at == address);
    if peer == me || is_gone {
        return None;
    }
    Some(if me < peer { Duration::ZERO } else { FALLBACK_DIAL_DELAY })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(members: &[(u64, u8)]) -> BTreeMap<NodeId, SocketAddr> {
        let member = |&(id, host)| (NodeId(id), ([10, 0, 0, host], 6001).into());
        members.iter().map(member).collect()
    }

    #[test]
    fn lower_id_dials_immediately_and_higher_id_after_delay() {
        let members = members(&[(1, 1), (2, 2)]);
        assert_eq!(dial_delay(NodeId(1), NodeId(2), &members), Some(Duration::ZERO));
        assert_eq!(dial_delay(NodeId(2), NodeId(1), &members), Some(FALLBACK_DIAL_DELAY));
    }

    #[test]
    fn server_never_dials_itself_unknown_or_replaced_members() {
        let members = members(&[(1, 1), (3, 3), (5, 1)]);
        assert_eq!(dial_delay(NodeId(3), NodeId(3), &members), None);
        assert_eq!(dial_delay(NodeId(3), NodeId(4), &members), None);
        for me in [3, 5] {
            assert_eq!(dial_delay(NodeId(me), NodeId(1), &members), None, "{me} at what 5 is now");
        }
        assert_eq!(dial_delay(NodeId(3), NodeId(5), &members), Some(Duration::ZERO));
    }
}
