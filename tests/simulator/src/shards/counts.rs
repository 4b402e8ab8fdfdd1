//! Counts how often the scenes reach the delicate paths of forwarding. An invariant that holds only
//! because such a path was never taken would prove nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use cluster::forward::{ForwardFrame, ForwardReply, PROBE, decode_batch, decode_forward};
use lb::cluster::registry::LinkId;
use model::request::Request;

/// What the scenes with shards have met with.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShardCounts {
    /// The replies and handovers that were checked.
    pub replies: usize,
    /// The batches that one shard has sent to another.
    pub forwarded: usize,
    /// The batches with writes that a shard has given back because its layout had changed.
    pub given_back: usize,
    /// The retried batches that a shard has answered although its layout had changed.
    pub replayed: usize,
    /// The probes that a former owner has answered or given back.
    pub probes: usize,
    /// The probes that have found an applied write.
    pub probe_hits: usize,
    /// The shards that began with a layout of release 1.1.0, and have come to forward.
    pub upgrades: usize,
}

impl std::ops::AddAssign for ShardCounts {
    fn add_assign(&mut self, other: ShardCounts) {
        self.replies += other.replies;
        self.forwarded += other.forwarded;
        self.given_back += other.given_back;
        self.replayed += other.replayed;
        self.probes += other.probes;
        self.probe_hits += other.probe_hits;
        self.upgrades += other.upgrades;
    }
}

/// Derives the counts of one cluster from the frames between its load balancers and its servers.
#[derive(Default)]
pub(super) struct Census {
    pub(super) counts: ShardCounts,
    /// The unanswered batches that have writes and a layout version, by link and frame number.
    sent: BTreeMap<(LinkId, u64), Sent>,
}

struct Sent {
    requests: usize,
    is_probe: bool,
    /// Whether the batch is a retry, and was outdated when it was sent.
    is_outdated_retry: bool,
}

impl Census {
    /// Notes a frame for a server. `version` is that of the cluster's newest committed layout.
    pub(super) fn note_request(&mut self, link: LinkId, frame: &Bytes, version: u64) {
        if let Ok(ForwardFrame::Requests { number, ids, requests }) = decode_forward(frame)
            && let Ok(batch) = decode_batch(requests)
            && batch.layout_version != 0
            && batch.requests.iter().any(Request::is_write)
        {
            let sent = Sent {
                requests: batch.requests.len(),
                is_probe: batch.layout_version & PROBE != 0,
                is_outdated_retry: ids.is_retry && batch.layout_version < version,
            };
            self.sent.insert((link, number), sent);
        }
    }

    /// Notes a frame for a load balancer.
    pub(super) fn note_reply(&mut self, link: LinkId, frame: &Bytes) {
        let Ok(ForwardFrame::Reply { number, reply }) = decode_forward(frame) else { return };
        let Some(sent) = self.sent.remove(&(link, number)) else { return };
        let is_answered = match reply {
            ForwardReply::Done(_) => true,
            ForwardReply::DoneInPart(left, _) => left.requests < sent.requests,
            ForwardReply::Refused(_) | ForwardReply::Receipt(_) => return,
        };
        self.counts.probes += usize::from(sent.is_probe);
        match (sent.is_probe, is_answered) {
            (true, true) => self.counts.probe_hits += 1,
            (true, false) => {}
            (false, true) => self.counts.replayed += usize::from(sent.is_outdated_retry),
            (false, false) => self.counts.given_back += 1,
        }
    }
}
