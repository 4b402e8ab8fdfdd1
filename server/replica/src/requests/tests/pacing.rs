//! Tests that the work budget limits the length of a turn, but does not slow down a server that has
//! nothing else to do. The clock stands still in these tests, so a request that waits for time to
//! pass is never answered.

use super::*;

/// More turns than any of these tests needs.
const MAX_TURNS: usize = 1000;

impl Cluster {
    /// Runs turns of the only server until all `answers` have arrived, and returns the number of
    /// turns. Fails if the server would sleep before that.
    fn count_turns(&mut self, answers: &[Answer]) -> usize {
        let now = self.now();
        for turns in 1..MAX_TURNS {
            self.driver(1).work_in_background(now);
            self.turn(1);
            if answers.iter().all(|answer| answer.text().is_some()) {
                return turns;
            }
            assert!(
                self.driver(1).poll_timeout() <= now.mono_us,
                "the server sleeps with work left"
            );
        }
        panic!("the requests are never answered");
    }
}

#[test]
fn heavy_transactions_take_several_turns_without_a_pause() {
    for command in ["bitcount big", "bitop not copy big", "sort list alpha limit 0 1"] {
        let mut cluster = Cluster::led(1);
        cluster.command(1, &format!("set big {}", "x".repeat(500_000))).is("+OK");
        cluster.command(1, &format!("rpush list{}", " element".repeat(1000))).is(":1000");
        let answers: Vec<_> = (0..200).map(|_| cluster.submit(1, command)).collect();
        assert!(cluster.count_turns(&answers) > 1, "{command}");
        assert!(answers.iter().all(|answer| answer.text().unwrap().starts_with([':', '*'])));
    }
}

#[test]
fn listing_pauses_between_slices_only_while_other_clients_are_active() {
    let mut cluster = Cluster::led(1);
    for part in 0..40 {
        let pairs: String = (0..500).map(|key| format!(" k{part}.{key} v")).collect();
        cluster.command(1, &format!("mset{pairs}")).is("+OK");
    }
    cluster.advance_ms(1000);
    let alone = cluster.play(1, "ml none/\r\n");
    assert!(cluster.count_turns(&[alone]) > 1);

    cluster.command(1, "get k0.0").is("$1 v");
    let beside_others = cluster.play(1, "ml k\r\n");
    let now = cluster.now();
    cluster.driver(1).work_in_background(now);
    cluster.turn(1);
    beside_others.expect_none();
    assert!(cluster.driver(1).poll_timeout() > now.mono_us);
}
