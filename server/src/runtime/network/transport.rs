//! Manages the links to the other servers.
//!
//! Each pair of servers shares one link, so that acknowledgements can piggyback on data in the
//! other direction. [`replica::control::network`] decides which of the two dials, and that server
//! keeps dialing until there is a link.
//!
//! A new link replaces an older one to the same peer, because a peer only dials after losing its
//! link. If both servers dial at once, each may keep the link that the other closes. The server
//! with the smaller id then redials immediately, while the other waits.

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
use replica::control::Input;
use replica::control::membership::gate::{Gate, LinkRefusal, removed_message};
use replica::control::network::{dial_delay, wire};
use state::command::Payload;
use tokio::time::Instant;
use transport::{ConnectError, Endpoint, Lane, Link, Receive};

use crate::runtime::inbox::{Inbox, InboxEvent};

/// The delay before redialing after a link was lost.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum delay before redialing an address at which a different node was found.
const MAX_REDIAL_PAUSE: Duration = Duration::from_secs(1);

/// How long to wait for a snapshot chunk's acknowledgement before the chunk may be resent on the
/// same link. The time counts from when the chunk has been fully sent.
const REPEAT_CHUNK_AFTER: Duration = Duration::from_secs(2);

/// The counter from which links get their numbers. It is process-wide, so that late frames from a
/// closed link are never attributed to a new link, even after this server has changed its id.
static NEXT_LINK_NUMBER: AtomicU64 = AtomicU64::new(1);

/// The identity of this server, for checks of incoming links.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnIdentity {
    pub(crate) cluster: ClusterId,
    pub(crate) id: NodeId,
}

/// The links of one server.
pub(crate) struct Transport {
    me: OwnIdentity,
    endpoint: Endpoint,
    inbox: Arc<Inbox>,
    /// Decides which servers may open a link.
    gate: Gate,
    /// The addresses of the current members, including this server.
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// The members' addresses according to a load balancer, which may be more recent while there is
    /// no leader. A link is attributed to whichever server answers, regardless of which one was
    /// dialed.
    reported_addresses: BTreeMap<NodeId, SocketAddr>,
    peers: BTreeMap<NodeId, Peer>,
    /// Returns whether to drop the frames from a peer. Only the tests of programs that embed a
    /// server cut links.
    is_cut_from: Option<CutFrom>,
}

type CutFrom = Box<dyn Fn(NodeId) -> bool + Send + Sync>;

#[derive(Default)]
struct Peer {
    /// Whether the peer has appeared in the membership. A peer may connect before this server has
    /// learned of it.
    is_known: bool,
    /// The current link, with its number.
    link: Option<(u64, Link)>,
    /// The task that dials the peer, and the address that it dials.
    dialler: Option<(tokio_util::task::AbortOnDropHandle<()>, SocketAddr)>,
    /// The last chunk of a snapshot that was sent to the peer.
    chunk: Option<SentChunk>,
}

/// A chunk of a snapshot that was passed to a link.
struct SentChunk {
    /// The link, the snapshot's index and the chunk's offset.
    id: (u64, Index, u64),
    /// The link's sent-bytes counter must reach at least this value before the chunk can have been
    /// fully sent.
    sent_after_bytes: u64,
    /// The last time at which the chunk was known to be still waiting, at least in part, to be
    /// sent.
    last_queued_at: Instant,
}

/// Passes the frames of one link to the driver.
struct PeerReceiver {
    inbox: Arc<Inbox>,
    from: NodeId,
    link: u64,
}

impl Receive for PeerReceiver {
    fn frame(&self, lane: Lane, frame: Bytes) {
        self.inbox.push(InboxEvent::Frame { from: self.from, link: self.link, lane, frame });
    }

    fn piece(&self) {
        self.frame(Lane::Request, Bytes::from_static(PROGRESS_FRAME));
    }

    fn closed(&self, reason: String) {
        self.inbox.push(InboxEvent::LinkClosed { from: self.from, link: self.link, reason });
    }
}

impl Transport {
    pub(crate) fn new(me: OwnIdentity, endpoint: Endpoint, inbox: Arc<Inbox>) -> Self {
        let (addresses, reported_addresses, peers, is_cut_from) = Default::default();
        let gate = Gate::new(me.cluster, me.id);
        Transport { me, endpoint, inbox, gate, addresses, reported_addresses, peers, is_cut_from }
    }

    /// Drops all frames from the peers for which `is_cut_from` returns `true`.
    pub(crate) fn set_link_filter(&mut self, is_cut_from: CutFrom) {
        self.is_cut_from = Some(is_cut_from);
    }

    /// Closes all links.
    pub(crate) fn close(&self) {
        for (_, link) in self.peers.values().filter_map(|peer| peer.link.as_ref()) {
            link.close("this server is shutting down");
        }
    }

    /// Records the incarnations in the committed membership. Call this before
    /// [`Self::set_members`].
    pub(crate) fn set_committed_incarnations(&mut self, committed: &[MemberRecord]) {
        self.gate.set_committed(committed);
    }

    /// Updates the set of members with which to keep links.
    ///
    /// - Dials the members that this server is responsible for dialing.
    /// - Closes the links to removed members, except those in `replicating_to`, to which the Raft
    ///   core is still replicating so that they learn of their removal.
    /// - Closes the links to members whose directories are now known to be copies or rolled back,
    ///   and returns those members.
    ///
    /// Ids from `next_id` on have not been assigned yet.
    pub(crate) fn set_members(
        &mut self,
        members: &[MemberRecord],
        next_id: u64,
        replicating_to: &[NodeId],
    ) -> Vec<NodeId> {
        let outdated = self.gate.set_members(members, next_id);
        let addresses =
            members.iter().map(|member| (NodeId(member.id.0), member.info.peer)).collect();
        if self.addresses != addresses {
            // Discard the addresses from load balancers, which predate this membership entry.
            self.reported_addresses.clear();
            self.addresses = addresses;
        }
        self.prune_removed(replicating_to);
        for member in members.iter().filter(|member| member.id.0 != self.me.id.0) {
            self.peers.entry(NodeId(member.id.0)).or_default().is_known = true;
        }
        let mut turned_away = Vec::new();
        for (id, why) in outdated {
            if let Some((_, link)) = self.peers.get_mut(&id).and_then(|peer| peer.link.take()) {
                reject_link(&link, &why);
                turned_away.push(id);
            }
        }
        self.update_diallers();
        turned_away
    }

    /// Returns the incarnation that `peer` claims.
    pub(crate) fn incarnation_of(&self, peer: NodeId) -> Option<Incarnation> {
        self.gate.incarnation_of(peer)
    }

    /// Closes the links to removed members, except those in `replicating_to`.
    pub(crate) fn prune_removed(&mut self, replicating_to: &[NodeId]) {
        let addresses = &self.addresses;
        self.peers.retain(|id, peer| {
            let keep = !peer.is_known || addresses.contains_key(id) || replicating_to.contains(id);
            if let (false, Some((_, link))) = (keep, &peer.link) {
                link.close(&removed_message(*id));
            }
            keep
        });
    }

    /// Returns whether a removed member is still tracked as a peer.
    pub(crate) fn has_removed_peers(&self) -> bool {
        let removed =
            |(id, peer): (&NodeId, &Peer)| peer.is_known && !self.addresses.contains_key(id);
        self.peers.iter().any(removed)
    }

    /// Records the members' addresses as reported by a load balancer, and dials the members there.
    pub(crate) fn set_reported_addresses(&mut self, members: &[(ServerId, SocketAddr)]) {
        let members = members.iter().map(|(id, at)| (NodeId(id.0), *at));
        self.reported_addresses =
            members.filter(|(id, _)| self.addresses.contains_key(id)).collect();
        self.update_diallers();
    }

    fn update_diallers(&mut self) {
        let ids: Vec<_> = self.peers.keys().copied().collect();
        for id in ids {
            self.update_dialler(id, Duration::ZERO);
        }
    }

    /// Starts or stops the task that dials peer `id`. The peer is dialed if there is no link and
    /// this server is responsible for dialing it. The first attempt is delayed by at least `pause`.
    fn update_dialler(&mut self, id: NodeId, pause: Duration) {
        let mut addresses = self.addresses.clone();
        addresses.extend(&self.reported_addresses);
        let after = dial_delay(self.me.id, id, &addresses);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let (Some(after), Some(&address), None) = (after, addresses.get(&id), &peer.link) else {
            peer.dialler = None;
            return;
        };
        if peer.dialler.as_ref().is_none_or(|(_, dialled)| *dialled != address) {
            let endpoint = self.endpoint.clone();
            let inbox = Arc::clone(&self.inbox);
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
        let from =
            match self.gate.check(caller, acknowledged, self.other_live_address(caller, link)) {
                Ok(from) => from,
                Err(why) => {
                    reject_link(link, &why);
                    return None;
                }
            };
        self.gate.record_process(from, caller);
        let number = NEXT_LINK_NUMBER.fetch_add(1, Ordering::Relaxed);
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

    /// Checks whether a second process is using the caller's id. If an open link with that id has a
    /// different remote address than `link`, returns that address.
    ///
    /// A link from the same address can only be a replacement, because two processes never share an
    /// address. An open link shows that its process is alive, because a link closes when its
    /// process exits or after a second of silence.
    fn other_live_address(&self, caller: &Party, link: &Link) -> Option<String> {
        let Party::Member { id, .. } = caller else { return None };
        let (_, last) = self.link(NodeId(id.0))?;
        (!last.is_closed() && last.remote() != link.remote()).then(|| last.remote().to_string())
    }

    /// Returns whether the peer closed this link because it permanently rejects this server.
    pub(crate) fn is_rejected(&self, from: NodeId, link: u64) -> bool {
        self.link(from).is_some_and(|(number, known)| *number == link && known.is_rejected())
    }

    /// Removes a lost link and starts redialing. Returns `false` if a newer link had already
    /// replaced it.
    pub(crate) fn handle_link_lost(&mut self, from: NodeId, link: u64) -> bool {
        match self.peers.get_mut(&from) {
            Some(peer) if peer.link.as_ref().is_some_and(|(number, _)| *number == link) => {
                peer.link = None;
                self.update_dialler(from, RECONNECT_INTERVAL);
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
            self.update_dialler(peer, RECONNECT_INTERVAL);
        }
        link.is_some()
    }

    /// Returns whether `link` is the current link to the peer, so that its frames should be
    /// processed.
    pub(crate) fn is_current(&self, from: NodeId, link: u64) -> bool {
        let is_cut = self.is_cut_from.as_ref().is_some_and(|is_cut_from| is_cut_from(from));
        !is_cut && self.link(from).is_some_and(|(number, _)| *number == link)
    }

    fn link(&self, to: NodeId) -> Option<&(u64, Link)> {
        self.peers.get(&to)?.link.as_ref()
    }

    /// Returns the link to `peer`, if there is one.
    pub(crate) fn link_to(&self, peer: NodeId) -> Option<&Link> {
        self.link(peer).map(|(_, link)| link)
    }

    /// Sends a Raft message. If it cannot be sent now, it is dropped, and Raft retransmits it.
    pub(crate) fn send(&mut self, envelope: &Envelope<Payload>) {
        if self.is_chunk_in_flight(envelope) {
            return;
        }
        if let Some((_, link)) = self.link(envelope.to) {
            let encode = |out: &mut BytesMut| {
                out.reserve(wire::size_hint(&envelope.message));
                wire::encode(envelope, out);
            };
            let lane = wire::lane_of(&envelope.message);
            let sent = match wire::encode_shared(envelope) {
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

    /// Returns whether `envelope` is a snapshot chunk that is already in flight. The Raft core
    /// retries a chunk much sooner than a large chunk may take to arrive. Links are reliable, so
    /// each duplicate would only delay the transfer.
    fn is_chunk_in_flight(&mut self, envelope: &Envelope<Payload>) -> bool {
        let Message::SnapshotChunk { meta, offset, data, .. } = &envelope.message else {
            return false;
        };
        let Some(peer) = self.peers.get_mut(&envelope.to) else { return false };
        let Some((number, link)) = &peer.link else { return false };
        let id = (*number, meta.index, *offset);
        let now = Instant::now();
        let sent = link.bytes_sent();
        if let Some(chunk) = peer.chunk.as_mut().filter(|chunk| chunk.id == id) {
            if sent < chunk.sent_after_bytes {
                chunk.last_queued_at = now;
            }
            if now - chunk.last_queued_at < REPEAT_CHUNK_AFTER {
                return true;
            }
        }
        let sent_after_bytes = sent + data.len() as u64;
        peer.chunk = Some(SentChunk { id, sent_after_bytes, last_queued_at: now });
        false
    }
}

/// Closes a link that the gate has refused, and tells the peer if the refusal is permanent.
fn reject_link(link: &Link, why: &LinkRefusal) {
    let (LinkRefusal::Temporary(text) | LinkRefusal::Permanent(text)) = why;
    let for_good = matches!(why, LinkRefusal::Permanent(_));
    tracing::warn!(address = %link.remote(), why = text, for_good, "link refused");
    match for_good {
        true => link.reject_peer(text),
        false => link.close(text),
    }
}

/// Dials `peer` repeatedly. The task is aborted once a link to the peer has been accepted.
async fn dial(
    endpoint: Endpoint,
    inbox: Arc<Inbox>,
    peer: NodeId,
    address: SocketAddr,
    after: Duration,
) {
    tokio::time::sleep(after).await;
    let mut pause = RECONNECT_INTERVAL;
    let began = Instant::now();
    loop {
        match endpoint.reconnect(address, began.elapsed()).await {
            // Accept any member, not just the expected one. A member that this server does not know
            // yet may be the only one that can tell it about the newer membership.
            Ok((link, hello)) if matches!(hello.from, Party::Member { .. }) => {
                inbox.push(InboxEvent::Link { link: link.clone(), hello });
                link.closed().await;
            }
            Ok((link, hello)) => {
                tracing::debug!(%address, peer = peer.0, found = ?hello.from, "the expected member is not at this address");
                link.close("a member was expected at this address");
            }
            Err(error) => {
                tracing::debug!(%address, peer = peer.0, %error, "dialling failed");
                if matches!(error, ConnectError::Incompatible { .. }) {
                    inbox.push(Input::OutdatedMember(peer));
                }
                tokio::time::sleep(error.retry_after()).await;
                continue;
            }
        }
        // The link was refused, or another server was found. The pause keeps this from becoming a
        // busy loop.
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(MAX_REDIAL_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::net::UdpSocket;

    use cluster::control::{Incarnation, MemberInfo};
    use cluster::ids::{FolderId, ServerId};
    use netpath::{Bottleneck, Direction, Path};
    use raft::{Membership, SnapshotMeta};
    use transport::ClusterKey;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    /// The interval at which the tests poll for events.
    const POLL_INTERVAL: Duration = Duration::from_millis(5);

    fn party(id: u64, peer: SocketAddr) -> Hello {
        let folder = FolderId(id.into());
        let from = Party::Member {
            cluster: CLUSTER,
            id: ServerId(id),
            folder,
            peer,
            incarnations: Vec::new(),
            disk: Some(Reached { term: 0, log_term: 0, index: 0 }),
        };
        Hello::new(from)
    }

    fn endpoint(id: u64) -> Endpoint {
        let socket = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        let hello = party(id, socket.local_addr().unwrap());
        Endpoint::new(socket, &ClusterKey::from_bytes([1; 32]), hello).unwrap()
    }

    fn record(id: u64, peer: SocketAddr) -> MemberRecord {
        let name = format!("srv-{id}");
        let info = MemberInfo {
            folder: FolderId(id.into()),
            name,
            peer,
            client: peer,
            incarnation: None,
            standby: false,
        };
        MemberRecord { id: ServerId(id), voter: true, info }
    }

    /// Accepts `count` links at `peer`, and returns the greetings of the links that reached
    /// `inbox`.
    async fn links(peer: &Endpoint, inbox: &Inbox, count: usize) -> Vec<Hello> {
        let mut accepted = Vec::new();
        let mut inputs = Vec::new();
        let mut found = Vec::new();
        while accepted.len() < count || found.is_empty() {
            tokio::select! {
                link = peer.accept() => accepted.extend(link),
                () = inbox.wait() => {}
            }
            inbox.take(&mut inputs);
            found.extend(inputs.drain(..).filter_map(|input| match input {
                InboxEvent::Link { hello, .. } => Some(hello),
                _ => None,
            }));
        }
        found
    }

    fn transport(id: u64, inbox: &Arc<Inbox>) -> Transport {
        let me = OwnIdentity { cluster: CLUSTER, id: NodeId(id) };
        Transport::new(me, endpoint(id), Arc::clone(inbox))
    }

    /// A server that lost its disk returns at the same address under a new id, while its old id is
    /// still in the membership.
    #[tokio::test]
    async fn a_peer_that_became_another_member_keeps_its_link() {
        test_clock::start();
        let peer = endpoint(4);
        let address = peer.local_addr().unwrap();
        let inbox = Arc::new(Inbox::default());
        let mut transport = transport(1, &inbox);
        transport.set_members(&[record(2, address), record(4, address)], 5, &[]);
        assert_eq!(links(&peer, &inbox, 1).await, [party(4, address)]);
        assert!(transport.peers[&NodeId(2)].dialler.is_none(), "its link would replace that one");
    }

    /// This server's membership predates the change, and the new member has the higher id, so it
    /// waits to be dialed.
    #[tokio::test]
    async fn dialing_accepts_a_member_that_is_not_known_yet() {
        test_clock::start();
        let peer = endpoint(4);
        let address = peer.local_addr().unwrap();
        let inbox = Arc::new(Inbox::default());
        let mut transport = transport(1, &inbox);
        transport.set_members(&[record(2, address)], 3, &[]);
        assert_eq!(links(&peer, &inbox, 1).await, [party(4, address)]);
    }

    /// The peer was down when this server joined, so it does not dial this server even though it
    /// has the smaller id.
    #[tokio::test]
    async fn a_member_that_does_not_know_this_one_is_dialled_by_it() {
        test_clock::start();
        let peer = endpoint(1);
        let address = peer.local_addr().unwrap();
        let inbox = Arc::new(Inbox::default());
        let mut transport = transport(4, &inbox);
        let here = transport.endpoint.local_addr().unwrap();
        transport.set_members(&[record(1, address), record(4, here)], 5, &[]);
        assert_eq!(links(&peer, &inbox, 1).await, [party(1, address)]);
    }

    #[tokio::test]
    async fn nobody_is_dialled_while_there_is_a_link() {
        test_clock::start();
        let peer = endpoint(1);
        let address = peer.local_addr().unwrap();
        let inbox = Arc::new(Inbox::default());
        let mut transport = transport(4, &inbox);
        let here = transport.endpoint.local_addr().unwrap();
        let members = [record(1, address), record(4, here)];
        transport.set_members(&members, 5, &[]);
        let is_dialled =
            |transport: &Transport| transport.peers[&NodeId(1)].dialler.as_ref().is_some();
        assert!(is_dialled(&transport));

        let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
        let (_dialled, _) = dialled.unwrap();
        let (link, hello) = accepted.unwrap();
        assert_eq!(transport.accept(&link, &hello, None), Some((NodeId(1), false)));
        assert!(!is_dialled(&transport));
        transport.set_members(&members, 5, &[]);
        assert!(!is_dialled(&transport));

        let number = transport.link(NodeId(1)).unwrap().0;
        assert!(transport.handle_link_lost(NodeId(1), number));
        assert!(is_dialled(&transport));
    }

    /// Both servers dial at the same time, and each keeps the link that the other closes.
    #[tokio::test]
    async fn two_that_dial_at_once_end_with_one_link() {
        test_clock::start();
        let inboxes = [Arc::new(Inbox::default()), Arc::new(Inbox::default())];
        let mut both = [transport(1, &inboxes[0]), transport(4, &inboxes[1])];
        let at = [0, 1].map(|this: usize| both[this].endpoint.local_addr().unwrap());
        let members = [record(1, at[0]), record(4, at[1])];
        let (dialled, accepted) =
            tokio::join!(both[0].endpoint.connect(at[1]), both[1].endpoint.accept());
        let first = [dialled.unwrap(), accepted.unwrap()];
        let (dialled, accepted) =
            tokio::join!(both[1].endpoint.connect(at[0]), both[0].endpoint.accept());
        let second = [accepted.unwrap(), dialled.unwrap()];
        both[0].accept(&first[0].0, &first[0].1, None).unwrap();
        both[0].accept(&second[0].0, &second[0].1, None).unwrap();
        both[1].accept(&second[1].0, &second[1].1, None).unwrap();
        both[1].accept(&first[1].0, &first[1].1, None).unwrap();
        for transport in &mut both {
            transport.set_members(&members, 5, &[]);
        }

        let mut heard = [false; 2];
        while heard != [true; 2] {
            for (this, to) in [(0, NodeId(4)), (1, NodeId(1))] {
                if let Some(link) = both[this].link_to(to) {
                    let _ = link.send(Lane::Request, b"hello");
                }
                let accepting = tokio::time::timeout(POLL_INTERVAL, both[this].endpoint.accept());
                if let Ok(Some((link, hello))) = accepting.await {
                    both[this].accept(&link, &hello, None);
                }
                heard[this] |= take(&mut both[this], &inboxes[this]);
            }
        }
    }

    /// Processes the queued events, and returns whether they included a frame on the current link.
    fn take(transport: &mut Transport, inbox: &Inbox) -> bool {
        let mut inputs = Vec::new();
        inbox.take(&mut inputs);
        let mut heard = false;
        for input in inputs {
            match input {
                InboxEvent::Link { link, hello } => {
                    transport.accept(&link, &hello, None);
                }
                InboxEvent::LinkClosed { from, link, .. } => {
                    transport.handle_link_lost(from, link);
                }
                InboxEvent::Frame { from, link, .. } => heard |= transport.is_current(from, link),
                _ => {}
            }
        }
        heard
    }

    /// The leader briefly keeps replicating to a removed member, so that it learns of its removal.
    #[tokio::test]
    async fn removed_member_keeps_its_link_during_replication() {
        test_clock::start();
        let peer = endpoint(4);
        let there = peer.local_addr().unwrap();
        let inbox = Arc::new(Inbox::default());
        let mut transport = transport(1, &inbox);
        let here = record(1, transport.endpoint.local_addr().unwrap());
        transport.set_members(&[here.clone(), record(4, there)], 5, &[NodeId(4)]);
        let (dialled, hello) = tokio::join!(transport.endpoint.connect(there), peer.accept());
        let (link, _) = dialled.unwrap();
        let (other_end, _) = hello.unwrap();
        transport.accept(&link, &party(4, there), None);
        assert!(!transport.has_removed_peers());

        transport.set_members(std::slice::from_ref(&here), 5, &[NodeId(4)]);
        assert!(transport.has_removed_peers() && transport.link_to(NodeId(4)).is_some());
        transport.prune_removed(&[NodeId(4)]);
        assert!(transport.has_removed_peers());
        transport.prune_removed(&[]);
        assert!(!transport.has_removed_peers() && transport.link_to(NodeId(4)).is_none());
        other_end.closed().await;
    }

    #[tokio::test]
    async fn copied_directory_is_rejected_permanently_once_committed() {
        test_clock::start();
        let inbox = Arc::new(Inbox::default());
        let mut transport = transport(4, &inbox);
        let here = transport.endpoint.local_addr().unwrap();
        let incarnation = |count, nonce| Incarnation { count, nonce };
        let peer = endpoint(2);
        let there = peer.local_addr().unwrap();
        let noted = |incarnation| {
            let mut members = [record(2, there), record(4, here)];
            members[0].info.incarnation = incarnation;
            members
        };
        let Party::Member { cluster, id, folder, peer: at, disk, .. } = party(2, there).from else {
            panic!()
        };
        let incarnations = vec![incarnation(4, 1), incarnation(5, 1)];
        let from = Party::Member { cluster, id, folder, peer: at, incarnations, disk };
        peer.set_hello(Hello::new(from));
        assert!(transport.set_members(&noted(Some(incarnation(4, 1))), 5, &[]).is_empty());
        let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
        let dialled = dialled.unwrap().0;
        let (link, hello) = accepted.unwrap();
        assert_eq!(transport.accept(&link, &hello, None), Some((NodeId(2), false)));
        assert_eq!(transport.incarnation_of(NodeId(2)), Some(incarnation(5, 1)));

        // The new membership records another copy's incarnation, but is not committed yet.
        let another = noted(Some(incarnation(5, 2)));
        assert_eq!(transport.set_members(&another, 5, &[]), [NodeId(2)]);
        let why = dialled.closed().await;
        assert!(!dialled.is_rejected() && why.contains("not committed yet"), "{why}");
        let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
        let dialled = dialled.unwrap().0;
        let (link, hello) = accepted.unwrap();
        assert_eq!(transport.accept(&link, &hello, None), None);
        dialled.closed().await;
        assert!(!dialled.is_rejected());
        transport.set_members(&noted(Some(incarnation(4, 1))), 5, &[]);
        let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
        let dialled = dialled.unwrap().0;
        let (link, hello) = accepted.unwrap();
        assert!(transport.accept(&link, &hello, None).is_some());

        // Once that membership is committed, the rejection is permanent.
        transport.set_committed_incarnations(&another);
        assert_eq!(transport.set_members(&another, 5, &[]), [NodeId(2)]);
        let why = dialled.closed().await;
        assert!(dialled.is_rejected() && why.contains("a copy of the directory"), "{why}");
        assert!(!link.is_rejected(), "this end is not meant");

        // A new link from the copy is rejected too.
        let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
        let dialled = dialled.unwrap().0;
        let (link, hello) = accepted.unwrap();
        assert_eq!(transport.accept(&link, &hello, None), None);
        dialled.closed().await;
        assert!(dialled.is_rejected());
    }

    /// Builds the greeting of server 2 for the incarnation with this count and nonce.
    fn start_of_two(peer: SocketAddr, count: u64, nonce: u64) -> Hello {
        let mut hello = party(2, peer);
        if let Party::Member { incarnations, .. } = &mut hello.from {
            *incarnations = (1..count).map(|count| Incarnation { count, nonce: 1 }).collect();
            incarnations.push(Incarnation { count, nonce });
        }
        hello
    }

    /// Dials `transport` from `peer` with the greeting `hello`. Returns the peer's end of the link,
    /// and whether `transport` accepted it.
    async fn is_taken(transport: &mut Transport, peer: &Endpoint, hello: Hello) -> (Link, bool) {
        peer.set_hello(hello);
        let here = transport.endpoint.local_addr().unwrap();
        let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
        let (link, hello) = accepted.unwrap();
        (dialled.unwrap().0, transport.accept(&link, &hello, None).is_some())
    }

    /// A copy is started while the original runs.
    #[tokio::test]
    async fn a_second_process_waits_until_the_first_is_silent() {
        test_clock::start();
        let inbox = Arc::new(Inbox::default());
        let mut transport = transport(1, &inbox);
        let peer = endpoint(2);
        let copy = endpoint(2);
        let here = transport.endpoint.local_addr().unwrap();
        let [there, elsewhere] = [&peer, &copy].map(|end| end.local_addr().unwrap());
        transport.set_members(&[record(1, here), record(2, there)], 5, &[]);
        let original = start_of_two(there, 5, 1);
        let (first, taken) = is_taken(&mut transport, &peer, original).await;
        assert!(taken);
        let copied = start_of_two(elsewhere, 6, 2);
        let (link, taken) = is_taken(&mut transport, &copy, copied.clone()).await;
        assert!(!taken, "the original is still heard");
        let why = link.closed().await;
        assert!(!link.is_rejected() && why.contains("alive at"), "{why}");
        assert_eq!(transport.incarnation_of(NodeId(2)), Some(Incarnation { count: 5, nonce: 1 }));

        // A process at the same address replaces the old one, even before the old one's exit is
        // noticed.
        let (second, taken) = is_taken(&mut transport, &peer, start_of_two(there, 6, 1)).await;
        assert!(taken);
        first.closed().await;
        second.close("ends");
        transport.link_to(NodeId(2)).unwrap().closed().await;
        assert!(is_taken(&mut transport, &copy, start_of_two(elsewhere, 7, 2)).await.1);
    }

    fn chunk(offset: u64, bytes: usize) -> Envelope<Payload> {
        let meta = SnapshotMeta { index: 9, term: 1, membership: Membership::default() };
        let message = Message::SnapshotChunk { meta, offset, data: vec![7; bytes], done: false };
        Envelope { from: NodeId(4), to: NodeId(1), term: 1, message }
    }

    /// Relays packets from `sender` to `receiver` over the simulated `path`, using the runtime's
    /// clock. The return path has no delay. Returns the address at which each reaches the other.
    async fn relay(sender: SocketAddr, receiver: SocketAddr, path: Path) -> SocketAddr {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut direction = Direction::new(1);
            let mut under_way = VecDeque::<(Instant, Vec<u8>)>::new();
            let mut buffer = vec![0; 65_536];
            loop {
                if let Ok(Ok((length, from))) =
                    tokio::time::timeout(POLL_INTERVAL, socket.recv_from(&mut buffer)).await
                {
                    let packet = &buffer[..length];
                    if from == sender {
                        let arrivals = direction.carry(&path, Instant::now().into_std(), length);
                        under_way
                            .extend(arrivals.into_iter().map(|at| (at.into(), packet.to_vec())));
                    } else {
                        socket.send_to(packet, sender).await.unwrap();
                    }
                }
                while let Some((_, packet)) =
                    under_way.front().filter(|(at, _)| *at <= Instant::now())
                {
                    socket.send_to(packet, receiver).await.unwrap();
                    under_way.pop_front();
                }
            }
        });
        address
    }

    /// The Raft core keeps retrying a chunk until it is acknowledged.
    #[tokio::test]
    async fn a_chunk_that_takes_long_is_sent_once() {
        test_clock::start();
        // Sending 2 MiB takes 4 s, which is twice `REPEAT_CHUNK_AFTER`.
        let link = Bottleneck { bits_per_second: 4_200_000, queue_bytes: 60_000 };
        let path = Path { bottleneck: Some(link), ..Path::CLEAR };
        let peer = endpoint(1);
        let inbox = Arc::new(Inbox::default());
        let mut transport = transport(4, &Arc::default());
        let relay =
            relay(transport.endpoint.local_addr().unwrap(), peer.local_addr().unwrap(), path).await;
        let (dialled, accepted) = tokio::join!(peer.connect(relay), transport.endpoint.accept());
        let (dialled, _) = dialled.unwrap();
        let (link, hello) = accepted.unwrap();
        transport.accept(&link, &hello, None).expect("a member");
        dialled.start(Arc::new(PeerReceiver { inbox: inbox.clone(), from: NodeId(4), link: 1 }));

        let bytes = 2 * 1024 * 1024;
        let mut inputs = Vec::new();
        let mut chunks = 0;
        let began = Instant::now();
        while chunks == 0 {
            transport.send(&chunk(0, bytes));
            tokio::time::sleep(POLL_INTERVAL).await;
            inbox.take(&mut inputs);
            chunks +=
                inputs.drain(..).filter(|input| matches!(input, InboxEvent::Frame { .. })).count();
        }
        assert!(began.elapsed() > REPEAT_CHUNK_AFTER);
        // Send the next chunk as a marker. Any duplicates would arrive before it.
        transport.send(&chunk(bytes as u64, 1));
        let mut last = usize::MAX;
        while last > bytes {
            inbox.wait().await;
            inbox.take(&mut inputs);
            for input in inputs.drain(..) {
                let InboxEvent::Frame { frame, .. } = input else { continue };
                (last, chunks) = (frame.len(), chunks + 1);
            }
        }
        assert_eq!(chunks, 2);
    }
}
