//! Tests that one of three hosts keeps its vote when it is down for longer than the default
//! `--dead-after`.

use std::time::Duration;

use crate::voters::Hosts;

#[test]
fn host_keeps_its_vote_after_33_seconds_of_downtime() {
    let (mut hosts, [a, b, c]) = Hosts::start();
    hosts.kill(c);
    std::thread::sleep(Duration::from_secs(33));
    hosts.write(a, 1);
    hosts.kill(b);
    hosts.start_host(c);
    hosts.host(c).wait_until_ready();
    hosts.write(a, 1);
}
