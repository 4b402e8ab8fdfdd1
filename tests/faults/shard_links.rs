//! Tests how long forwarded requests pause when the host through which a shard is reached fails.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use host::data_dir::DataDir;
use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::PATIENCE;
use support::process::signal;
use support::resp::Redis;
use support::{eventually, places};

/// Rails's cache has the shortest default timeout of the tested clients.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

#[test]
fn forwarded_requests_outlast_a_frozen_or_killed_load_balancer() {
    let home = Background::with(places::several(2));
    let ip = home.lb.ip();
    home.store(&format!("up --servers 1 --ip {ip}")).expect(0);
    home.store("up --shards 2").expect(0);
    home.store("shards move --database 0 --to 2").expect(0);
    home.store("addlb --dir store-data/shard-2 --name lb-2 --cport 5014 --sport 5013").expect(0);
    eventually("the first shard knows both hosts", PATIENCE, || {
        let status = home.store("status --json").out;
        status.contains(&SocketAddr::new(ip, 5014).to_string()).ok_or(status)
    });
    let second = DataDir::at(&home.home().join("shard-2")).unwrap().load_balancers().unwrap();
    let [linked, other] = [0, 1].map(|index| second[index].0.running_pid().unwrap());

    let mut client = Redis::open(home.lb).unwrap();
    let mut count = 0;
    let mut increment_for_two_seconds = || {
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(2) {
            let sent = Instant::now();
            count += 1;
            assert_eq!(client.ask("INCR count"), format!(":{count}"));
            assert!(sent.elapsed() < CLIENT_TIMEOUT, "a request took {:?}", sent.elapsed());
        }
    };
    increment_for_two_seconds();
    signal(linked, Signal::SIGSTOP);
    increment_for_two_seconds();
    signal(linked, Signal::SIGCONT);
    increment_for_two_seconds();
    signal(other, Signal::SIGKILL);
    increment_for_two_seconds();
}
