//! Tests for scheduled backups.

use super::*;

#[test]
fn backup_is_written_when_due_and_retried_on_failure() {
    let mut alone = Alone::leading(StartupFiles::default());
    alone.replica.driver_mut().published_mut().backups = Some(control::Backups::every(60));
    let mut backups_after = |result, seconds| {
        if let Some(result) = result {
            alone.input(Input::BackedUp(result));
        }
        alone.pass(seconds * SECOND);
        alone.now.wall_ms += seconds * 1000;
        alone.notes.backups
    };
    let failure = || Some(Err("no room".to_owned()));
    assert_eq!(backups_after(None, 1), 0, "other servers may know a backup");
    assert_eq!(backups_after(None, 3), 1);
    assert_eq!(backups_after(None, 20), 1, "one at a time");
    assert_eq!(backups_after(failure(), 1), 2);
    assert_eq!(backups_after(failure(), 9), 2);
    assert_eq!(backups_after(None, 1), 3);
    // The wall clock advances only after each turn, so the first turn after a minute still sees the
    // earlier time.
    let kept = WrittenBackup { taken_ms: 1_700_000_035_000, bytes: 7 };
    assert_eq!(backups_after(Some(Ok(Some(kept))), 59), 3);
    assert_eq!(backups_after(None, 1), 3);
    assert_eq!(backups_after(None, 1), 4);
    let known = alone.replica.driver().published().backups.as_ref().unwrap();
    assert_eq!((known.failures, &known.failed, known.last_bytes), (2, &None, 7));
}

#[test]
fn backup_dated_in_past_does_not_trigger_another_immediately() {
    let mut alone = Alone::leading(StartupFiles::default());
    alone.replica.driver_mut().published_mut().backups = Some(control::Backups::every(60));
    alone.pass(SECOND);
    alone.pass(3 * SECOND);
    for (count, day_ms) in [(1, 24 * 3600 * 1000), (2, 23 * 3600 * 1000)] {
        assert_eq!(alone.notes.backups, count);
        let kept = WrittenBackup { taken_ms: alone.now.wall_ms - day_ms, bytes: 7 };
        alone.input(Input::BackedUp(Ok(Some(kept))));
        alone.pass(50 * SECOND);
        assert_eq!(alone.notes.backups, count, "the clock of whoever wrote it is wrong");
        alone.pass(10 * SECOND);
    }
}

#[test]
fn stuck_backup_writer_is_eventually_bypassed() {
    let mut alone = Alone::leading(StartupFiles::default());
    let daily = control::Backups::every(24 * 3600);
    alone.replica.driver_mut().published_mut().backups = Some(daily.clone());
    let kept = WrittenBackup { taken_ms: alone.now.wall_ms, bytes: 7 };
    alone.input(Input::BackedUp(Ok(Some(kept))));
    alone.pass(SECOND);
    let order = |alone: &mut Alone| {
        let busy = control::Backups { is_busy: true, ..daily.clone() };
        alone.replica.backups.record_report(alone.now, NodeId(2), busy);
        alone.pass(4 * SECOND);
        alone.replica.handle_order(alone.now, &control::Order::BackUp, &mut alone.notes).unwrap()
    };
    assert!(matches!(order(&mut alone), OrderOutcome::Pending(_)));
    assert_eq!(alone.notes.backups, 0);
    alone.now.mono_us += 24 * 3600 * SECOND;
    order(&mut alone);
    assert_eq!(alone.notes.backups, 1, "the leader writes the next one itself");
}

#[test]
fn backup_dated_in_future_does_not_delay_next_backup() {
    let mut alone = Alone::leading(StartupFiles::default());
    alone.replica.driver_mut().published_mut().backups = Some(control::Backups::every(60));
    let taken_ms = alone.now.wall_ms + 24 * 3600 * 1000;
    let kept = WrittenBackup { taken_ms, bytes: 7 };
    alone.input(Input::BackedUp(Ok(Some(kept))));
    for (seconds, backups) in [(1, 0), (3, 0), (59, 0), (1, 1)] {
        alone.pass(seconds * SECOND);
        alone.now.wall_ms += seconds * 1000;
        assert_eq!(alone.notes.backups, backups);
    }
}
