//! Tests of recovery decisions: an example for each outcome, and random damage checked against a
//! model that knows the true log.

use std::sync::Arc;

use raft::{Body, Payload};

use super::*;

mod model;

/// A command that can be distinguished from others.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Cmd(u64);

impl Payload for Cmd {
    fn size(&self) -> usize {
        8
    }
}

fn entry(index: Index, term: Term) -> Entry<Cmd> {
    Entry { index, term, body: Body::Command(Cmd(index * 1_000 + term)) }
}

fn at(index: Index, term: Term) -> Position {
    Position { index, term }
}

fn voters(ids: &[u64]) -> Membership {
    Membership::from_voters(ids.iter().map(|id| (NodeId(*id), Arc::from(&b"info"[..]))))
}

/// Builds a stretch with entries of the given terms, starting at index `first`. Only the entries
/// after `after` are kept.
fn stretch(first: Index, terms: &[Term], after: Index) -> Stretch<Cmd> {
    let entries: Vec<_> = (first..).zip(terms).map(|(index, term)| entry(index, *term)).collect();
    let mut spans: Vec<(Index, Term)> = Vec::new();
    for entry in &entries {
        if spans.last().is_none_or(|(_, term)| *term != entry.term) {
            spans.push((entry.index, entry.term));
        }
    }
    Stretch {
        is_log_start: false,
        first,
        prev_term: None,
        spans,
        last: first - 1 + terms.len() as u64,
        memberships: Vec::new(),
        entries: entries.into_iter().filter(|entry| entry.index > after).collect(),
        commit: 0,
    }
}

fn begin(stretch: Stretch<Cmd>) -> Stretch<Cmd> {
    Stretch { is_log_start: true, ..stretch }
}

fn some_damage() -> Damage {
    let file = PathBuf::from("srv-1/log-file/0000000001.segment");
    Damage { file, offset: 4711, bytes: 64, what: "a record does not check".to_owned() }
}

fn scan(stretches: Vec<Stretch<Cmd>>, end: Position) -> LogScan<Cmd> {
    let damage = if stretches.len() > 1 { vec![some_damage()] } else { Vec::new() };
    let hard_state = HardState { term: 9, vote: Some(NodeId(2)) };
    LogScan { hard_state, hard_state_certain: true, stretches, end, floor: None, damage }
}

fn checkpoint(index: Index, term: Term) -> FoundCheckpoint {
    FoundCheckpoint::Intact(SnapshotMeta { index, term, membership: voters(&[1, 2, 3]) })
}

fn lost_checkpoint() -> FoundCheckpoint {
    FoundCheckpoint::Missing(PathBuf::from("srv-1/keystore-file"))
}

fn found(checkpoint: FoundCheckpoint, scan: LogScan<Cmd>) -> DiskContents<Cmd> {
    DiskContents { id: NodeId(1), checkpoint, log: FoundLog::Read(scan) }
}

fn start(checkpoint: FoundCheckpoint, scan: LogScan<Cmd>) -> Recovery<Cmd> {
    match decide(found(checkpoint, scan)) {
        Decision::Start(recovery) => *recovery,
        other => panic!("{other:?}"),
    }
}

fn indexes(recovery: &Recovery<Cmd>) -> Vec<Index> {
    recovery.restored.entries.iter().map(|entry| entry.index).collect()
}

#[test]
fn an_undamaged_log_is_taken_as_it_is() {
    let log = Stretch { commit: 5, ..begin(stretch(3, &[1, 1, 2, 2], 4)) };
    let recovery = start(checkpoint(4, 1), scan(vec![log], at(6, 2)));
    assert_eq!(recovery.repair, LogRepair::Keep);
    assert_eq!(recovery.restored.floor, None);
    assert_eq!(recovery.restored.commit, 5);
    assert_eq!(recovery.restored.spans, [(3, 1), (5, 2)]);
    assert_eq!(indexes(&recovery), [5, 6]);
    assert_eq!(recovery.restored.hard_state, HardState { term: 9, vote: Some(NodeId(2)) });
    assert!(recovery.notes.is_empty() && !recovery.checkpoint_lost);
}

#[test]
fn empty_log_after_a_snapshot_needs_no_repair() {
    // The first record may lack the last term of the snapshot.
    let recovery = start(checkpoint(4, 3), scan(vec![begin(stretch(5, &[], 4))], at(4, 0)));
    assert_eq!((recovery.repair, recovery.restored.floor), (LogRepair::Keep, None));
    let empty = FoundCheckpoint::Intact(SnapshotMeta::default());
    let recovery = start(empty, scan(vec![begin(stretch(1, &[], 0))], at(0, 0)));
    assert_eq!((recovery.repair, recovery.restored.floor), (LogRepair::Keep, None));
}

#[test]
fn a_state_machine_ahead_of_its_log_begins_a_new_one() {
    let log = begin(stretch(1, &[1, 1], 4));
    let recovery = start(checkpoint(4, 1), scan(vec![log], at(2, 1)));
    assert_eq!(recovery.repair, LogRepair::Restart(4));
    assert_eq!((recovery.restored.floor, recovery.restored.commit), (None, 4));
    assert!(recovery.restored.spans.is_empty() && recovery.restored.entries.is_empty());
}

#[test]
fn log_that_contradicts_the_snapshot_is_discarded() {
    // A snapshot was installed, and the crash came before the new log was begun. The old log ended
    // in a later term, so there is a floor, to be safe.
    let log = begin(stretch(1, &[1, 1, 3, 3], 2));
    let recovery = start(checkpoint(2, 2), scan(vec![log], at(4, 3)));
    assert_eq!(recovery.repair, LogRepair::Restart(2));
    assert_eq!(recovery.restored.floor, Some(at(4, 3)));
}

#[test]
fn damage_before_the_checkpoint_loses_nothing() {
    let log = vec![begin(stretch(1, &[1, 1], 5)), stretch(4, &[1, 2, 2, 2], 5)];
    let recovery = start(checkpoint(5, 2), scan(log, at(7, 2)));
    assert_eq!(recovery.repair, LogRepair::Cut { first: 4, last: 7 });
    assert_eq!((recovery.restored.floor, indexes(&recovery)), (None, vec![6, 7]));
    assert_eq!(recovery.restored.spans, [(4, 1), (5, 2)]);
    assert!(recovery.notes[0].contains("0000000001.segment at offset 4711"), "{recovery:?}");
}

#[test]
fn damage_right_before_the_first_entry_that_is_needed() {
    // Entry 5 is damaged, and the checkpoint ends with it.
    let log = |prev_term| {
        let next = Stretch { prev_term, ..stretch(6, &[3], 5) };
        vec![begin(stretch(1, &[1, 1, 1, 1], 5)), next]
    };
    let recovery = start(checkpoint(5, 2), scan(log(Some(2)), at(6, 3)));
    assert_eq!(recovery.repair, LogRepair::Cut { first: 6, last: 6 });
    assert_eq!((recovery.restored.floor, indexes(&recovery)), (None, vec![6]));
    // Unless the log states its term, the lost entry 5 may differ from the checkpoint's.
    let recovery = start(checkpoint(5, 2), scan(log(None), at(6, 3)));
    assert_eq!(recovery.repair, LogRepair::Restart(5));
    assert_eq!(recovery.restored.floor, Some(at(6, 3)));
}

#[test]
fn damage_after_the_checkpoint_truncates_the_log_and_sets_a_floor() {
    let first = Stretch { commit: 4, ..begin(stretch(1, &[1, 1, 1, 1], 2)) };
    let next = Stretch { commit: 7, ..stretch(6, &[1, 1, 1], 2) };
    let recovery = start(checkpoint(2, 1), scan(vec![first, next], at(8, 1)));
    assert_eq!(recovery.repair, LogRepair::Cut { first: 1, last: 4 });
    assert_eq!((recovery.restored.floor, indexes(&recovery)), (Some(at(8, 1)), vec![3, 4]));
    assert_eq!(recovery.restored.commit, 4, "what comes behind says nothing of this log");
    assert!(recovery.notes.last().is_some_and(|note| note.contains("entries 5 to 8")));
}

#[test]
fn damage_that_hides_no_entry_costs_nothing() {
    let log = vec![begin(stretch(1, &[1, 1, 2], 0)), stretch(4, &[2, 3], 0)];
    let empty = FoundCheckpoint::Intact(SnapshotMeta::default());
    let recovery = start(empty, scan(log, at(5, 3)));
    assert_eq!(recovery.repair, LogRepair::Cut { first: 1, last: 5 });
    assert_eq!((recovery.restored.floor, indexes(&recovery)), (None, vec![1, 2, 3, 4, 5]));
    assert_eq!(recovery.restored.spans, [(1, 1), (3, 2), (5, 3)]);
}

#[test]
fn new_term_after_damage_connects_only_with_a_matching_prev_term() {
    // The damage may hide that entry 3 was replaced by one of term 3 or 4.
    let log = |prev_term| {
        let next = Stretch { commit: 3, prev_term, ..stretch(4, &[4], 0) };
        vec![begin(stretch(1, &[1, 1, 2], 0)), next]
    };
    let recovery = start(checkpoint(0, 0), scan(log(None), at(4, 4)));
    assert_eq!(indexes(&recovery), [1, 2, 3]);
    assert_eq!((recovery.restored.floor, recovery.restored.commit), (Some(at(4, 4)), 0));
    let recovery = start(checkpoint(0, 0), scan(log(Some(3)), at(4, 4)));
    assert_eq!((recovery.restored.floor, recovery.restored.commit), (Some(at(4, 4)), 0));
    let recovery = start(checkpoint(0, 0), scan(log(Some(2)), at(4, 4)));
    assert_eq!(indexes(&recovery), [1, 2, 3, 4]);
    assert_eq!((recovery.restored.floor, recovery.restored.commit), (None, 3));
}

#[test]
fn truncation_after_damage_replaces_earlier_entries() {
    let truncated = Stretch { prev_term: Some(1), ..stretch(3, &[2], 0) };
    let log = vec![begin(stretch(1, &[1, 1, 1, 1], 0)), truncated];
    let recovery = start(checkpoint(0, 0), scan(log, at(3, 2)));
    assert_eq!((recovery.restored.floor, indexes(&recovery)), (None, vec![1, 2, 3]));
    assert_eq!(recovery.restored.entries[2].term, 2);
    assert_eq!(recovery.restored.spans, [(1, 1), (3, 2)]);
    // The last stretch is a truncation without entries, which states the term of the log's last
    // entry.
    let truncated = Stretch { prev_term: Some(1), ..stretch(3, &[], 0) };
    let log = vec![begin(stretch(1, &[1, 1, 1, 1], 0)), truncated];
    let recovery = start(checkpoint(0, 0), scan(log, at(2, 1)));
    assert_eq!((recovery.restored.floor, indexes(&recovery)), (None, vec![1, 2]));
}

#[test]
fn a_repair_that_was_interrupted_is_decided_again() {
    // The floor and the truncation are recorded, but the missing entries have not arrived.
    let end = Stretch { prev_term: Some(1), ..stretch(3, &[], 0) };
    let log = vec![begin(stretch(1, &[1, 1], 0)), stretch(4, &[1], 0), end];
    let again = LogScan { floor: Some(at(4, 1)), ..scan(log.clone(), at(2, 1)) };
    let recovery = start(checkpoint(0, 0), again);
    assert_eq!(recovery.restored.floor, Some(at(4, 1)));
    assert_eq!(recovery.repair, LogRepair::Cut { first: 1, last: 2 });
    // The damage is gone, but the recorded floor still applies.
    let filled = LogScan { floor: Some(at(4, 1)), damage: Vec::new(), ..scan(log, at(2, 1)) };
    assert_eq!(start(checkpoint(0, 0), filled).restored.floor, Some(at(4, 1)));
}

#[test]
fn a_floor_in_force_survives_more_damage() {
    let log = vec![begin(stretch(1, &[1], 0)), stretch(3, &[1], 0)];
    let again = LogScan { floor: Some(at(9, 1)), ..scan(log, at(3, 1)) };
    assert_eq!(start(checkpoint(0, 0), again).restored.floor, Some(at(9, 1)));
    // A floor that the log has caught up with is dropped.
    let whole = vec![begin(stretch(1, &[1, 2], 0))];
    let over = LogScan { floor: Some(at(9, 1)), ..scan(whole, at(2, 2)) };
    assert_eq!(start(checkpoint(0, 0), over).restored.floor, None);
}

#[test]
fn reset_log_ignores_earlier_stretches() {
    let log = vec![begin(stretch(1, &[1], 5)), begin(stretch(6, &[3], 5))];
    let recovery = start(checkpoint(5, 2), scan(log, at(6, 3)));
    assert_eq!(recovery.repair, LogRepair::Cut { first: 6, last: 6 });
    assert_eq!((recovery.restored.floor, indexes(&recovery)), (None, vec![6]));
}

#[test]
fn without_its_checkpoint_a_server_starts_empty_below_a_floor() {
    let log = vec![begin(stretch(3, &[1, 1], 0))];
    let recovery = start(lost_checkpoint(), scan(log, at(4, 1)));
    assert!(recovery.checkpoint_lost);
    assert_eq!(recovery.repair, LogRepair::Restart(0));
    assert_eq!(recovery.restored.snapshot, SnapshotMeta::default());
    assert_eq!((recovery.restored.floor, recovery.restored.commit), (Some(at(4, 1)), 0));
    assert!(recovery.notes[0].contains("keystore-file is missing"), "{recovery:?}");
}

#[test]
fn a_log_from_the_very_first_entry_on_needs_no_checkpoint() {
    let first = Body::Membership(voters(&[1, 2, 3]));
    let mut log = Stretch { commit: 2, ..begin(stretch(1, &[1, 1, 1], 0)) };
    log.entries[0].body = first;
    log.memberships.push((1, voters(&[1, 2, 3])));
    let recovery = start(FoundCheckpoint::Damaged(some_damage()), scan(vec![log], at(3, 1)));
    assert_eq!((recovery.repair, recovery.restored.floor), (LogRepair::Keep, None));
    assert_eq!((indexes(&recovery), recovery.restored.commit), (vec![1, 2, 3], 2));
    assert!(recovery.checkpoint_lost);
}

#[test]
fn an_old_checkpoint_before_the_log_is_a_loss() {
    let log = vec![begin(stretch(8, &[2, 2], 4))];
    let recovery = start(checkpoint(4, 1), scan(log, at(9, 2)));
    assert_eq!(recovery.repair, LogRepair::Restart(4));
    assert_eq!((recovery.restored.floor, recovery.restored.commit), (Some(at(9, 2)), 4));
}

/// The other servers joined after the checkpoint. The next start must still know them, because they
/// have the data.
#[test]
fn a_server_without_state_knows_the_newest_members() {
    let log =
        Stretch { memberships: vec![(5, voters(&[1, 2]))], ..begin(stretch(3, &[1, 1, 1], 4)) };
    let meta = SnapshotMeta { index: 4, term: 1, membership: voters(&[1]) };
    let mut recovery = start(FoundCheckpoint::Intact(meta), scan(vec![log], at(5, 1)));
    recovery.forget_state();
    assert_eq!(recovery.restored.snapshot.membership, voters(&[1, 2]));
    assert_eq!(recovery.restored.floor, Some(at(5, 1)));
}

#[test]
fn a_vote_in_doubt_is_amnesia() {
    let log = vec![begin(stretch(1, &[1], 0)), stretch(3, &[1], 0)];
    let doubt = LogScan { hard_state_certain: false, ..scan(log, at(3, 1)) };
    let Decision::Amnesia(why) = decide(found(checkpoint(0, 0), doubt)) else { panic!() };
    assert!(why.contains("0000000001.segment at offset 4711"), "{why}");
    let log = FoundLog::Missing(PathBuf::from("srv-1/log-file"));
    let gone = DiskContents::<Cmd> { id: NodeId(1), checkpoint: checkpoint(4, 1), log };
    let Decision::Amnesia(why) = decide(gone) else { panic!() };
    assert!(why.contains("srv-1/log-file is missing"), "{why}");
}

#[test]
fn a_repair_resumes_though_it_has_cut_the_entries_that_name_the_other_voters() {
    let founded = SnapshotMeta { index: 0, term: 0, membership: voters(&[1]) };
    let cut = scan(vec![begin(stretch(1, &[1, 1], 0))], at(2, 1));
    let cut = LogScan { floor: Some(at(9, 1)), damage: Vec::new(), ..cut };
    assert_eq!(start(FoundCheckpoint::Intact(founded), cut).restored.floor, Some(at(9, 1)));
}

#[test]
fn sole_voter_refuses_to_start_after_losing_entries() {
    let alone = || {
        let membership = voters(&[1]);
        FoundCheckpoint::Intact(SnapshotMeta { index: 2, term: 1, membership })
    };
    let log = || vec![begin(stretch(1, &[1, 1, 1], 2)), stretch(5, &[1], 2)];
    let Decision::Refuse(why) = decide(found(alone(), scan(log(), at(5, 1)))) else { panic!() };
    assert!(why.contains("offset 4711") && why.contains("entries 4 to 5"), "{why}");
    assert!(!why.contains("fetched"), "{why}");
    // A later stretch shows that there may be another voter, so the server starts.
    let mut later = log();
    later[1].memberships.push((5, voters(&[1, 2])));
    assert_eq!(start(alone(), scan(later, at(5, 1))).restored.floor, Some(at(5, 1)));
    // Nothing is lost, so no other voter is needed.
    let harmless = vec![begin(stretch(1, &[1], 2)), stretch(2, &[1, 1], 2)];
    assert_eq!(start(alone(), scan(harmless, at(3, 1))).restored.floor, None);
}
