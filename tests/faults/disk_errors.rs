//! Calls of the file system fail under three busy servers: each of write, sync, open, rename and
//! unlink, with each of 11 errors or a short write; once, for 2 s and for 8 s; on one server and on
//! all. No server ends for good, and no acknowledged write is lost. Within seconds of the end of the
//! trouble, all servers store again.
//!
//! Further tests fail each truncation, then some renames while a snapshot arrives, and refuse threads
//! until the servers panic. They also check what `up`, `status` and `stop` say meanwhile.
//!
//! `cargo test` plays a sample. All of them, from number 0 on, take about half an hour:
//! `STORE_DISK_ERRORS=0 cargo test --test faults each_error -- --nocapture`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use support::background::Background;
use support::cluster::PATIENCE;
use support::errors::{Call, Errors, Fault};
use support::load::{Load, Written};
use support::memcached::Connection;
use support::process::{Finished, run, store_program};
use support::trio::{SERVERS, Trio};
use support::{eventually, wait_for_log};

const EIO: i32 = 5;
const EAGAIN: i32 = 11;
const ENOSPC: i32 = 28;

/// EPERM, EINTR, EIO, EAGAIN, ENOMEM, EACCES, ENFILE, EMFILE, ENOSPC, EROFS,
/// EDQUOT; 0: a write takes half.
const ERRORS: [i32; 12] = [1, 4, EIO, EAGAIN, 12, 13, 23, 24, ENOSPC, 30, 122, 0];

/// The calls that a server makes all the time.
const CALLS: [Call; 5] = [Call::Write, Call::Sync, Call::Open, Call::Rename, Call::Unlink];

/// How long an error lasts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Lasts {
    Once,
    Seconds(u64),
}

/// One error at one call, on all servers or on the first.
#[derive(Clone, Copy, Hash, Debug)]
struct Case {
    errno: i32,
    call: Call,
    lasts: Lasts,
    path: &'static str,
}

impl Case {
    /// Whether it makes a server begin again.
    fn leaves_doubt(self) -> bool {
        self.call == Call::Sync || self.errno == EIO
    }
}

/// Every error at every call: once, for a moment, and for long.
fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for errno in ERRORS {
        for call in CALLS.into_iter().filter(|call| errno != 0 || *call == Call::Write) {
            for lasts in [Lasts::Once, Lasts::Seconds(2), Lasts::Seconds(8)] {
                for path in ["/srv-", "/srv-1/"] {
                    cases.push(Case { errno, call, lasts, path });
                }
            }
        }
    }
    cases
}

/// A writer at each server, and one that has the log grow by some megabytes a
/// second: segments and checkpoints come and go.
fn load(trio: &Trio) -> Vec<Load> {
    let keys = ["at-1", "at-2", "at-3"];
    let writers = trio.addresses().into_iter().zip(keys).map(|(at, keys)| Load::at(at, 1, keys));
    writers.chain([Load::bulk(trio.addresses()[1])]).collect()
}

/// Asserts that every server has what any of them has acknowledged.
fn assert_nothing_lost(trio: &Trio, load: Vec<Load>) {
    let written: Vec<Written> = load.into_iter().map(Load::finish).collect();
    trio.wait_until_level();
    for address in trio.addresses() {
        let mut server = Connection::open(address).unwrap();
        written.iter().for_each(|written| written.assert_all_there(&mut server));
    }
    println!("{:?} sets", written.iter().map(|one| one.acknowledged.len()).collect::<Vec<_>>());
}

fn pids(trio: &mut Trio) -> Vec<Option<u32>> {
    (0..SERVERS).map(|number| trio.pid(number)).collect()
}

#[test]
fn a_log_that_finds_no_room_for_a_moment_goes_on() {
    let mut trio = Trio::start_with_errors();
    let (before, load) = (pids(&mut trio), load(&trio));
    let calls = [Call::Write];
    let full = Fault { calls: &calls, errno: ENOSPC, times: None, path: "/log-file/" };
    trio.errors().fail(&full);
    std::thread::sleep(Duration::from_secs(2));
    assert!(trio.errors().hits() > 0);
    trio.errors().heal();
    trio.wait_for_service();
    assert_eq!(pids(&mut trio), before);
    assert_nothing_lost(&trio, load);
    for number in 0..SERVERS {
        let log = trio.log_text(number);
        let lines = log.matches("the log cannot be written: writes are refused").count();
        assert!(lines <= 2, "a line for each of its attempts: {log}");
        assert!(!log.contains("restarts "), "{log}");
    }
}

#[test]
fn each_error_at_each_call_heals() {
    let mut cases = cases();
    if let Ok(first) = std::env::var("STORE_DISK_ERRORS") {
        cases.drain(..first.parse::<usize>().expect("the number of the first case"));
    } else {
        // A sample that is the same each time, without what lasts for long.
        cases.retain(|case| case.lasts != Lasts::Seconds(8));
        cases.sort_by_cached_key(|case| {
            let mut hasher = DefaultHasher::new();
            case.hash(&mut hasher);
            hasher.finish()
        });
        cases.truncate(10);
    }
    let mut trio = Trio::start_with_errors();
    let load = load(&trio);
    for case in cases {
        let Case { errno, call, lasts, path } = case;
        let before = pids(&mut trio);
        let times = (lasts == Lasts::Once).then_some(1);
        trio.errors().fail(&Fault { calls: &[call], errno, times, path });
        match lasts {
            Lasts::Once => std::thread::sleep(Duration::from_millis(300)),
            Lasts::Seconds(seconds) => std::thread::sleep(Duration::from_secs(seconds)),
        }
        let hits = trio.errors().hits();
        trio.errors().heal();
        let healed = Instant::now();
        trio.wait_for_service();
        println!("{case:?}: {hits} calls failed, healed after {:?}", healed.elapsed());
        assert_eq!(pids(&mut trio), before, "{case:?}");
        if case.leaves_doubt() && hits > 0 {
            // Or the pauses would grow from case to case.
            for number in 0..SERVERS {
                trio.kill9(&[number]);
                trio.start_server(number);
            }
            trio.wait_for_service();
        }
    }
    assert_nothing_lost(&trio, load);
}

#[test]
fn a_server_whose_disk_fails_for_long_says_so_and_comes_back() {
    let mut trio = Trio::start_with_errors();
    let (before, load) = (pids(&mut trio), load(&trio));
    let calls = [Call::Write, Call::Sync];
    trio.errors().fail(&Fault { calls: &calls, errno: EIO, times: None, path: "/srv-1/log-file/" });
    let dir = trio.folder(0).parent().unwrap().display().to_string();
    let status = || run(store_program(), "/".as_ref(), &["status", "--dir", &dir]);
    eventually("it waits longer and longer", PATIENCE, || {
        let said = status().out;
        match said.contains("srv-1 restarts in") && said.contains("Input/output error") {
            true if trio.log_text(0).matches("restarts after").count() >= 4 => Ok(()),
            _ => Err(said),
        }
    });
    assert_eq!(pids(&mut trio), before, "it is the same process");
    trio.errors().heal();
    trio.wait_for_service();
    let said = status().out;
    assert!(!said.contains("restarts "), "{said}");
    assert_nothing_lost(&trio, load);
}

/// Whether any call has failed.
fn hits(trio: &Trio) -> Result<(), String> {
    if trio.errors().hits() > 0 { Ok(()) } else { Err("no call has failed".to_owned()) }
}

/// Where the log of a server begins, as it said with its last checkpoint.
fn log_begins(trio: &Trio, number: usize) -> u64 {
    let log = trio.log_text(number);
    let last = log.rsplit("log_from=").next().and_then(|rest| rest.split_whitespace().next());
    last.and_then(|index| index.parse().ok()).unwrap_or(0)
}

#[test]
fn a_snapshot_arrives_in_spite_of_errors() {
    let mut trio = Trio::start_with_errors();
    let load = load(&trio);
    trio.kill9(&[0]);
    let stats = Connection::open(trio.addresses()[1]).unwrap().stats().unwrap();
    let end: u64 = stats["raft_last_index"].parse().unwrap();
    eventually("the others' logs begin behind its own", PATIENCE, || {
        let begin = [1, 2].map(|number| log_begins(&trio, number));
        if begin.iter().all(|begin| *begin > end + 1) { Ok(()) } else { Err(format!("{begin:?}")) }
    });
    trio.errors().fail(&Fault {
        calls: &[Call::Truncate],
        errno: ENOSPC,
        times: None,
        path: "/srv-1/",
    });
    trio.start_server(0);
    eventually("it cannot be written", PATIENCE, || hits(&trio));
    trio.errors().fail(&Fault {
        calls: &[Call::Rename],
        errno: ENOSPC,
        times: Some(5),
        path: "/srv-1/keystore-file",
    });
    eventually("it cannot be put in its place", PATIENCE, || hits(&trio));
    assert_nothing_lost(&trio, load);
    let log = trio.log_text(0);
    assert!(log.contains("continuing with the snapshot"), "{log}");
}

/// Runs `store up` with all processes under the library.
fn up(cluster: &Background, errors: &Errors) -> Finished {
    let up =
        format!("{} {} up --ip {}", errors.prefix().join(" "), store_program(), cluster.lb.ip());
    let words: Vec<_> = up.split(' ').collect();
    run(words[0], cluster.cwd(), &words[1..])
}

/// Waits until `store status` says something, or says it no more.
fn wait_status(cluster: &Background, what: &str, says: bool) {
    eventually("it is what status says", PATIENCE, || {
        let said = cluster.store("status").out;
        if said.contains(what) == says { Ok(()) } else { Err(said) }
    });
}

#[test]
fn a_new_server_that_cannot_start_says_why_and_ends() {
    let (cluster, errors) = (Background::new(), Errors::new());
    let calls = [Call::Write];
    errors.fail(&Fault { calls: &calls, errno: ENOSPC, times: None, path: "/srv-1/identity" });
    up(&cluster, &errors)
        .expect(1)
        .complains("srv-1 did not start")
        .complains("No space left on device");
    assert_eq!(common::os::folder_lock::holder(&cluster.home().join("srv-1")), None);
}

#[test]
fn one_that_has_served_says_what_it_waits_for_and_comes() {
    let (cluster, errors) = (Background::new(), Errors::new());
    up(&cluster, &errors).expect(0);
    cluster.store("down").expect(0);
    let calls = [Call::Write];
    errors.fail(&Fault { calls: &calls, errno: ENOSPC, times: None, path: "/srv-1/log-file/" });
    let late = up(&cluster, &errors).expect(3);
    late.complains("srv-1 does not serve yet").complains("No space left on device");
    errors.heal();
    wait_status(&cluster, "restarts ", false);
    eventually("all three vote", PATIENCE, || {
        let said = cluster.store("status --wide").out;
        if said.matches(" voter ").count() == 3 { Ok(()) } else { Err(said) }
    });
}

#[test]
fn a_background_server_begins_again_until_it_is_stopped() {
    let (cluster, errors) = (Background::new(), Errors::new());
    up(&cluster, &errors).expect(0);
    let folder = cluster.home().join("srv-1");
    let pid = common::os::folder_lock::holder(&folder);
    assert!(pid.is_some());
    let load = Load::start(cluster.lb, 1);
    let calls = [Call::Sync];
    let broken = Fault { calls: &calls, errno: EIO, times: None, path: "/srv-1/log-file/" };
    errors.fail(&broken);
    wait_status(&cluster, "srv-1 restarts in", true);
    let again = ["restarts after a pause", "pause=800ms"];
    std::thread::scope(|scope| {
        let restarts = scope.spawn(|| wait_for_log(&folder, &again));
        while !restarts.is_finished() {
            assert_eq!(common::os::folder_lock::holder(&folder), pid, "it keeps its folder");
        }
    });
    errors.heal();
    wait_status(&cluster, "restarts ", false);
    assert_eq!(common::os::folder_lock::holder(&folder), pid, "it is the same process");
    errors.fail(&broken);
    wait_status(&cluster, "srv-1 restarts in", true);
    cluster.store("stop srv-1").expect(0);
    errors.heal();
    wait_status(&cluster, "restarts ", false);
    assert_eq!(common::os::folder_lock::holder(&folder), None, "it stays down");
    load.finish();
}

#[test]
fn one_that_is_removed_while_it_waits_to_restart_stays_out() {
    let (cluster, errors) = (Background::new(), Errors::new());
    up(&cluster, &errors).expect(0);
    let folder = cluster.home().join("srv-1");
    let load = Load::start(cluster.lb, 1);
    errors.fail(&Fault { calls: &[Call::Sync], errno: EIO, times: None, path: "/srv-1/log-file/" });
    wait_status(&cluster, "srv-1 restarts in", true);
    cluster.store("removesrv srv-1").expect(0);
    errors.heal();
    eventually("its process ends", PATIENCE, || match common::os::folder_lock::holder(&folder) {
        Some(pid) => Err(format!("{pid}: {}", cluster.store("status").out)),
        None => Ok(()),
    });
    load.finish();
}

/// A server starts that thread after five seconds, when it reads the cluster key again.
fn has_thread_for_files(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let mut names = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")));
    names.any(|name| name.starts_with("tokio-"))
}

#[test]
fn a_server_that_panics_begins_again() {
    let mut trio = Trio::start_with_errors();
    let before = pids(&mut trio);
    // The first checkpoint needs a thread: the runtime panics without one.
    trio.errors().fail(&Fault { calls: &[Call::Thread], errno: EAGAIN, times: None, path: "" });
    if before.iter().flatten().any(|pid| has_thread_for_files(*pid)) {
        panic!("the start took so long that a server needs no new thread");
    }
    let load = load(&trio);
    eventually("all have panicked", PATIENCE, || {
        let logs: Vec<_> = (0..SERVERS).map(|number| trio.log_text(number)).collect();
        let panicked = |log: &String| log.contains("panicked at") && log.contains("restarts ");
        if logs.iter().all(panicked) { Ok(()) } else { Err(logs.join("\n")) }
    });
    trio.errors().heal();
    trio.wait_for_service();
    assert_eq!(pids(&mut trio), before);
    assert_nothing_lost(&trio, load);
}
