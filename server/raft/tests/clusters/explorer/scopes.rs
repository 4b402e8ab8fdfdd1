//! Exhaustively explores small scenarios, called scopes. Each test covers every interleaving of
//! deliveries, losses, timeouts, syncs and crashes up to a given depth, and checks all invariants
//! in every state. Snapshots are not modelled.
//!
//! The default depths take a few seconds. The following command searches deeper, takes several
//! minutes and 3 GB of memory, and has found no violation:
//!
//! ```text
//! EXPLORE=deep cargo test --release -p store-raft --test clusters explorer:: -- --nocapture
//! ```
//!
//! | scope | budget | `cargo test`: depth, states | deep: depth, states, steps |
//! | --- | --- | --- | --- |
//! | election | 2 hints, 1 crash, 1 duplicate | 8: 26,323 | 11: 968,047, 2,726,739 |
//! | election by timeout (pre-vote, stickiness) | 3 timeouts, 1 crash | 8: 22,913 | 12: 1,721,747, 4,626,723 |
//! | leader change with one entry | 1 hint, 1 proposal, 1 crash | 8: 5,835 | 12: 200,351, 612,965 |
//! | removal of any of 3 | 1 hint, 1 change, 1 crash | 7: 6,718 | 10: 61,484, 165,401 |
//! | promotion of a fourth voter | 1 hint, 1 change | 9: 7,797 | 13: 297,764, 1,155,863 |

use super::{Budget, Report, Scope, explore};
use raft::{Change, NodeId};

fn scope(name: &'static str, budget: Budget, shallow: usize, deep: usize) -> Scope {
    let is_deep = std::env::var("EXPLORE").is_ok_and(|how| how == "deep");
    Scope {
        name,
        voters: 3,
        learners: 0,
        led: false,
        budget,
        changes: Vec::new(),
        depth: if is_deep { deep } else { shallow },
        lying_disk: false,
    }
}

fn run(scope: &Scope) -> Report {
    let report = explore(scope).unwrap_or_else(|(violation, story)| {
        panic!("{}: {violation}\nafter:\n{story}", scope.name);
    });
    let Report { states, steps, depth, complete, with_leader, with_two_leaders, .. } = report;
    println!(
        "{}: {states} states, {steps} steps, depth {depth}{}, {with_leader} with a leader, \
         {with_two_leaders} with two, {} with a commit, terms to {}, {:.1} s",
        scope.name,
        if complete { " (all there is)" } else { "" },
        report.with_commit,
        report.max_term,
        report.seconds,
    );
    report
}

/// Two elections at any two servers, a crash, and a duplicated message.
#[test]
fn election_on_request_preserves_invariants() {
    let budget = Budget { hints: 2, crashes: 1, duplicates: 1, ..Budget::default() };
    let report = run(&scope("election", budget, 8, 11));
    assert!(report.with_leader > 0);
}

/// The same with timeouts, pre-votes and stickiness instead of hints.
#[test]
fn election_by_timeout_preserves_invariants() {
    let budget = Budget { timeouts: 3, crashes: 1, ..Budget::default() };
    let report = run(&scope("election by timeout", budget, 8, 12));
    assert!(report.max_term > 0);
}

/// A leader replicates one entry while another server campaigns.
#[test]
fn leader_change_preserves_invariants() {
    let budget = Budget { hints: 1, proposals: 1, crashes: 1, ..Budget::default() };
    let scope = Scope { led: true, ..scope("leader change", budget, 8, 12) };
    let report = run(&scope);
    assert!(report.with_commit > 0 && report.max_term > 1);
}

/// A voter is removed while another server campaigns.
#[test]
fn voter_removal_preserves_invariants() {
    let budget = Budget { hints: 1, changes: 1, crashes: 1, ..Budget::default() };
    let changes = (1..=3).map(|id| Change::Remove(NodeId(id))).collect();
    let scope = Scope { led: true, changes, ..scope("removal", budget, 7, 10) };
    assert!(run(&scope).with_commit > 0);
}

/// A learner becomes the fourth voter while another server campaigns.
#[test]
fn learner_promotion_preserves_invariants() {
    let budget = Budget { hints: 1, changes: 1, ..Budget::default() };
    let changes = vec![Change::Promote(NodeId(4))];
    let scope = Scope { led: true, learners: 1, changes, ..scope("promotion", budget, 9, 13) };
    assert!(run(&scope).max_term > 1);
}

/// The explorer catches a disk that reports a sync too early.
#[test]
fn explorer_detects_a_sync_reported_too_early() {
    let budget = Budget { hints: 1, ..Budget::default() };
    let scope = Scope { lying_disk: true, ..scope("lying disk", budget, 4, 4) };
    let (violation, story) = explore(&scope).expect_err("a rule is broken");
    assert_eq!(violation.rule, "term and vote are durable before told");
    assert!(story.starts_with("Hint("), "the shortest way: {story}");
}
