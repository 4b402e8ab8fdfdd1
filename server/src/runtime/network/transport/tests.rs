use std::collections::VecDeque;
use std::net::UdpSocket;

use cluster::control::{Incarnation, MemberInfo};
use cluster::ids::{FolderId, ServerId};
use netpath::{Bottleneck, Direction, Path};
use raft::{Membership, SnapshotMeta};
use transport::ClusterKey;

use super::*;

const CLUSTER: ClusterId = ClusterId(7);

/// Between two looks at what has arrived.
const OFTEN: Duration = Duration::from_millis(5);

fn party(id: u64, peer: SocketAddr) -> Hello {
    let folder = FolderId(id.into());
    let from = Party::Member {
        cluster: CLUSTER,
        id: ServerId(id),
        folder,
        peer,
        incarnations: Vec::new(),
        disk: None,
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
    let info =
        MemberInfo { folder: FolderId(id.into()), name, peer, client: peer, incarnation: None };
    MemberRecord { id: ServerId(id), voter: true, info }
}

/// Links that came up, until `count` have reached the other end.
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
            Arrival::Link { hello, .. } => Some(hello),
            _ => None,
        }));
    }
    found
}

fn transport(id: u64, inbox: &Arc<Inbox>) -> Transport {
    let me = Me { cluster: CLUSTER, id: NodeId(id) };
    Transport::new(me, endpoint(id), Arc::clone(inbox))
}

/// A server that lost its disk comes back at its address as another member,
/// while the old one still is a member, too.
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

/// The membership here is older than the change, and the new member, which has
/// the higher id, waits to be dialled.
#[tokio::test]
async fn a_member_that_is_not_known_yet_is_taken_for_what_it_says() {
    test_clock::start();
    let peer = endpoint(4);
    let address = peer.local_addr().unwrap();
    let inbox = Arc::new(Inbox::default());
    let mut transport = transport(1, &inbox);
    transport.set_members(&[record(2, address)], 3, &[]);
    assert_eq!(links(&peer, &inbox, 1).await, [party(4, address)]);
}

/// The other one was away when this server came, so it does not dial it, though
/// its id is smaller.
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
    let is_dialled = |transport: &Transport| transport.peers[&NodeId(1)].dialler.as_ref().is_some();
    assert!(is_dialled(&transport));

    let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
    let (_dialled, _) = dialled.unwrap();
    let (link, hello) = accepted.unwrap();
    assert_eq!(transport.accept(&link, &hello, None), Some((NodeId(1), false)));
    assert!(!is_dialled(&transport));
    transport.set_members(&members, 5, &[]);
    assert!(!is_dialled(&transport));

    let number = transport.link(NodeId(1)).unwrap().0;
    assert!(transport.lost(NodeId(1), number));
    assert!(is_dialled(&transport));
}

/// Both dial at the same time, and each keeps what the other lets go of.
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
            let accepting = tokio::time::timeout(OFTEN, both[this].endpoint.accept());
            if let Ok(Some((link, hello))) = accepting.await {
                both[this].accept(&link, &hello, None);
            }
            heard[this] |= take(&mut both[this], &inboxes[this]);
        }
    }
}

/// Takes what has arrived; whether a frame over the current link is among it.
fn take(transport: &mut Transport, inbox: &Inbox) -> bool {
    let mut inputs = Vec::new();
    inbox.take(&mut inputs);
    let mut heard = false;
    for input in inputs {
        match input {
            Arrival::Link { link, hello } => {
                transport.accept(&link, &hello, None);
            }
            Arrival::LinkClosed { from, link, .. } => {
                transport.lost(from, link);
            }
            Arrival::Frame { from, link, .. } => heard |= transport.is_current(from, link),
            _ => {}
        }
    }
    heard
}

/// The leader still supplies a removed member for a moment, so that the member learns of its
/// removal.
#[tokio::test]
async fn who_is_removed_keeps_its_link_while_it_is_supplied() {
    test_clock::start();
    let peer = endpoint(4);
    let (there, inbox) = (peer.local_addr().unwrap(), Arc::new(Inbox::default()));
    let mut transport = transport(1, &inbox);
    let here = record(1, transport.endpoint.local_addr().unwrap());
    transport.set_members(&[here.clone(), record(4, there)], 5, &[NodeId(4)]);
    let (dialled, hello) = tokio::join!(transport.endpoint.connect(there), peer.accept());
    let (link, _) = dialled.unwrap();
    let (other_end, _) = hello.unwrap();
    transport.accept(&link, &party(4, there), None);
    assert!(!transport.keeps_removed());

    transport.set_members(std::slice::from_ref(&here), 5, &[NodeId(4)]);
    assert!(transport.keeps_removed() && transport.link_to(NodeId(4)).is_some());
    transport.let_go(&[NodeId(4)]);
    assert!(transport.keeps_removed());
    transport.let_go(&[]);
    assert!(!transport.keeps_removed() && transport.link_to(NodeId(4)).is_none());
    other_end.closed().await;
}

#[tokio::test]
async fn a_copy_is_turned_away_and_knows_it() {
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
    let Party::Member { cluster, id, folder, peer: at, .. } = party(2, there).from else {
        panic!()
    };
    let incarnations = vec![incarnation(4, 1), incarnation(5, 1)];
    let from = Party::Member { cluster, id, folder, peer: at, incarnations, disk: None };
    peer.set_hello(Hello::new(from));
    assert!(transport.set_members(&noted(Some(incarnation(4, 1))), 5, &[]).is_empty());
    let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
    let (dialled, (link, hello)) = (dialled.unwrap().0, accepted.unwrap());
    assert_eq!(transport.accept(&link, &hello, None), Some((NodeId(2), false)));
    assert_eq!(transport.incarnation_of(NodeId(2)), Some(incarnation(5, 1)));

    // The new membership says that another copy has run, but this may still be undone.
    let another = noted(Some(incarnation(5, 2)));
    assert_eq!(transport.set_members(&another, 5, &[]), [NodeId(2)]);
    let why = dialled.closed().await;
    assert!(!dialled.is_turned_away() && why.contains("not committed yet"), "{why}");
    let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
    let (dialled, (link, hello)) = (dialled.unwrap().0, accepted.unwrap());
    assert_eq!(transport.accept(&link, &hello, None), None);
    dialled.closed().await;
    assert!(!dialled.is_turned_away());
    transport.set_members(&noted(Some(incarnation(4, 1))), 5, &[]);
    let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
    let (dialled, (link, hello)) = (dialled.unwrap().0, accepted.unwrap());
    assert!(transport.accept(&link, &hello, None).is_some());

    // Once it is committed it is for good.
    transport.set_noted(&another);
    assert_eq!(transport.set_members(&another, 5, &[]), [NodeId(2)]);
    let why = dialled.closed().await;
    assert!(dialled.is_turned_away() && why.contains("a copy of the folder"), "{why}");
    assert!(!link.is_turned_away(), "this end is not meant");

    // Nor is it taken again.
    let (dialled, accepted) = tokio::join!(peer.connect(here), transport.endpoint.accept());
    let (dialled, (link, hello)) = (dialled.unwrap().0, accepted.unwrap());
    assert_eq!(transport.accept(&link, &hello, None), None);
    dialled.closed().await;
    assert!(dialled.is_turned_away());
}

/// A start of server 2: its count and its nonce.
fn start_of_two(peer: SocketAddr, count: u64, nonce: u64) -> Hello {
    let mut hello = party(2, peer);
    if let Party::Member { incarnations, .. } = &mut hello.from {
        *incarnations = (1..count).map(|count| Incarnation { count, nonce: 1 }).collect();
        incarnations.push(Incarnation { count, nonce });
    }
    hello
}

/// Dials `transport` from `peer`, which says `hello`: its end of the link, and whether
/// it is taken.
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
    let (peer, copy) = (endpoint(2), endpoint(2));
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
    assert!(!link.is_turned_away() && why.contains("alive at"), "{why}");
    assert_eq!(transport.incarnation_of(NodeId(2)), Some(Incarnation { count: 5, nonce: 1 }));

    // A server at the same address replaces the old one, even before the end of that one is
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

/// Carries packets from `sender` to `receiver` over `path`, on the runtime's clock. The way back is
/// clear. Returns the address at which each reaches the other.
async fn relay(sender: SocketAddr, receiver: SocketAddr, path: Path) -> SocketAddr {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut direction = Direction::new(1);
        let mut under_way = VecDeque::<(Instant, Vec<u8>)>::new();
        let mut buffer = vec![0; 65_536];
        loop {
            if let Ok(Ok((length, from))) =
                tokio::time::timeout(OFTEN, socket.recv_from(&mut buffer)).await
            {
                let packet = &buffer[..length];
                if from == sender {
                    let arrivals = direction.carry(&path, Instant::now().into_std(), length);
                    under_way.extend(arrivals.into_iter().map(|at| (at.into(), packet.to_vec())));
                } else {
                    socket.send_to(packet, sender).await.unwrap();
                }
            }
            while let Some((_, packet)) = under_way.front().filter(|(at, _)| *at <= Instant::now())
            {
                socket.send_to(packet, receiver).await.unwrap();
                under_way.pop_front();
            }
        }
    });
    address
}

/// The core repeats it as long as there is no answer.
#[tokio::test]
async fn a_chunk_that_takes_long_is_sent_once() {
    test_clock::start();
    // 2 MiB take 4 s, twice as long as after which a chunk is sent again.
    let link = Bottleneck { bits_per_second: 4_200_000, queue_bytes: 60_000 };
    let path = Path { bottleneck: Some(link), ..Path::CLEAR };
    let (peer, inbox) = (endpoint(1), Arc::new(Inbox::default()));
    let mut transport = transport(4, &Arc::default());
    let relay =
        relay(transport.endpoint.local_addr().unwrap(), peer.local_addr().unwrap(), path).await;
    let (dialled, accepted) = tokio::join!(peer.connect(relay), transport.endpoint.accept());
    let ((dialled, _), (link, hello)) = (dialled.unwrap(), accepted.unwrap());
    transport.accept(&link, &hello, None).expect("a member");
    dialled.start(Arc::new(PeerReceiver { inbox: inbox.clone(), from: NodeId(4), link: 1 }));

    let bytes = 2 * 1024 * 1024;
    let (mut inputs, mut chunks) = (Vec::new(), 0);
    let began = Instant::now();
    while chunks == 0 {
        transport.send(&chunk(0, bytes));
        tokio::time::sleep(OFTEN).await;
        inbox.take(&mut inputs);
        chunks += inputs.drain(..).filter(|input| matches!(input, Arrival::Frame { .. })).count();
    }
    assert!(began.elapsed() > REPEAT_CHUNK_AFTER);
    // The next message shows what was sent in between.
    transport.send(&chunk(bytes as u64, 1));
    let mut last = usize::MAX;
    while last > bytes {
        inbox.wait().await;
        inbox.take(&mut inputs);
        for input in inputs.drain(..) {
            let Arrival::Frame { frame, .. } = input else { continue };
            (last, chunks) = (frame.len(), chunks + 1);
        }
    }
    assert_eq!(chunks, 2);
}
