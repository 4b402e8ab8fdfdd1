//! Links to the other servers.
//!
//! Each pair of servers shares one link, so that acknowledgements travel with the data of the other
//! direction. [`replica::control::network::dialling`] decides which of the two dials. It dials until there is a link.
//!
//! A new link replaces an older one to the same peer, since a peer only dials when it has lost its
//! link. If both servers dial at once, each may keep the link that the other one closes. Then the
//! server with the smaller id dials again at once, and the other one waits.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster::control::{Hello, Incarnation, MemberRecord, Party, Reached};
use cluster::forward::PROGRESS_FRAME;
use cluster::ids::{ClusterId, ServerId};
use raft::{Envelope, Index, Message, NodeId};
use replica::control::membership::gate::{Gate, TurnedAway, no_member};
use replica::control::network::dialling::dials_after;
use replica::control::network::wire;
use state::command::Payload;
use tokio::time::Instant;
use transport::{Endpoint, Lane, Link, Receive};

use crate::runtime::inbox::{Arrival, Inbox};

/// Pause after a link was lost.
const REDIAL_PAUSE: Duration = Duration::from_millis(20);

/// The longest pause after something other than the peer was found at its address.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// A snapshot chunk is sent again if it left this long ago, over a link that works, and has no
/// answer.
const REPEAT_CHUNK_AFTER: Duration = Duration::from_secs(2);

/// The number of links so far in this process. It gives each link its number, so that late frames
/// of a closed link do not count for a new one, even if this server has another id by then.
static LINKS: AtomicU64 = AtomicU64::new(1);

/// The identity of this server, for checks of incoming links.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Me {
    pub(crate) cluster: ClusterId,
    pub(crate) id: NodeId,
}

/// The links of one server.
pub(crate) struct Transport {
    me: Me,
    endpoint: Endpoint,
    inbox: Arc<Inbox>,
    gate: Gate,
    /// The addresses of the members in force, including this server.
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// The members' addresses as told by a load balancer, which knows better while there is no
    /// leader. A link counts for the server that answers there, whichever this server was looking
    /// for.
    whereabouts: BTreeMap<NodeId, SocketAddr>,
    peers: BTreeMap<NodeId, Peer>,
    /// Whether frames from a peer are lost. Only programs that embed a server cut links, in tests.
    is_cut_from: Option<CutFrom>,
}

type CutFrom = Box<dyn Fn(NodeId) -> bool + Send + Sync>;

#[derive(Default)]
struct Peer {
    /// Whether the membership has listed the peer. It may have dialled before this server heard of
    /// it.
    is_known: bool,
    link: Option<(u64, Link)>,
    /// The task that dials the peer, and the address that it dials.
    dialler: Option<(tokio_util::task::AbortOnDropHandle<()>, SocketAddr)>,
    /// The last chunk of a snapshot that was sent to the peer.
    chunk: Option<SentChunk>,
}

/// A chunk of a snapshot that was passed to a link.
struct SentChunk {
    /// The link, the snapshot's index and the chunk's offset.
    what: (u64, Index, u64),
    /// The chunk leaves before the link has sent this many bytes in total.
    leaves_at: u64,
    /// The last time at which the chunk had not left yet.
    waits_since: Instant,
}

/// Passes the frames of one link to the driver.
struct PeerReceiver {
    inbox: Arc<Inbox>,
    from: NodeId,
    link: u64,
}

impl Receive for PeerReceiver {
    fn frame(&self, lane: Lane, frame: Bytes) {
        self.inbox.push(Arrival::Frame { from: self.from, link: self.link, lane, frame });
    }

    fn piece(&self) {
        self.frame(Lane::Request, Bytes::from_static(PROGRESS_FRAME));
    }

    fn closed(&self, reason: String) {
        self.inbox.push(Arrival::LinkClosed { from: self.from, link: self.link, reason });
    }
}

impl Transport {
    pub(crate) fn new(me: Me, endpoint: Endpoint, inbox: Arc<Inbox>) -> Self {
        let (addresses, whereabouts, peers, is_cut_from) = Default::default();
        let gate = Gate::new(me.cluster, me.id);
        Transport { me, endpoint, inbox, gate, addresses, whereabouts, peers, is_cut_from }
    }

    /// Loses all frames from the peers for which `is_cut_from` returns true.
    pub(crate) fn cut_by(&mut self, is_cut_from: CutFrom) {
        self.is_cut_from = Some(is_cut_from);
    }

    /// Closes all links.
    pub(crate) fn close(&self) {
        for (_, link) in self.peers.values().filter_map(|peer| peer.link.as_ref()) {
            link.close("this server goes");
        }
    }

    /// Takes the incarnations in the committed membership. Call it before [`Self::set_members`].
    pub(crate) fn set_noted(&mut self, committed: &[MemberRecord]) {
        self.gate.set_noted(committed);
    }

    /// Takes the members to keep links with.
    ///
    /// - It dials members, where that is this server's part.
    /// - It closes links to removed members, but not while the core still supplies them, so that
    ///   they learn of their removal.
    /// - It closes links to members whose folders are now known to be copies or older states, and
    ///   returns these members.
    ///
    /// Ids from `next_id` on are not used yet.
    pub(crate) fn set_members(
        &mut self,
        members: &[MemberRecord],
        next_id: u64,
        supplied: &[NodeId],
    ) -> Vec<NodeId> {
        let outdated = self.gate.set_members(members, next_id);
        let addresses =
            members.iter().map(|member| (NodeId(member.id.0), member.info.peer)).collect();
        if self.addresses != addresses {
            // The addresses from load balancers are older than this entry of the log.
            self.whereabouts.clear();
            self.addresses = addresses;
        }
        self.let_go(supplied);
        for member in members.iter().filter(|member| member.id.0 != self.me.id.0) {
            self.peers.entry(NodeId(member.id.0)).or_default().is_known = true;
        }
        let mut turned_away = Vec::new();
        for (id, why) in outdated {
            if let Some((_, link)) = self.peers.get_mut(&id).and_then(|peer| peer.link.take()) {
                turn_away(&link, &why);
                turned_away.push(id);
            }
        }
        self.update_diallers();
        turned_away
    }

    /// The incarnation that a peer claims.
    pub(crate) fn incarnation_of(&self, peer: NodeId) -> Option<Incarnation> {
        self.gate.incarnation_of(peer)
    }

    /// Closes links to removed members that the core no longer supplies.
    pub(crate) fn let_go(&mut self, supplied: &[NodeId]) {
        let addresses = &self.addresses;
        self.peers.retain(|id, peer| {
            let stays = !peer.is_known || addresses.contains_key(id) || supplied.contains(id);
            if let (false, Some((_, link))) = (stays, &peer.link) {
                link.close(&no_member(*id));
            }
            stays
        });
    }

    /// Whether there is still a link to a removed member.
    pub(crate) fn keeps_removed(&self) -> bool {
        let removed =
            |(id, peer): (&NodeId, &Peer)| peer.is_known && !self.addresses.contains_key(id);
        self.peers.iter().any(removed)
    }

    /// Takes the members' addresses from a load balancer, and dials them there.
    pub(crate) fn set_whereabouts(&mut self, members: &[(ServerId, SocketAddr)]) {
        let members = members.iter().map(|(id, at)| (NodeId(id.0), *at));
        self.whereabouts = members.filter(|(id, _)| self.addresses.contains_key(id)).collect();
        self.update_diallers();
    }

    fn update_diallers(&mut self) {
        let ids: Vec<_> = self.peers.keys().copied().collect();
        for id in ids {
            self.update_dialler(id, Duration::ZERO);
        }
    }

    /// Dials `peer` until there is a link, if that is this server's part. The first attempt comes
    /// after `pause` at the earliest.
    fn update_dialler(&mut self, id: NodeId, pause: Duration) {
        let mut addresses = self.addresses.clone();
        addresses.extend(&self.whereabouts);
        let after = dials_after(self.me.id, id, &addresses);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let (Some(after), Some(&address), None) = (after, addresses.get(&id), &peer.link) else {
            peer.dialler = None;
            return;
        };
        if peer.dialler.as_ref().is_none_or(|(_, dialled)| *dialled != address) {
            let (endpoint, inbox) = (self.endpoint.clone(), Arc::clone(&self.inbox));
            let dialling = dial(endpoint, inbox, id, address, after.max(pause));
            let task = tokio::spawn(dialling);
            peer.dialler = Some((tokio_util::task::AbortOnDropHandle::new(task), address));
        }
    }

    /// Accepts a new link if the caller is a member of this cluster. Returns the member, and
    /// whether the link replaces an older one. `acknowledged` is the log position that the caller's
    /// disk must have reached.
    pub(crate) fn accept(
        &mut self,
        link: &Link,
        hello: &Hello,
        acknowledged: Option<Reached>,
    ) -> Option<(NodeId, bool)> {
        let caller = &hello.from;
        let from = match self.gate.check(caller, acknowledged, self.lives_at(caller, link)) {
            Ok(from) => from,
            Err(why) => {
                turn_away(link, &why);
                return None;
            }
        };
        self.gate.enters(from, caller);
        let number = LINKS.fetch_add(1, Ordering::Relaxed);
        let peer = self.peers.entry(from).or_default();
        peer.dialler = None;
        let old = peer.link.replace((number, link.clone()));
        if let Some((_, old)) = &old {
            old.close("replaced by a newer link");
        }
        tracing::info!(peer = from.0, address = %link.remote(), "link up");
        let inbox = Arc::clone(&self.inbox);
        link.start(Arc::new(PeerReceiver { inbox, from, link: number }));
        Some((from, old.is_some()))
    }

    /// The address of the last process with the caller's id, if it still has a link and is not at
    /// the other end of `link`: two processes never share an address. A link ends with its process,
    /// or after a second of silence.
    fn lives_at(&self, caller: &Party, link: &Link) -> Option<String> {
        let Party::Member { id, .. } = caller else { return None };
        let (_, last) = self.link(NodeId(id.0))?;
        (!last.is_closed() && last.remote() != link.remote()).then(|| last.remote().to_string())
    }

    /// Whether the peer has closed this link because this server must not take part.
    pub(crate) fn is_turned_away(&self, from: NodeId, link: u64) -> bool {
        self.link(from).is_some_and(|(number, known)| *number == link && known.is_turned_away())
    }

    /// Forgets a lost link. Returns false if a newer one has replaced it.
    pub(crate) fn lost(&mut self, from: NodeId, link: u64) -> bool {
        match self.peers.get_mut(&from) {
            Some(peer) if peer.link.as_ref().is_some_and(|(number, _)| *number == link) => {
                peer.link = None;
                self.update_dialler(from, REDIAL_PAUSE);
                true
            }
            _ => false,
        }
    }

    /// Closes the link to `peer`, if there is one, and lets dialling start again.
    pub(crate) fn drop_link(&mut self, peer: NodeId, why: &str) -> bool {
        let link = self.peers.get_mut(&peer).and_then(|peer| peer.link.take());
        if let Some((_, link)) = &link {
            link.close(why);
            self.update_dialler(peer, REDIAL_PAUSE);
        }
        link.is_some()
    }

    /// Whether this is still the link to the peer, so that its frames count.
    pub(crate) fn is_current(&self, from: NodeId, link: u64) -> bool {
        let is_cut = self.is_cut_from.as_ref().is_some_and(|is_cut_from| is_cut_from(from));
        !is_cut && self.link(from).is_some_and(|(number, _)| *number == link)
    }

    fn link(&self, to: NodeId) -> Option<&(u64, Link)> {
        self.peers.get(&to)?.link.as_ref()
    }

    /// The link to `peer`.
    pub(crate) fn link_to(&self, peer: NodeId) -> Option<&Link> {
        self.link(peer).map(|(_, link)| link)
    }

    /// Sends a Raft message. If it cannot leave now, it is dropped, because Raft repeats it.
    pub(crate) fn send(&mut self, envelope: &Envelope<Payload>) {
        if self.is_under_way(envelope) {
            return;
        }
        if let Some((_, link)) = self.link(envelope.to) {
            let encode = |out: &mut BytesMut| {
                out.reserve(wire::size_hint(&envelope.message));
                wire::encode(envelope, out);
            };
            let lane = wire::lane_of(&envelope.message);
            let sent = match wire::share(envelope) {
                Some(frame) => link.send_shared(lane, frame),
                None if wire::may_be_datagram(&envelope.message) => {
                    link.send_unreliably(lane, encode)
                }
                None => link.send_with(lane, encode),
            };
            if let Err(error) = sent {
                tracing::debug!(to = envelope.to.0, %error, "message shed");
            }
        }
    }

    /// Whether this chunk of a snapshot is already on its way. The core repeats a chunk much sooner
    /// than a large one may take. But a link loses nothing, it is only slow, and each repetition
    /// would delay the rest.
    fn is_under_way(&mut self, envelope: &Envelope<Payload>) -> bool {
        let Message::SnapshotChunk { meta, offset, data, .. } = &envelope.message else {
            return false;
        };
        let Some(peer) = self.peers.get_mut(&envelope.to) else { return false };
        let Some((number, link)) = &peer.link else { return false };
        let (what, now, sent) = ((*number, meta.index, *offset), Instant::now(), link.bytes_sent());
        if let Some(chunk) = peer.chunk.as_mut().filter(|chunk| chunk.what == what) {
            if sent < chunk.leaves_at {
                chunk.waits_since = now;
            }
            if now - chunk.waits_since < REPEAT_CHUNK_AFTER {
                return true;
            }
        }
        let leaves_at = sent + data.len() as u64;
        peer.chunk = Some(SentChunk { what, leaves_at, waits_since: now });
        false
    }
}

fn turn_away(link: &Link, why: &TurnedAway) {
    let (TurnedAway::Now(text) | TurnedAway::ForGood(text)) = why;
    let for_good = matches!(why, TurnedAway::ForGood(_));
    tracing::warn!(address = %link.remote(), why = text, for_good, "link refused");
    match for_good {
        true => link.turn_away(text),
        false => link.close(text),
    }
}

/// Dials until there is a link to `peer`. The link ends this task.
async fn dial(
    endpoint: Endpoint,
    inbox: Arc<Inbox>,
    peer: NodeId,
    address: SocketAddr,
    after: Duration,
) {
    tokio::time::sleep(after).await;
    let mut pause = REDIAL_PAUSE;
    loop {
        match endpoint.connect(address).await {
            // This may be another member than expected, of which this server has not heard yet.
            // Then it may be the only one that can tell this server about the newer members.
            Ok((link, hello)) if matches!(hello.from, Party::Member { .. }) => {
                inbox.push(Arrival::Link { link: link.clone(), hello });
                link.closed().await;
            }
            Ok((link, hello)) => {
                tracing::debug!(%address, peer = peer.0, found = ?hello.from, "no member is there");
                link.close("a member was to be there");
            }
            Err(error) => {
                tracing::debug!(%address, peer = peer.0, %error, "dialling failed");
                tokio::time::sleep(error.retry_after()).await;
                continue;
            }
        }
        // The link was refused, or another server was found. The pause keeps this from becoming a
        // busy loop.
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}
