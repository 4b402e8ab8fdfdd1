//! Tests that a follow-up batch either takes effect after the preceding batch or is returned
//! unexecuted.

use frontend::LogPosition;

use super::transactions::batch;
use super::*;

impl Cluster {
    /// Returns the log place of the last batch that server 1 logged.
    fn log_place(&mut self) -> LogPosition {
        LogPosition { term: self.driver(1).node().term() }
    }

    fn follow_up(&mut self, place: LogPosition, text: &str) -> Answer {
        self.hand_over(1, batch(text), |batch| batch.follows = Some(place))
    }
}

impl Answer {
    #[track_caller]
    fn is_given_back(&self) {
        self.expect("");
        assert_eq!(self.left(), 1);
    }
}

#[test]
fn follow_up_write_is_pipelined_and_follow_up_read_is_returned() {
    let mut cluster = Cluster::led(3);
    let first = cluster.submit(1, "incr n");
    let place = cluster.log_place();
    let before = cluster.last_index(1);
    let second = cluster.follow_up(place, "incr n");
    assert_eq!(cluster.last_index(1), before + 1);
    cluster.follow_up(place, "get n").is_given_back();
    first.expect_none();
    cluster.run();
    first.is(":1");
    second.is(":2");
}

#[test]
fn follow_ups_of_lost_batch_are_returned() {
    let mut cluster = Cluster::led(3);
    cluster.isolate(1);
    let first = cluster.submit(1, "incr n");
    let place = cluster.log_place();
    let early = cluster.follow_up(place, "set n 50");
    cluster.run();
    cluster.elect(2);
    cluster.heal();
    cluster.advance_ms(200);
    first.is(":1");
    early.is_given_back();
    cluster.follow_up(place, "set n 60").is_given_back();
    cluster.command(2, "get n").is("$1 1");
}
