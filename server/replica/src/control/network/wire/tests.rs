//! Messages survive the way there and back; anything else is refused.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use raft::{Body, Entry, Envelope, Member, Membership, Message, NodeId, SnapshotMeta, Suffrage};
use state::command::Payload;

use super::{decode, encode, may_be_datagram, share, size_hint};

fn membership() -> impl Strategy<Value = Membership> {
    let info = || vec(any::<u8>(), 0..20);
    let members = vec((1..9u64, any::<bool>(), info()), 0..5);
    let dismissed = vec((1..9u64, info()), 0..3);
    (members, 1..99u64, dismissed).prop_map(|(members, next_id, dismissed)| Membership {
        members: members
            .into_iter()
            .map(|(id, voter, info)| {
                let suffrage = if voter { Suffrage::Voter } else { Suffrage::Learner };
                (NodeId(id), Member { suffrage, info: info.into() })
            })
            .collect(),
        next_id,
        dismissed: dismissed.into_iter().map(|(id, info)| (NodeId(id), info.into())).collect(),
    })
}

fn body() -> impl Strategy<Value = Body<Payload>> {
    prop_oneof![
        Just(Body::Noop),
        vec(any::<u8>(), 0..200).prop_map(|bytes| Body::Command(Payload(Bytes::from(bytes)))),
        membership().prop_map(Body::Membership),
    ]
}

fn append() -> impl Strategy<Value = Message<Payload>> {
    (0..1000u64, vec((any::<u64>(), body()), 0..6), any::<(u64, u64, u64)>()).prop_map(
        |(prev_index, bodies, (prev_term, commit, read_round))| Message::Append {
            prev_index,
            prev_term,
            commit,
            read_round,
            entries: (prev_index + 1..)
                .zip(bodies)
                .map(|(index, (term, body))| Entry { index, term, body })
                .collect(),
        },
    )
}

fn message() -> impl Strategy<Value = Message<Payload>> {
    let number = any::<u64>;
    prop_oneof![
        (number(), number())
            .prop_map(|(last_index, last_term)| Message::PreVote { last_index, last_term }),
        any::<bool>().prop_map(|granted| Message::PreVoteReply { granted }),
        (number(), number(), any::<bool>()).prop_map(|(last_index, last_term, transfer)| {
            Message::Vote { last_index, last_term, transfer }
        }),
        (any::<bool>(), number())
            .prop_map(|(granted, lease_us)| Message::VoteReply { granted, lease_us }),
        append(),
        (number(), number())
            .prop_map(|(match_index, read_round)| Message::AppendReply { match_index, read_round }),
        (number(), number(), number()).prop_map(|(prev_index, hint_index, hint_term)| {
            Message::AppendReject { prev_index, hint_index, hint_term }
        }),
        (number(), number(), any::<bool>()).prop_map(|(commit, read_round, lease)| {
            Message::Heartbeat { commit, read_round, lease }
        }),
        (number(), number()).prop_map(|(read_round, last_index)| Message::HeartbeatReply {
            read_round,
            last_index
        }),
        number().prop_map(|request| Message::ReadIndex { request }),
        (number(), any::<Option<u64>>())
            .prop_map(|(request, index)| Message::ReadIndexReply { request, index }),
        Just(Message::TimeoutNow),
        (membership(), number(), vec(any::<u8>(), 0..300), any::<bool>()).prop_map(
            |(membership, offset, data, done)| Message::SnapshotChunk {
                meta: SnapshotMeta { index: 7, term: 3, membership },
                offset,
                data,
                done,
            }
        ),
        (number(), number(), any::<bool>()).prop_map(|(index, next_offset, installed)| {
            Message::SnapshotReply { index, next_offset, installed }
        }),
    ]
}

proptest! {
    #[test]
    fn every_message_survives(message in message(), from in 1..9u64, to in 1..9u64, term: u64) {
        let envelope = Envelope { from: NodeId(from), to: NodeId(to), term, message };
        let mut bytes = Vec::with_capacity(size_hint(&envelope.message));
        encode(&envelope, &mut bytes);
        prop_assert_eq!(decode(&bytes.into()), Ok(envelope));
    }

    #[test]
    fn what_is_cut_or_lengthened_is_refused(message in message(), cut in 1..40usize) {
        let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: 3, message };
        let mut bytes = Vec::new();
        encode(&envelope, &mut bytes);
        let whole = Bytes::copy_from_slice(&bytes);
        prop_assert!(decode(&whole.slice(..bytes.len() - cut.min(bytes.len()))).is_err());
        bytes.push(0);
        prop_assert!(decode(&bytes.into()).is_err());
    }

    #[test]
    fn noise_is_never_more_than_an_error(bytes in vec(any::<u8>(), 0..400)) {
        let _ = decode(&bytes.into());
    }
}

#[test]
fn only_a_short_append_after_a_committed_entry_may_be_a_datagram() {
    let is_datagram = |commit, lengths: &[usize]| {
        let body = |length| Body::Command(Payload(vec![0; length].into()));
        let entry = |(index, length): (u64, &usize)| Entry { index, term: 1, body: body(*length) };
        let entries = (8..).zip(lengths).map(entry).collect();
        let message =
            Message::Append { prev_index: 7, prev_term: 1, commit, read_round: 1, entries };
        let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: 1, message };
        let mut bytes = Vec::new();
        encode(&envelope, &mut bytes);
        may_be_datagram(&envelope.message).then(|| assert!(bytes.len() <= 1024)).is_some()
    };
    assert!(is_datagram(7, &[0]) && is_datagram(7, &[928]));
    for (commit, lengths) in [(7, &[929][..]), (7, &[1, 1]), (7, &[]), (6, &[1]), (8, &[1])] {
        assert!(!is_datagram(commit, lengths), "{commit} {lengths:?}");
    }
}

#[test]
fn an_append_that_shares_its_entries_has_the_same_bytes() {
    let command = |bytes| Body::Command(Payload(vec![7; bytes].into()));
    let append = |bytes| {
        let members = Body::Membership(Membership::default());
        let bodies = [command(3), Body::Noop, command(bytes), members, command(0)];
        let entries = (5..).zip(bodies).map(|(index, body)| Entry { index, term: 2, body });
        let entries = entries.collect();
        let message =
            Message::Append { prev_index: 4, prev_term: 1, commit: 3, read_round: 9, entries };
        Envelope { from: NodeId(1), to: NodeId(2), term: 2, message }
    };
    let mut copied = Vec::new();
    encode(&append(100_000), &mut copied);
    assert_eq!(share(&append(100_000)).unwrap().into_text(), copied);
    assert!(share(&append(100)).is_none());
}
