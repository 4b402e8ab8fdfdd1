//! Tests that deadlines count only time without progress.

use super::once::{counting, fail_over};
use super::*;

impl Cluster {
    /// Simulates long-running work on a server for `time_ms`.
    fn work_ms(&mut self, id: u64, time_ms: u64) {
        for _ in 0..time_ms.div_ceil(100) {
            let now = self.now();
            self.driver(id).local.note_progress(now);
            self.advance_ms(100);
        }
    }
}

#[test]
fn a_repeated_pipeline_may_take_longer_than_a_deadline() {
    const COUNT: usize = 250;
    let mut cluster = counting();
    cluster.command(1, &format!("set k {}x", "\0".repeat(999_999))).is("+OK");
    cluster.slow_transactions();
    cluster.hold(Kind::Reply);
    let slow = "bitpos k 1; bitpos k 1; incr n";
    let answer = cluster.hand_over(3, transactions::batch(&[slow; COUNT].join(", ")), |batch| {
        let whole = std::mem::replace(batch, frontend::Batch::detached(Vec::new()));
        *batch = whole.with_time_limit(std::time::Duration::from_millis(100));
    });
    cluster.run();
    fail_over(&mut cluster);
    cluster.advance_ms(150);
    answer.expect_none();
    cluster.advance_ms(20_000);
    let replies: Vec<_> = (1..=COUNT).map(|n| format!("*3 :7999993 :7999993 :{n}")).collect();
    answer.is(&replies.join(" "));
}

#[test]
fn work_without_leader_does_not_extend_deadlines() {
    let mut cluster = counting();
    cluster.isolate(3);
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    let answer = cluster.play(3, &set("k", "v"));
    cluster.work_ms(3, PAST_THE_DEADLINE_MS);
    answer.expect(NO_LEADER);
}

#[test]
fn explicit_time_limit_is_extended_only_briefly_while_log_is_stuck() {
    let mut cluster = Cluster::led(1);
    cluster.slow_disk(1);
    let answer =
        cluster.hand_over(1, transactions::batch("incr n"), |batch| batch.waits_for_disk = false);
    cluster.work_ms(1, PAST_THE_DEADLINE_MS);
    answer.expect_none();
    cluster.work_ms(1, 1000);
    answer.is("-UNKNOWN timeout, outcome unknown");
}

#[test]
fn slow_disks_delay_reply_instead_of_failing_it() {
    for servers in [1, 3] {
        let mut cluster = Cluster::led(servers);
        (1..=servers).for_each(|id| cluster.slow_disk(id));
        let answer = cluster.play(1, &set("k", "v"));
        cluster.advance_ms(3 * PAST_THE_DEADLINE_MS);
        answer.expect_none();
        (1..=servers).for_each(|id| cluster.sync(id));
        answer.is("STORED");
    }
}

#[test]
fn write_on_hanging_disk_eventually_times_out() {
    let mut cluster = Cluster::led(1);
    cluster.slow_disk(1);
    let answer = cluster.play(1, &set("k", "v"));
    cluster.work_ms(1, frontend::MAX_PAUSE.as_millis() as u64);
    answer.expect_none();
    cluster.work_ms(1, PAST_THE_DEADLINE_MS + 100);
    answer.expect(UNKNOWN);
}
