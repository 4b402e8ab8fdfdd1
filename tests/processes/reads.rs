//! Tests that reads through a load balancer take one round trip as long as a majority responds.

use nix::sys::signal::Signal;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::process::signal;
use support::resp::Redis;

fn one_trip_reads(lb: &mut Connection) -> u64 {
    let lines = lb.ask_until("stats connections\r\n", "END").unwrap();
    let count = lines.iter().find_map(|line| line.strip_prefix("STAT one_trip_reads "));
    count.unwrap().parse().unwrap()
}

/// Waits until a read in each protocol has returned `value` after one round trip.
fn read_in_one_trip(cluster: &TestCluster, value: &str) {
    let mut memcached = Connection::open(cluster.lb_client()).unwrap();
    let mut redis = Redis::open(cluster.lb_client()).unwrap();
    eventually("the value is stored", PATIENCE, || {
        let stored = memcached.set("k", value).unwrap();
        if stored == "STORED" { Ok(()) } else { Err(stored) }
    });
    eventually("both reads take one trip", PATIENCE, || {
        let before = one_trip_reads(&mut memcached);
        let lines = memcached.get("k");
        let reply = redis.ask("GET k");
        match one_trip_reads(&mut memcached) - before {
            2 => {
                assert_eq!(lines.unwrap().unwrap(), value);
                assert!(reply.contains(value), "{reply}");
                Ok(())
            }
            fewer => Err(format!("{fewer} of 2 reads took one trip")),
        }
    });
}

#[test]
fn reads_take_one_round_trip_despite_a_frozen_follower_or_failover() {
    let mut cluster = TestCluster::start(3);
    read_in_one_trip(&cluster, "short");
    read_in_one_trip(&cluster, &"longer-than-a-datagram".repeat(100));
    let leader = cluster.wait_for_leader(PATIENCE);
    for follower in cluster.running().into_iter().filter(|name| *name != leader) {
        let pid = cluster.server(&follower).pid();
        signal(pid, Signal::SIGSTOP);
        read_in_one_trip(&cluster, &follower);
        signal(pid, Signal::SIGCONT);
    }
    cluster.kill9(&leader);
    read_in_one_trip(&cluster, "afterwards");
}
