//! Decisions about links: who dials, what a frame means, and whether the leader is gone.

pub mod dialling;
pub(crate) mod forwarders;
pub mod leader_watch;
pub(super) mod messages;
pub mod wire;

use cluster::control::ToPeer;
use raft::NodeId;
use transport::Lane;

use super::Links;
use crate::requests::Forwarder;

/// Sends a message to a server. Returns whether it has left.
pub(super) fn tell_peer(peer: NodeId, message: &ToPeer, devices: &mut impl Links) -> bool {
    serde_json::to_vec(message).is_ok_and(|json| {
        devices.say(Forwarder::Peer(peer), Lane::Control, |out| out.extend_from_slice(&json))
    })
}
