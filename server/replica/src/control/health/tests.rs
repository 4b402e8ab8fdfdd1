use super::machine::HANGING_US;
use super::*;

const MS: Time = 1_000;
const START: Time = 100 * SECOND_US;

fn health() -> Health {
    Health::new(Now { mono_us: START, wall_ms: 0 })
}

/// Fires the timer until `until`, pausing for `pause` at the end of each `every` interval. Returns
/// the time at which the server becomes too slow, if it does.
fn run(health: &mut Health, until: Time, every: Time, pause: Time) -> Option<Time> {
    let mut now = health.process.last_ran_at;
    let mut next_pause = now + every - pause;
    while now < until {
        let due = now + health.timer_interval();
        now = due;
        if due >= next_pause {
            now = next_pause + pause;
            next_pause += every;
        }
        health.woke(now, due, CpuUsage::default());
        if health.too_slow_reason(now).is_some() {
            return Some(now);
        }
    }
    None
}

#[test]
fn mostly_stalled_process_is_detected_within_a_second() {
    for (every, pause) in [(500 * MS, 450 * MS), (100 * MS, 90 * MS), (60 * MS, 54 * MS)] {
        let mut health = health();
        assert_eq!(run(&mut health, START + 5 * SECOND_US, SECOND_US, 0), None);
        let now = health.process.last_ran_at;
        let noticed = run(&mut health, now + 5 * SECOND_US, every, pause);
        assert!(noticed.is_some_and(|at| at <= now + SECOND_US), "{noticed:?} from {now}");
    }
}

#[test]
fn single_pause_does_not_mark_process_slow() {
    let mut health = health();
    health.woke(START + 5 * SECOND_US, START + 50 * MS, CpuUsage::default());
    assert_eq!(health.too_slow_reason(START + 5 * SECOND_US), None);
    assert_eq!(health.slow_for_long(START + 5 * SECOND_US), None);
}

#[test]
fn busy_process_does_not_count_as_stalled() {
    let mut health = health();
    for second in 1..10 {
        let now = START + second * SECOND_US;
        let used = CpuUsage { run_us: second * 990 * MS, ..CpuUsage::default() };
        health.woke(now, now - 900 * MS, used);
        assert_eq!(health.too_slow_reason(now), None);
    }
    assert_eq!(health.process.stalled_us(), 0);
    // Replies from peers also wait for the busy process, so that delay does not count against the
    // network.
    health.note_majority(START, SECOND_US);
    assert_eq!(health.majority_us, 0);
}

/// Stalls the process for 90% of two seconds. `queued` is the part of each pause spent waiting for
/// a CPU.
fn starve(health: &mut Health, queued: Time) -> Now {
    for pause in 1..=4 {
        let now = START + pause * 500 * MS;
        let used = CpuUsage { queued: pause * queued, runs: pause, ..CpuUsage::default() };
        health.woke(now, now - 450 * MS, used);
        assert_eq!(health.too_slow_reason(now).is_some(), pause > 1);
    }
    Now { mono_us: START + 2 * SECOND_US, wall_ms: 0 }
}

#[test]
fn pauses_are_forgotten_while_the_disk_is_busy() {
    let mut health = health();
    let began = starve(&mut health, 0).mono_us;
    assert!(health.process.stalled_us() >= HEALTHY_STALLS_US, "{health:?}");
    for tick in 1..=1200 {
        let due = began + tick * 50 * MS;
        health.record_disk_wait(due - MS);
        health.woke(due, due, CpuUsage::default());
    }
    assert!(health.process.stalled_us() < HEALTHY_STALLS_US, "{health:?}");
}

#[test]
fn cpu_starved_leader_rejects_cpu_starved_successor() {
    let take_over = |queued: Time| {
        let mut health = health();
        let now = starve(&mut health, queued);
        for (peer, queued_us) in [(2, 10), (3, 300)] {
            health.reported(
                now,
                NodeId(peer),
                ServerLatency { queued_us, ..ServerLatency::default() },
            );
        }
        [2, 3].map(|peer| health.is_healthy(now.mono_us, NodeId(peer), Trouble::SlowCpu))
    };
    assert_eq!(take_over(450 * MS), [true, false], "it waits for a processor, and so does srv-3");
    assert_eq!(take_over(0), [true, true], "it was suspended, and they are not");
}

#[test]
fn idle_server_detects_cpu_contention() {
    let mut health = health();
    let mut used = CpuUsage::default();
    let mut now = START;
    let mut pass = |seconds: u32, each_us: Time| {
        for _ in 0..seconds * 20 {
            now += 50 * MS;
            used = CpuUsage {
                run_us: used.run_us + 100,
                queued: used.queued + 5 * each_us,
                runs: used.runs + 5,
            };
            health.woke(now, now, used);
        }
        health.process.queued_us()
    };
    assert!(pass(60, 10) < 20);
    assert!(pass(1, 500) >= OVERLOADED_WAIT_US);
    assert!(pass(60, 500) >= OVERLOADED_WAIT_US);
    assert!(pass(5, 10) >= OVERLOADED_WAIT_US, "a crowd may only pause");
    assert!(pass(60, 10) < OVERLOADED_WAIT_US);
}

#[test]
fn slow_average_write_time_marks_disk_slow() {
    let mut health = health();
    let mut now = START;
    let mut sync = |health: &mut Health, took: Time, average: u64| {
        health.set_write_start(Some(now));
        now += took;
        health.synced(now, Duration::from_millis(average));
        (health.too_slow_reason(now), health.slow_for_long(now))
    };
    let slow = Some(Trouble::SlowDisk);
    assert_eq!(sync(&mut health, 200 * MS, 40), (None, None));
    assert_eq!(sync(&mut health, 200 * MS, 60), (slow, None));
    assert_eq!(sync(&mut health, 10 * MS, 30), (slow, None));
    assert_eq!(sync(&mut health, REPORT_SLOW_AFTER_US, 100), (slow, slow));
    assert_eq!(sync(&mut health, MS, 20), (None, None));

    assert_eq!(sync(&mut health, 200 * MS, 60), (slow, None));
    assert_eq!(
        health.too_slow_reason(now + SECOND_US),
        None,
        "a disk without work may have recovered"
    );
}

#[test]
fn hanging_write_marks_disk_slow_before_it_completes() {
    let mut health = health();
    health.set_write_start(Some(START));
    assert_eq!(health.too_slow_reason(START + HANGING_US - 1), None);
    assert_eq!(health.too_slow_reason(START + HANGING_US), Some(Trouble::SlowDisk));
    assert_eq!(health.slow_for_long(START + REPORT_SLOW_AFTER_US), Some(Trouble::SlowDisk));
}

#[test]
fn a_pause_of_the_process_does_not_count_against_the_disk() {
    let mut health = health();
    let due = START + 50 * MS;
    let now = START + 800 * MS;
    health.set_write_start(Some(START));
    // The end of the write may be reported either before or after the timer fires.
    assert_eq!(health.pause_in_write(now, due).as_millis(), 750);
    health.woke(now, due, CpuUsage::default());
    assert_eq!(health.pause_in_write(now, now + 50 * MS).as_millis(), 750);
    assert_eq!(health.too_slow_reason(now), None);
    assert_eq!(health.too_slow_reason(now + HANGING_US), Some(Trouble::SlowDisk));

    health.set_write_start(Some(now));
    health.record_disk_wait(now + SECOND_US);
    let pause = health.pause_in_write(now + SECOND_US, now + 50 * MS);
    assert_eq!(pause, Duration::ZERO, "the loop itself has waited for the disk");
}

#[test]
fn clients_avoid_a_slow_server_for_some_seconds() {
    let mut health = health();
    health.set_write_start(Some(START));
    let slow_at = START + HANGING_US;
    assert_eq!([slow_at - 1, slow_at].map(|at| health.was_slow(at)), [false, true]);
    health.cancel_write_timing();
    let later = [slow_at + SECOND_US, slow_at + REPORT_SLOW_AFTER_US];
    assert_eq!(later.map(|at| health.was_slow(at)), [true, false]);
}

#[test]
fn only_healthy_peer_is_eligible_to_take_over() {
    let mut health = health();
    let now = Now { mono_us: START, wall_ms: 0 };
    let well = ServerLatency { sync_us: 300, ..ServerLatency::default() };
    health.reported(now, NodeId(2), well);
    health.reported(now, NodeId(3), ServerLatency { stalled_us: 50 * MS, ..well });
    health.reported(now, NodeId(4), ServerLatency { sync_us: 60 * MS, ..well });
    health.reported(now, NodeId(5), ServerLatency { majority_us: 15 * MS, ..well });
    let is_healthy = |id, at| health.is_healthy(at, NodeId(id), Trouble::SlowDisk);
    let well = [2, 3, 4, 5, 6].map(|id| is_healthy(id, START));
    assert_eq!(well, [true, false, false, false, false]);
    assert!(!is_healthy(2, START + 5 * SECOND_US), "its report is too old");
}

#[test]
fn slow_network_causes_transfer_only_to_faster_peer() {
    let mut health = health();
    let now = Now { mono_us: START, wall_ms: 0 };
    health.note_majority(START, 19 * MS);
    assert_eq!(health.too_slow_reason(START), None);
    health.note_majority(START, 40 * MS);
    assert_eq!(health.too_slow_reason(START + SLOW_NETWORK_FOR_US - 1), None);
    assert_eq!(health.too_slow_reason(START + SLOW_NETWORK_FOR_US), Some(Trouble::SlowNetwork));
    // Only pings can show that a peer's network is better, and their results expire quickly.
    let mut is_healthy = |after_ms, own_ms, majority_ms| {
        let at = START + after_ms * MS;
        health.pings.compare(at, NodeId(2), own_ms * MS, majority_ms * MS);
        health.reported(Now { mono_us: at, ..now }, NodeId(2), ServerLatency::default());
        health.is_healthy(at, NodeId(2), Trouble::SlowNetwork)
    };
    assert_eq!([0, 100, 200].map(|at| is_healthy(at, 40, 10)), [false, false, true]);
    assert!(!is_healthy(300, 40, 11), "a change gains little");
    assert_eq!([400, 600].map(|at| is_healthy(at, 20, 1)), [false, true]);
    assert!(!is_healthy(700, 19, 1), "it is not slow any more");
    assert_eq!([800, 9_000].map(|at| is_healthy(at, 40, 10)), [false, false], "nothing since then");
    let named = START + REPORT_SLOW_AFTER_US;
    health.note_majority(named, 12 * MS);
    assert_eq!(health.slow_for_long(named), Some(Trouble::SlowNetwork));
    health.note_majority(named, 9 * MS);
    assert_eq!(health.slow_for_long(named), None);
}

#[test]
fn peer_with_slow_links_is_ineligible_despite_fast_pings() {
    let mut health = health();
    let at = START + 200 * MS;
    health.pings.compare(START, NodeId(2), 80 * MS, 15 * MS);
    health.pings.compare(at, NodeId(2), 80 * MS, 15 * MS);
    for (majority_us, is_healthy) in [(MS, true), (30 * MS, false)] {
        let pace = ServerLatency { majority_us, ..ServerLatency::default() };
        health.reported(Now { mono_us: at, wall_ms: 0 }, NodeId(2), pace);
        assert_eq!(health.is_healthy(at, NodeId(2), Trouble::SlowNetwork), is_healthy);
    }
}

#[test]
fn leadership_does_not_oscillate() {
    let mut health = health();
    let hang = |health: &mut Health, at| {
        health.set_write_start(Some(at));
        health.reason_to_hand_over(at + SECOND_US)
    };
    let slow = Some(Trouble::SlowDisk);
    health.note_term(START, 3);
    assert_eq!(hang(&mut health, START), slow, "there was no leader before");
    // The server soon leads again and was already slow, so client load is not the cause.
    health.note_term(START + SECOND_US, 5);
    assert_eq!(health.reason_to_hand_over(START + SECOND_US), slow);
    // This time the server becomes slow only after taking over.
    health.cancel_write_timing();
    health.note_term(START + 2 * SECOND_US, 7);
    assert_eq!(hang(&mut health, START + 2 * SECOND_US), None);
    let settled = START + 2 * SECOND_US + SETTLED_AFTER_US;
    assert_eq!(health.reason_to_hand_over(settled), slow);
}
