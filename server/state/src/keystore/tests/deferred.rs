//! Tests of tree changes that the lookahead computes late or never.

use std::collections::VecDeque;

use model::transaction::{Reply, Source, StoredItem};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::trees::{NOW, apply, command, keystore, random_line, repeated, run, view};
use super::*;

const KEYS: [&[u8]; 10] = [b"h0", b"h1", b"l0", b"l1", b"s0", b"s1", b"x0", b"x1", b"z0", b"z1"];

/// Returns the address of the first leaf of the list `l`.
fn first_leaf(view: &View<'_>) -> *const u8 {
    view.get(0, b"l").unwrap().tree.unwrap().pieces().next().unwrap().as_ptr()
}

#[test]
fn unread_deferred_change_is_computed_once_and_in_place() {
    let mut leader = keystore();
    let mut lookahead = Lookahead::default();
    apply(&mut leader, &repeated("rpush l", 2000, |_| "old".into()));
    let leaf = first_leaf(&view(&leader, None));
    lookahead.follow(&leader, u64::MAX);
    for element in ["one", "two"] {
        let done = run(&view(&leader, Some(&lookahead)), &format!("lset l 0 {element}"));
        lookahead.push(&leader, Some(&command(&done)));
        leader.apply(leader.applied() + 1, &command(&done));
        let ahead = view(&leader, Some(&lookahead));
        assert_eq!(run(&ahead, "lindex l 0").reply, Reply::Array(vec![Reply::bulk(element)]));
        assert_eq!(first_leaf(&ahead), leaf);
    }
}

/// A proposed entry, with the item that the leader predicted for the state before it.
struct Proposed {
    entry: Vec<u8>,
    foreseen: Option<(&'static [u8], Option<StoredItem>)>,
}

fn proposed(id: Option<RequestId>, action: Action<'_>) -> Proposed {
    let mut entry = Vec::new();
    Command::new(NOW, id, action).encode(&mut entry);
    Proposed { entry, foreseen: None }
}

#[test]
fn lookahead_matches_a_follower_despite_wrong_guards_and_lost_entries() {
    let mut random = StdRng::seed_from_u64(1);
    let [mut leader, mut follower] = [keystore(), keystore()];
    let mut lookahead = Lookahead::default();
    let mut log = VecDeque::<Proposed>::new();
    let [mut trees, mut outdated, mut lost] = [0; 3];
    for number in 1..2500 {
        // The lookahead wrongly predicts that a write is skipped if its session has not been
        // applied yet.
        let id = RequestId { session: number, sequence: 1, done_below: 0 };
        let id = random.random_ratio(1, 80).then_some(id);
        let open = Action::Write(Operation::OpenSession(OpenSession { session: number }));
        log.extend(id.map(|_| proposed(None, open)));

        lookahead.follow(&leader, u64::MAX);
        for Proposed { entry, .. } in log.range((lookahead.through() - leader.applied()) as usize..)
        {
            lookahead.push(&leader, Some(&Command::decode(entry).unwrap()));
        }
        let ahead = view(&leader, Some(&lookahead));
        let done = run(&ahead, &random_line(number));
        let effects = Action::Effects(done.effects(Some(lookahead.guard()), Reply::ENCODED_OK));
        let key = KEYS[random.random_range(0..KEYS.len())];
        log.push_back(Proposed {
            foreseen: Some((key, ahead.get(0, key))),
            ..proposed(id, effects)
        });

        if random.random_ratio(1, 80) {
            lost += log.split_off(log.len() / 2).len();
            lookahead.clear();
        }
        while random.random_range(0..12) < log.len() {
            let Proposed { entry, foreseen } = log.pop_front().unwrap();
            let command = Command::decode(&entry).unwrap();
            if leader.apply(leader.applied() + 1, &command) == Applied::Outdated {
                outdated += 1;
                lookahead.clear();
            } else if let Some((key, item)) = foreseen {
                assert_eq!(item, view(&follower, None).get(0, key), "{number}");
                trees += usize::from(item.is_some_and(|item| item.tree.is_some()));
            }
            follower.apply(leader.applied(), &command);
        }
    }
    assert_eq!(leader.digest(), follower.digest());
    assert!(trees > 1000 && outdated > 20 && lost > 20, "{trees}, {outdated}, {lost}");
}
