//! Tests three servers on a disk that is actually full. Every kind of write must fail with a clear
//! error, reads must continue, and writes must resume automatically once there is space. A crash in
//! the meantime must lose nothing.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;
use support::resp::Redis;
use support::trio::{SERVERS, Trio};

use crate::workload::Workload;

/// All three servers share it. The segments of a log double up to 16 MiB, and the next one is made
/// ahead. So each time that the disk gets full, a log may still grow by 32 MiB.
const DISK_MIB: u32 = 384;

/// Writes resume within this time once there is room.
const HEALED: Duration = Duration::from_secs(5);

/// How often the servers have found room for their logs again.
fn recoveries(trio: &Trio) -> usize {
    let logs = String::from_iter((0..SERVERS).map(|number| trio.log_text(number)));
    logs.matches("the log can be written again").count() + logs.matches("has room again").count()
}

/// Reads a key by memcached's protocol, which the check of the workload does not use.
fn read(server: SocketAddr) -> Result<Option<String>, String> {
    let value = Connection::open(server).and_then(|mut connection| connection.get("color"));
    value.map_err(|error| error.to_string())
}

/// Overwrites a key once. That takes room only in the logs.
fn overwrite(server: SocketAddr) -> String {
    Connection::open(server).unwrap().set("filler", &"f".repeat(100_000)).unwrap()
}

/// Uses up the segments that the logs have prepared.
fn fill_logs(server: SocketAddr) {
    assert!((0..10_000).any(|_| overwrite(server).contains("disk full")), "the logs get full");
}

#[test]
fn full_disk_rejects_writes_serves_reads_and_recovers() {
    let Some(mut trio) = Trio::start_on_small_disk(DISK_MIB) else { return };
    let servers = trio.addresses();
    assert_eq!(Connection::open(servers[0]).unwrap().set("color", "blue").unwrap(), "STORED");
    assert_eq!(overwrite(servers[0]), "STORED");
    let mut workload = Workload::start(&servers);
    let term = |server| Connection::open(server).unwrap().stats().unwrap()["raft_term"].clone();
    for _ in 0..2 {
        trio.disk().keep_full(|| {
            for attempts in 1.. {
                // Count recoveries first: a leader refuses writes until it hears of a follower's.
                let before = (servers.map(term), recoveries(&trio));
                fill_logs(servers[0]);
                for refusal in workload.write_until_refused().unwrap() {
                    assert!(refusal.contains("disk full"), "{refusal}");
                }
                workload.check(&servers).unwrap();
                for server in servers {
                    assert_eq!(read(server).unwrap().as_deref(), Some("blue"));
                }
                let infos =
                    servers.map(|server| Redis::open(server).unwrap().ask("INFO persistence"));
                if infos.concat().contains("aof_last_write_status:err") {
                    break;
                }
                // A leader with a full log hands over, and the log of the next may still have room.
                // And when one server gives up its reserve or old segments, the others can use that room.
                let has_reason = (servers.map(term), recoveries(&trio)) != before;
                assert!(has_reason && attempts < 3 * SERVERS, "{infos:?}");
            }
        });

        trio.disk().free();
        let freed = Instant::now();
        trio.wait_for_service();
        assert!(freed.elapsed() < HEALED, "writes resume after {:?}", freed.elapsed());
        workload.write_round().unwrap();
    }
    trio.wait_until_level();
    workload.check(&servers).unwrap();

    trio.disk().fill();
    trio.kill9(&[0, 1, 2]);
    (0..SERVERS).for_each(|number| trio.start_server(number));
    for server in servers {
        eventually("a server starts on a full disk, and serves reads", PATIENCE, || read(server));
    }
    workload.check(&servers).unwrap();
    trio.disk().free();
    workload.write_round().unwrap();
    println!("{workload}");
    trio.wait_until_level();
    trio.stop();
}
