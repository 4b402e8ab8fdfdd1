//! Unit tests for the leader's decisions about removing, replacing and admitting members. The
//! simulator tests whole clusters.

mod dismissed;

use cluster::control::{Incarnation, Reached};
use cluster::ids::FolderId;
use raft::PeerState;

use super::operator::{RemovalObjection, check_voter_removal};
use super::*;

const NOW: Now = Now { mono_us: 100_000_000, wall_ms: 0 };
const DEAD_AFTER: Duration = Duration::from_secs(5);

fn info(number: u16) -> MemberInfo {
    MemberInfo {
        folder: FolderId(u128::from(number)),
        name: format!("srv-{number}"),
        peer: ([127, 0, 0, 1], 6000 + number).into(),
        client: ([127, 0, 0, 1], 7000 + number).into(),
        incarnation: None,
        standby: false,
    }
}

/// Returns peers 2, 3 and so on of leader 1, which have been silent for the given times.
fn peers(silent_ms: &[u64]) -> Vec<PeerStatus> {
    let peer = |(id, silent_ms): (u64, &u64)| PeerStatus {
        id: NodeId(id),
        suffrage: Suffrage::Voter,
        matched: 1,
        next: 2,
        state: PeerState::Probe,
        inflight_bytes: 0,
        last_contact: NOW.mono_us - silent_ms * 1000,
        alive_at: Some(NOW.mono_us - silent_ms * 1000),
    };
    (2..).zip(silent_ms).map(peer).collect()
}

fn gone_after(dead_after: Duration, silent_ms: &[u64]) -> Option<u64> {
    let voters = silent_ms.len() + 1;
    next_to_remove(NOW, voters, &peers(silent_ms), &[], dead_after, MIN_VOTERS).map(|id| id.0)
}

#[test]
fn replaced_member_is_removed_promptly_if_majority_remains() {
    let gone = |silent_ms: &[u64], replaced: &[u64]| {
        let replaced: Vec<_> = replaced.iter().map(|id| NodeId(*id)).collect();
        let voters = silent_ms.len() + 1;
        next_to_remove(NOW, voters, &peers(silent_ms), &replaced, DEAD_AFTER, MIN_VOTERS)
            .map(|id| id.0)
    };
    assert_eq!(gone(&[1_100, 10], &[]), None);
    assert_eq!(gone(&[1_100, 10], &[2]), Some(2));
    assert_eq!(gone(&[900, 10], &[2]), None, "it is still there");
    assert_eq!(gone(&[1_100, 1_100], &[2]), None, "no majority without it");
    assert_eq!(gone(&[1_100], &[2]), None, "two voters stay");
    assert_eq!(gone(&[1_100, 10, 1_200, 10], &[2, 4]), Some(4));
    // A replaced member is removed even if removals for silence are disabled.
    let peers = peers(&[60_000, 10, 60_000]);
    assert_eq!(
        super::next_to_remove(NOW, 4, &peers, &[NodeId(2)], Duration::ZERO, MIN_VOTERS),
        Some(NodeId(2))
    );
    assert_eq!(super::next_to_remove(NOW, 4, &peers, &[], Duration::ZERO, MIN_VOTERS), None);
}

#[test]
fn the_longest_silent_voter_is_removed_first() {
    assert_eq!(gone_after(DEAD_AFTER, &[10, 4_000]), None);
    assert_eq!(gone_after(DEAD_AFTER, &[10, 6_000]), Some(3));
    assert_eq!(gone_after(DEAD_AFTER, &[600, 6_000]), None, "the other one may be dead, too");
    assert_eq!(gone_after(DEAD_AFTER, &[10, 6_000, 9_000, 10]), Some(4));
    assert_eq!(gone_after(Duration::ZERO, &[10, 6_000]), None);
}

#[test]
fn silent_learner_is_removed_only_while_leader_hears_majority() {
    let with_learner = |silent_ms: &[u64], learner_ms: u64| {
        let mut peers = peers(silent_ms);
        let learner = PeerStatus {
            id: NodeId(9),
            suffrage: Suffrage::Learner,
            last_contact: NOW.mono_us - learner_ms * 1000,
            ..peers[0]
        };
        peers.push(learner);
        let gone = |dead_after| {
            next_to_remove(NOW, silent_ms.len() + 1, &peers, &[], dead_after, MIN_VOTERS)
        };
        let [usual, short] = [DEAD_AFTER, Duration::from_millis(20)].map(gone);
        assert!(
            usual.is_some() || silent_ms != [10] || short.is_none(),
            "it was admitted only now"
        );
        usual.map(|id| id.0)
    };
    assert_eq!(with_learner(&[10], 4_000), None);
    assert_eq!(with_learner(&[10], 6_000), Some(9), "though two vote");
    assert_eq!(with_learner(&[6_000], 6_000), None);
    assert_eq!(with_learner(&[10, 6_000], 9_000), Some(3), "the voter first");
}

#[test]
fn a_learner_that_was_never_heard_has_time_to_read_its_disk() {
    let mut peers = peers(&[10, 59_000]);
    peers[1].suffrage = Suffrage::Learner;
    let gone = |peers: &[PeerStatus]| next_to_remove(NOW, 2, peers, &[], DEAD_AFTER, MIN_VOTERS);
    assert_eq!(gone(&peers), Some(NodeId(3)));
    peers[1].matched = 0;
    assert_eq!(gone(&peers), None);
}

#[test]
fn silent_voter_is_removed_by_default_only_if_three_remain() {
    let kept = Members::new(DEAD_AFTER).kept_voters;
    assert_eq!(next_to_remove(NOW, 3, &peers(&[10, 33_000]), &[], DEAD_AFTER, kept), None);
    assert_eq!(
        next_to_remove(NOW, 4, &peers(&[10, 33_000, 10]), &[], DEAD_AFTER, kept),
        Some(NodeId(3))
    );
}

/// Returns the members due for removal and the waiting successors when voter 2 of three is silent
/// and learner 4 has its name and address. `change` can modify the members (from ID 1) and the
/// peers (from ID 2) first.
fn replacements(change: impl Fn(&mut [MemberRecord], &mut [PeerStatus])) -> [Vec<u64>; 2] {
    let record =
        |(id, number)| MemberRecord { id: ServerId(id), voter: id < 4, info: info(number) };
    let mut members = Vec::from([(1, 1), (2, 2), (3, 3), (4, 2)].map(record));
    let (driver, _) = leader();
    let mut status = Status { peers: peers(&[1_100, 10, 10]), ..driver.node().status() };
    change(&mut members, &mut status.peers);
    let voters = members.iter().filter(|it| it.voter);
    status.membership = raft::Membership::from_voters(
        voters.map(|it| (NodeId(it.id.0), encode_raft_info(&it.info))),
    )
    .into();
    let all =
        Replacements { now: NOW, node: driver.node(), status: &status, members, by_name: true };
    [all.due(), all.waiting()].map(|ids| ids.iter().map(|id| id.0).collect())
}

#[test]
fn successor_with_same_address_or_name_replaces_silent_member() {
    assert_eq!(replacements(|members, _| members[3].info.name.push('x')), [[2], [4]]);
    assert_eq!(replacements(|members, _| members[3].info.peer.set_port(1)), [[2], [4]]);
    assert_eq!(replacements(|members, _| members[3].voter = true), [vec![2], vec![]]);
    assert_eq!(replacements(|members, _| members[3].info = info(4)), [[0; 0]; 2]);
    let both_run = replacements(|_, all| all[0] = peers(&[10])[0]);
    assert_eq!(both_run, [[0; 0]; 2]);
}

#[test]
fn one_of_three_voters_stays_until_its_successor_can_take_the_vote() {
    let waits = [vec![], vec![4]];
    assert_eq!(replacements(|_, peers| peers[2].matched = 0), waits);
    assert_eq!(replacements(|_, peers| peers[2].alive_at = None), waits);
    assert_eq!(replacements(|members, _| members[3].info.standby = true), waits);
    let has_just_stopped = PeerStatus { matched: 0, ..peers(&[10])[0] };
    assert_eq!(replacements(|_, peers| peers[0] = has_just_stopped), waits);
    // This happens when a pod receives the address of another pod that is down.
    let moved = replacements(|members, _| {
        members[3].info = info(4);
        members[2].info.peer = info(2).peer;
    });
    assert_eq!(moved, [[0; 0]; 2]);
}

#[test]
fn last_two_voters_are_never_removed() {
    assert_eq!(gone_after(DEAD_AFTER, &[6_000]), None);
    assert_eq!(gone_after(DEAD_AFTER, &[]), None);
}

/// A leader that was stalled initially hears from no other server. A removal could not commit then,
/// but would still take effect on this leader.
#[test]
fn removal_requires_live_majority_of_remaining_voters() {
    assert_eq!(gone_after(DEAD_AFTER, &[6_000, 6_000]), None);
    assert_eq!(gone_after(DEAD_AFTER, &[6_000, 4_000]), None);
    assert_eq!(gone_after(DEAD_AFTER, &[6_000, 6_000, 10]), Some(2));
    assert_eq!(gone_after(DEAD_AFTER, &[6_000, 6_000, 6_000, 10]), None);
    // Use a `dead_after` that is shorter than `LIVENESS_WINDOW`.
    let short = Duration::from_millis(300);
    assert_eq!(gone_after(short, &[900, 600]), None);
    assert_eq!(gone_after(short, &[900, 200]), None);
    assert_eq!(gone_after(short, &[900, 100]), Some(2));
}

/// A reply can arrive after the voter that sent it has died.
#[test]
fn liveness_is_measured_from_time_of_request() {
    let mut peers = peers(&[10, 6_000]);
    assert_eq!(next_to_remove(NOW, 3, &peers, &[], DEAD_AFTER, MIN_VOTERS), Some(NodeId(3)));
    peers[0].alive_at = Some(NOW.mono_us - 900_000);
    assert_eq!(next_to_remove(NOW, 3, &peers, &[], DEAD_AFTER, MIN_VOTERS), None);
}

/// A new leader initially treats all peers as recently heard, even dead ones.
#[test]
fn operator_removal_requires_live_majority() {
    let few = |leaving, peers: &[PeerStatus]| {
        check_voter_removal(NOW, NodeId(leaving), peers.len(), peers)
    };
    assert_eq!(few(2, &peers(&[10, 10])), None);
    assert_eq!(few(3, &peers(&[10, 6_000])), None, "the dead one may go");
    assert!(matches!(few(2, &peers(&[10, 6_000])), Some(RemovalObjection::TooFewVoters(_))));
    assert!(matches!(few(2, &peers(&[10])), Some(RemovalObjection::TooFewVoters(_))));
    let mut unheard = peers(&[10, 10]);
    unheard[1].alive_at = None;
    assert_eq!(few(2, &unheard), Some(RemovalObjection::LivenessUnknown));
    assert_eq!(few(3, &unheard), None);
    unheard[0] = peers(&[6_000])[0];
    assert_eq!(next_to_remove(NOW, 3, &unheard, &[], DEAD_AFTER, MIN_VOTERS), None);
}

/// Returns the leader of a single-server cluster. The test controls when its disk writes complete.
fn leader() -> (Driver, crate::requests::Actions) {
    leader_of(None)
}

fn leader_of(incarnation: Option<Incarnation>) -> (Driver, crate::requests::Actions) {
    let info = MemberInfo {
        folder: FolderId(1),
        name: "srv-1".to_owned(),
        peer: ([127, 0, 0, 1], 6001).into(),
        client: ([127, 0, 0, 1], 7001).into(),
        incarnation: None,
        standby: false,
    };
    let membership = raft::Membership::from_voters([(NodeId(1), encode_raft_info(&info))]);
    let mut driver = driver_of(MemberInfo { incarnation, ..info }, membership);
    let mut actions = crate::requests::Actions::default();
    driver.node_mut().campaign(NOW.mono_us);
    settle(&mut driver, &mut actions);
    assert!(driver.node().is_leader());
    (driver, actions)
}

/// Returns a driver for server 1, restored from a snapshot with this membership.
fn driver_of(info: MemberInfo, membership: raft::Membership) -> Driver {
    driver_below(None, info, membership)
}

fn driver_below(
    floor: Option<raft::Position>,
    info: MemberInfo,
    membership: raft::Membership,
) -> Driver {
    let restored = raft::RestoredState {
        hard_state: raft::HardState::default(),
        snapshot: raft::SnapshotMeta { membership, ..raft::SnapshotMeta::default() },
        spans: Vec::new(),
        memberships: Vec::new(),
        entries: Vec::new(),
        floor,
        commit: 0,
    };
    let facts = crate::requests::ProcessInfo {
        info,
        cluster: ClusterId(1),
        pid: 1,
        counters: Default::default(),
        started_ms: 0,
        session_seed: 1,
        newest: model::version::OLDEST_PEER,
    };
    let node = crate::requests::Node::new(NOW.mono_us, raft::Config::new(NodeId(1), 1), restored);
    let keystore = state::keystore::Keystore::new(state::keystore::KeystoreLimits::default());
    Driver::new(node, keystore, facts)
}

fn settle(driver: &mut Driver, actions: &mut crate::requests::Actions) {
    for _ in 0..10 {
        driver.poll_actions(NOW, actions, |_, _| {});
        if let Some(persist) = actions.persist.take() {
            driver.handle_synced(NOW, persist.mark);
        }
        driver.apply(NOW);
    }
}

/// A second load balancer asks when the core has just committed the admission but not yet output
/// it.
#[test]
fn directory_is_admitted_only_once() {
    let (mut driver, mut actions) = leader();
    let members = Members::new(DEAD_AFTER);
    let info = MemberInfo { folder: FolderId(2), ..driver.process().info.clone() };
    assert_eq!(members.admit(&mut driver, NOW, &info, &[]), None);
    driver.poll_actions(NOW, &mut actions, |_, _| {});
    let persist = actions.persist.take().expect("the admission goes to the disk");
    driver.handle_synced(NOW, persist.mark);
    assert_eq!(members.admit(&mut driver, NOW, &info, &[]), Some(Ok(ServerId(2))));
    settle(&mut driver, &mut actions);
    assert_eq!(members.admit(&mut driver, NOW, &info, &[]), Some(Ok(ServerId(2))));
    assert_eq!(driver.roster().effective().len(), 2);
}

fn incarnation(count: u64) -> Option<Incarnation> {
    Some(Incarnation { count, nonce: count })
}

/// The server was removed because it was silent, not by an operator.
#[test]
fn server_removed_for_silence_is_readmitted_without_restart() {
    let (mut driver, mut actions) = leader();
    let mut members = Members::new(DEAD_AFTER);
    let info = MemberInfo {
        folder: FolderId(2),
        incarnation: incarnation(3),
        ..driver.process().info.clone()
    };
    let _ = members.admit(&mut driver, NOW, &info, &[]);
    settle(&mut driver, &mut actions);
    let silent = Now { mono_us: NOW.mono_us + 700_000_000, ..NOW };
    members.tick(&mut driver, silent);
    let ids = |members: Vec<MemberRecord>| members.iter().map(|one| one.id.0).collect::<Vec<_>>();
    assert_eq!(ids(driver.roster().effective()), [1]);
    assert_eq!(ids(driver.roster().linked()), [1, 2], "another leader may undo the removal");
    settle(&mut driver, &mut actions);
    assert_eq!(driver.roster().effective().len(), 1);
    assert_eq!(driver.roster().linked().len(), 1);
    assert_eq!(members.admit(&mut driver, silent, &info, &[]), None);
    settle(&mut driver, &mut actions);
    let incarnations = info.incarnation.as_slice();
    assert_eq!(members.admit(&mut driver, silent, &info, incarnations), Some(Ok(ServerId(3))));
}

#[test]
fn leader_records_each_newer_incarnation_once() {
    let incarnation = |count| Some(Incarnation { count, nonce: count + 70 });
    let (mut driver, mut actions) = leader_of(incarnation(4));
    let mut members = Members::new(DEAD_AFTER);
    let info = MemberInfo {
        folder: FolderId(2),
        incarnation: incarnation(2),
        ..driver.process().info.clone()
    };
    let _ = members.admit(&mut driver, NOW, &info, &[]);
    settle(&mut driver, &mut actions);
    let noted = |driver: &Driver| {
        driver.roster().effective().iter().map(|member| member.info.incarnation).collect::<Vec<_>>()
    };
    assert_eq!(noted(&driver), [None, incarnation(2)], "an admission brings the incarnation along");
    let mut tick = |driver: &mut Driver, members: &mut Members| {
        let before = driver.node().status().last_index;
        for _ in 0..5 {
            members.tick(driver, NOW);
            settle(driver, &mut actions);
        }
        driver.node().status().last_index - before
    };
    assert_eq!(tick(&mut driver, &mut members), 1);
    assert_eq!(noted(&driver), [incarnation(4), incarnation(2)]);
    members.record_claimed_incarnation(NodeId(2), incarnation(3));
    members.record_claimed_incarnation(NodeId(9), incarnation(3));
    assert_eq!(tick(&mut driver, &mut members), 1, "the stranger is no member");
    assert_eq!(noted(&driver), [incarnation(4), incarnation(3)]);
    for late in [incarnation(3), incarnation(2), None] {
        members.record_claimed_incarnation(NodeId(2), late);
        let moved = MemberInfo { incarnation: late, ..info.clone() };
        let _ = members.admit(&mut driver, NOW, &moved, &[]);
        assert_eq!(tick(&mut driver, &mut members), 0);
    }
    assert_eq!(noted(&driver), [incarnation(4), incarnation(3)]);
}

/// A load balancer may know the new addresses, but not the newest incarnation in the membership.
#[test]
fn moved_member_address_is_updated_unless_directory_is_a_copy() {
    let (mut driver, mut actions) = leader();
    let members = Members::new(DEAD_AFTER);
    let incarnation = |count, nonce| Incarnation { count, nonce };
    let noted = incarnation(5, 1);
    let info = driver.process().info.clone();
    let info = MemberInfo { folder: FolderId(2), incarnation: Some(noted), ..info };
    let _ = members.admit(&mut driver, NOW, &info, &[noted]);
    settle(&mut driver, &mut actions);
    let mut moved = |port: u16, incarnations: &[Incarnation]| {
        let peer = ([127, 0, 0, 1], port).into();
        let info = MemberInfo { peer, incarnation: incarnations.last().copied(), ..info.clone() };
        let answer = members.admit(&mut driver, NOW, &info, incarnations).expect("it is known");
        settle(&mut driver, &mut actions);
        let found = &driver.roster().effective()[1].info;
        assert_eq!(found.incarnation, Some(noted), "only a link brings another incarnation");
        (answer.is_ok(), found.peer == peer)
    };
    let chains: [(&[Incarnation], bool); 6] = [
        (&[incarnation(4, 1), noted], true),
        (&[incarnation(4, 1), noted, incarnation(6, 1)], true),
        (&[incarnation(3, 1), incarnation(4, 1)], false),
        (&[incarnation(4, 1), incarnation(5, 2)], false),
        // The copy has been started twice since it diverged.
        (&[incarnation(4, 1), incarnation(5, 2), incarnation(6, 2)], false),
        (&[incarnation(4, 1), noted], true),
    ];
    for (port, (incarnations, taken)) in (1..).zip(chains) {
        assert_eq!(moved(port, incarnations), (taken, taken), "{incarnations:?}");
    }
}

#[test]
fn server_is_stale_if_its_log_records_another_incarnation() {
    let incarnation = |count, nonce| Incarnation { count, nonce };
    let (mut driver, mut actions) = leader_of(Some(incarnation(2, 5)));
    assert_eq!(stale_dir_reason(&driver, &[]), None);
    Members::new(DEAD_AFTER).tick(&mut driver, NOW);
    assert_eq!(driver.roster().effective()[0].info.incarnation, Some(incarnation(2, 5)));
    assert_eq!(stale_dir_reason(&driver, &[incarnation(1, 4)]), None, "that may be taken back");
    settle(&mut driver, &mut actions);
    assert_eq!(
        stale_dir_reason(&driver, &[incarnation(1, 4), incarnation(2, 5), incarnation(3, 9)]),
        None
    );
    let why = stale_dir_reason(&driver, &[incarnation(1, 4), incarnation(2, 6)]).unwrap();
    assert!(why.contains("a copy") && why.contains("server 1 (srv-1)"), "{why}");
    let why = stale_dir_reason(&driver, &[incarnation(1, 4)]).unwrap();
    assert!(why.contains("an older state"), "{why}");
}

/// The disk of a peer must have everything that the peer has acknowledged to this leader.
#[test]
fn leader_tracks_acknowledged_log_positions() {
    let (mut driver, mut actions) = leader();
    let info = MemberInfo { folder: FolderId(2), ..driver.process().info.clone() };
    let mut members = Members::new(DEAD_AFTER);
    let _ = members.admit(&mut driver, NOW, &info, &[]);
    settle(&mut driver, &mut actions);
    let peer = NodeId(2);
    let status = driver.node().status();
    let at = |index| Reached { term: status.term, log_term: status.term, index };
    assert_eq!(startup_position(&driver), at(status.last_index));
    assert_eq!(members.acknowledged(&driver, peer), None, "it has said nothing in this leadership");
    let message = raft::Message::AppendReply { match_index: 2, read_round: 0 };
    let term = status.term;
    driver.handle_message(NOW, raft::Envelope { from: peer, to: status.id, term, message });
    assert_eq!(members.acknowledged(&driver, peer), Some(at(2)));
    assert_eq!(members.acknowledged(&driver, NodeId(3)), None);
    // Compact the leader's log so that it no longer has the last entry that the peer acknowledges.
    for count in 1..=3 {
        members.record_claimed_incarnation(peer, incarnation(count));
        members.tick(&mut driver, NOW);
        settle(&mut driver, &mut actions);
    }
    let last = driver.node().status().last_index;
    driver.node_mut().checkpointed(last);
    driver.node_mut().compact(last + 1);
    assert_eq!(driver.node().term_at(3), None);
    let message = raft::Message::AppendReply { match_index: 3, read_round: 0 };
    driver.handle_message(NOW, raft::Envelope { from: peer, to: status.id, term, message });
    assert_eq!(members.acknowledged(&driver, peer), Some(at(3)));
    // The position is remembered after another server becomes leader.
    members.tick(&mut driver, NOW);
    let message = raft::Message::Heartbeat { commit: 0, read_round: 0, lease: false };
    driver
        .handle_message(NOW, raft::Envelope { from: peer, to: status.id, term: term + 1, message });
    assert!(!driver.node().is_leader());
    assert_eq!(members.acknowledged(&driver, peer), Some(at(3)));
    // A later leader may have replaced these entries.
    assert!(Reached { term: term + 1, log_term: 0, index: 1 } > at(2));
    // The peer has seen this leader's term, but has not replaced its own longer log yet.
    assert!(Reached { log_term: term - 1, ..at(9) } < at(2));
    assert!(at(1) < at(2) && Reached { term: term - 1, ..at(9) } < at(2));
}

/// A server that knows that its disk lost entries votes as if it still had them. It must once have
/// had everything that it acknowledged.
#[test]
fn reached_returns_floor_after_known_loss() {
    let floor = raft::Position { index: 9, term: 3 };
    let driver = driver_below(Some(floor), info(1), raft::Membership::default());
    assert_eq!(startup_position(&driver), Reached { term: 3, log_term: 3, index: 9 });
}
