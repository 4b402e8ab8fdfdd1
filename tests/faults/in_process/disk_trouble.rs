//! Tests running servers whose disks become full, slow or broken.

use std::time::{Duration, Instant};

use server::NeedsRestart;
use storage::files::faults::{Errno, Faults, Kind};

use super::{Trio, eventually};

const FULL: &str = "SERVER_ERROR disk full, not executed";
const NOT_LOGGED: &str = "SERVER_ERROR log cannot be written, not executed";

/// Three servers and their disks.
fn trio() -> (Trio, Vec<Faults>) {
    let mut disks = Vec::new();
    let trio = Trio::start(|_, home| disks.push(Faults::watch(home)));
    (trio, disks)
}

fn others(id: u64) -> Vec<u64> {
    (1..=3).filter(|other| *other != id).collect()
}

fn large(number: usize) -> String {
    format!("{number:08}").repeat(32 * 1024)
}

#[test]
fn leadership_moves_to_a_server_with_disk_space() {
    let (trio, disks) = trio();
    let leader = trio.leader();
    let disk = &disks[leader as usize - 1];
    assert_eq!(trio.connect(leader).set("before", "1"), "STORED");
    disk.quota(Some(disk.used()));
    let mut refused = 0;
    let mut client = trio.connect(others(leader)[0]);
    eventually("somebody else leads and stores", || {
        let answer = client.set("large", &large(1));
        refused += usize::from(answer == FULL);
        answer == "STORED" && trio.leader() != leader
    });
    assert_eq!(trio.stat(leader, "trouble"), "disk-full");
    // Reads go on there.
    eventually("it reads", || trio.connect(leader).get("before") == "1");
    assert_eq!(trio.connect(leader).set("after", "2"), "STORED");
    disk.quota(None);
    eventually("it heals", || trio.stat(leader, "trouble") == "-");
    trio.wait_until_level();
    assert_eq!(trio.connect(leader).get("after"), "2");
}

#[test]
fn writes_are_refused_and_reads_continue_when_all_disks_are_full() {
    let (trio, disks) = trio();
    let leader = trio.leader();
    let mut client = trio.connect(leader);
    assert_eq!(client.set("key", "value"), "STORED");
    for disk in &disks {
        disk.quota(Some(disk.used()));
    }
    eventually("writes are refused", || client.set("large", &large(1)) == FULL);
    for _ in 0..20 {
        assert_eq!(client.set("large", &large(1)), FULL);
        assert_eq!(client.get("key"), "value");
    }
    for disk in &disks {
        disk.quota(None);
    }
    eventually("writes go on", || client.set("key", "new") == "STORED");
    eventually("all are well", || (1..=3).all(|id| trio.stat(id, "trouble") == "-"));
    trio.wait_until_level();
    assert_eq!(client.get("key"), "new");
}

#[test]
fn leader_refuses_writes_while_all_follower_disks_are_full() {
    let (trio, disks) = trio();
    let leader = trio.leader();
    let mut client = trio.connect(leader);
    assert_eq!(client.set("key", "value"), "STORED");
    let full = Vec::from_iter(others(leader).into_iter().map(|id| &disks[id as usize - 1]));
    for disk in &full {
        disk.quota(Some(disk.used()));
    }
    eventually("writes are refused", || client.set("large", &large(1)) == FULL);
    assert_eq!(client.get("key"), "value");
    full[0].quota(None);
    eventually("one follower is enough", || client.set("key", "new") == "STORED");
    full[1].quota(None);
    trio.wait_until_level();
}

#[test]
fn writes_are_refused_and_reads_continue_on_read_only_disks() {
    let (trio, disks) = trio();
    let leader = trio.leader();
    let mut client = trio.connect(leader);
    assert_eq!(client.set("key", "value"), "STORED");
    for disk in &disks {
        disk.read_only(true);
    }
    eventually("writes are refused", || client.set("key", "no") == NOT_LOGGED);
    for _ in 0..20 {
        assert_eq!(client.set("key", "no"), NOT_LOGGED);
        assert_eq!(client.get("key"), "value");
    }
    for disk in &disks {
        disk.read_only(false);
    }
    eventually("writes go on", || client.set("key", "new") == "STORED");
    eventually("all are well", || (1..=3).all(|id| trio.stat(id, "trouble") == "-"));
    trio.wait_until_level();
    assert_eq!(client.get("key"), "new");
}

/// The time that most sets do not exceed, with one disk slow by `by`.
fn time_of_most(slow: impl Fn(u64) -> u64, by: Duration) -> Duration {
    let (trio, disks) = trio();
    let leader = trio.leader();
    let mut client = trio.connect(leader);
    client.set("key", "value");
    let term = || trio.stat(leader, "raft_term").parse::<u64>().unwrap();
    let before = term();
    let slow = slow(leader);
    disks[slow as usize - 1].slow_sync(by);
    let mut times = Vec::new();
    for number in 0..40 {
        let began = Instant::now();
        assert_eq!(client.set("key", &number.to_string()), "STORED");
        times.push(began.elapsed());
    }
    // A leader may hand over, once.
    let elections = term() - before;
    assert!(elections <= u64::from(slow == leader), "{elections} because of a slow disk");
    for disk in &disks {
        disk.heal();
    }
    trio.wait_until_level();
    times.sort_unstable();
    // A busy machine may hold up a few.
    times[times.len() * 3 / 4]
}

#[test]
fn slow_leader_disk_does_not_delay_commits() {
    let by = Duration::from_millis(400);
    let most = time_of_most(|leader| leader, by);
    assert!(most < by / 2, "{most:?}");
}

#[test]
fn slow_follower_disk_does_not_delay_commits() {
    let by = Duration::from_millis(400);
    let most = time_of_most(|leader| others(leader)[0], by);
    assert!(most < by / 2, "{most:?}");
}

#[test]
fn failed_sync_stops_the_server_and_a_restart_recovers() {
    let (mut trio, disks) = trio();
    let leader = trio.leader();
    for broken in [others(leader)[0], leader] {
        trio.wait_until_level();
        // A server survives other failed syncs, such as that of a high-water file.
        let segment = trio.home(broken).join("log-file/0000000001.segment");
        disks[broken as usize - 1].fail_sync_of(&segment);
        let mut client = trio.connect(others(broken)[0]);
        eventually("a set goes on", || client.set("key", &broken.to_string()) == "STORED");
        let error = trio.end(broken).unwrap_err();
        assert!(error.downcast_ref::<NeedsRestart>().is_some(), "{error}");
        trio.run(broken);
        eventually("it is back", || trio.connect(broken).get("key") == broken.to_string());
    }
    trio.wait_until_level();
}

/// Each error that a wait may heal, what clients are told, and what `stats` says.
const WAITS: [(Errno, &str, &str); 10] = [
    (Errno::NoSpace, FULL, "disk-full"),
    (Errno::Quota, FULL, "over-quota"),
    (Errno::ReadOnly, NOT_LOGGED, "read-only"),
    (Errno::Files, NOT_LOGGED, "too-many-files"),
    (Errno::SystemFiles, NOT_LOGGED, "too-many-files"),
    (Errno::NoMemory, NOT_LOGGED, "no-memory"),
    (Errno::Interrupted, NOT_LOGGED, "disk-fails"),
    (Errno::Again, NOT_LOGGED, "disk-fails"),
    (Errno::Denied, NOT_LOGGED, "no-permission"),
    (Errno::NotPermitted, NOT_LOGGED, "no-permission"),
];

#[test]
fn each_log_write_error_is_reported_by_name_and_clears() {
    let (trio, disks) = trio();
    let mut client = trio.connect(trio.leader());
    assert_eq!(client.set("key", "value"), "STORED");
    for (errno, refusal, name) in WAITS {
        disks.iter().for_each(|disk| disk.fail(Kind::Write, 0, u64::MAX, errno));
        eventually("writes are refused", || client.set("other", "no") == refusal);
        assert_eq!(client.get("key"), "value", "{errno:?}");
        eventually("it has its name", || (1..=3).any(|id| trio.stat(id, "trouble") == name));
        disks.iter().for_each(Faults::heal);
        eventually("writes go on", || client.set("key", "value") == "STORED");
    }
    eventually("all are well", || (1..=3).all(|id| trio.stat(id, "trouble") == "-"));
    trio.wait_until_level();
}
