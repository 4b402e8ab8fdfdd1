//! Injects file system errors under the [workload](crate::workload). Each of write, sync, open,
//! rename and unlink fails with each of 11 errors or a short write: once, for 2 s and for 8 s, on
//! one server and on all three. No server may exit permanently. Afterwards, all servers must accept
//! writes again, and their data must match the replies that clients received.
//!
//! Other tests fail each truncation, fail some renames while a snapshot arrives, and fail thread
//! creation until the servers panic. They also check what `up`, `status` and `stop` report.
//!
//! Only a sample runs by default. `STORE_DISK_ERRORS=0` runs all cases starting at number 0, which
//! takes about half an hour.

use std::time::{Duration, Instant};

use nix::libc::{EACCES, EAGAIN, EDQUOT, EINTR, EIO, EMFILE, ENFILE, ENOMEM, ENOSPC, EPERM, EROFS};
use support::background::Background;
use support::cluster::PATIENCE;
use support::errors::{Call, Errors, Fault};
use support::memcached::Connection;
use support::process::{Finished, run, store_program};
use support::trio::{SERVERS, Trio};
use support::{eventually, wait_for_log};

use crate::options::FREQUENT_CHECKPOINTS;
use crate::workload::Workload;

/// No error: a write takes half of its bytes.
const SHORT: i32 = 0;

const ERRORS: [i32; 12] =
    [EPERM, EINTR, EIO, EAGAIN, ENOMEM, EACCES, ENFILE, EMFILE, ENOSPC, EROFS, EDQUOT, SHORT];

/// The calls that a server makes all the time, if its checkpoints are frequent.
const CALLS: [Call; 5] = [Call::Write, Call::Sync, Call::Open, Call::Rename, Call::Unlink];

/// What the paths of the failing files contain.
const ALL_SERVERS: &str = "/srv-";
const FIRST_SERVER: &str = "/srv-1/";

/// How long an error lasts.
#[derive(Clone, Copy, Debug)]
enum Lasts {
    Once,
    Seconds(u64),
}

/// One error at one call, on all servers or on the first.
#[derive(Clone, Copy, Debug)]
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
        for call in CALLS.into_iter().filter(|call| errno != SHORT || *call == Call::Write) {
            for lasts in [Lasts::Once, Lasts::Seconds(2), Lasts::Seconds(8)] {
                for path in [ALL_SERVERS, FIRST_SERVER] {
                    cases.push(Case { errno, call, lasts, path });
                }
            }
        }
    }
    cases
}

/// Each call fails once and for a moment, on one server and on all.
const SAMPLE: [Case; 10] = [
    Case { errno: EIO, call: Call::Write, lasts: Lasts::Once, path: FIRST_SERVER },
    Case { errno: SHORT, call: Call::Write, lasts: Lasts::Seconds(2), path: ALL_SERVERS },
    Case { errno: ENOSPC, call: Call::Sync, lasts: Lasts::Once, path: FIRST_SERVER },
    Case { errno: EIO, call: Call::Sync, lasts: Lasts::Seconds(2), path: ALL_SERVERS },
    Case { errno: EINTR, call: Call::Open, lasts: Lasts::Once, path: FIRST_SERVER },
    Case { errno: EMFILE, call: Call::Open, lasts: Lasts::Seconds(2), path: ALL_SERVERS },
    Case { errno: EDQUOT, call: Call::Rename, lasts: Lasts::Once, path: ALL_SERVERS },
    Case { errno: EROFS, call: Call::Rename, lasts: Lasts::Seconds(2), path: FIRST_SERVER },
    Case { errno: EPERM, call: Call::Unlink, lasts: Lasts::Once, path: ALL_SERVERS },
    Case { errno: EACCES, call: Call::Unlink, lasts: Lasts::Seconds(2), path: FIRST_SERVER },
];

/// Runs `faults` under a workload at every server, and checks what each of them holds then.
#[track_caller]
fn under_load(trio: &mut Trio, faults: impl FnOnce(&mut Trio)) {
    let mut workload = Workload::start(&trio.addresses());
    workload.during(|| faults(trio)).unwrap();
    trio.wait_until_level();
    workload.check(&trio.addresses()).unwrap();
    println!("{workload}");
}

/// Waits until the current fault has made a call fail.
#[track_caller]
fn wait_for_hit(trio: &Trio) {
    eventually("a call fails", PATIENCE, || match trio.errors().hits() {
        0 => Err("no server has made one".to_owned()),
        _ => Ok(()),
    });
}

fn pids(trio: &mut Trio) -> Vec<Option<u32>> {
    (0..SERVERS).map(|number| trio.pid(number)).collect()
}

/// Makes the calls fail, and then waits until the same processes store again.
fn play(trio: &mut Trio, case: Case) {
    println!("{case:?}");
    let Case { errno, call, lasts, path } = case;
    let before = pids(trio);
    let times = matches!(lasts, Lasts::Once).then_some(1);
    trio.errors().fail(&Fault { calls: &[call], errno, times, path });
    wait_for_hit(trio);
    std::thread::sleep(match lasts {
        Lasts::Once => Duration::from_millis(300),
        Lasts::Seconds(seconds) => Duration::from_secs(seconds),
    });
    trio.errors().heal();
    let healed = Instant::now();
    trio.wait_for_service();
    println!("  {} calls failed, healed after {:?}", trio.errors().hits(), healed.elapsed());
    assert_eq!(pids(trio), before, "{case:?}");
    if case.leaves_doubt() {
        // Or the pauses before a restart would grow from case to case.
        for number in 0..SERVERS {
            trio.kill9(&[number]);
            trio.start_server(number);
        }
        trio.wait_for_service();
    }
}

#[test]
fn log_survives_a_briefly_full_disk_without_a_restart() {
    let mut trio = Trio::start_with_errors("");
    let full =
        Case { errno: ENOSPC, call: Call::Write, lasts: Lasts::Seconds(2), path: "/log-file/" };
    under_load(&mut trio, |trio| play(trio, full));
    for number in 0..SERVERS {
        let log = trio.log_text(number);
        let lines = log.matches("the log cannot be written: writes are refused").count();
        assert!(lines <= 2, "a line for each of its attempts: {log}");
        assert!(!log.contains("restarts "), "{log}");
    }
}

#[test]
fn servers_recover_from_each_error_in_each_call() {
    let cases = match std::env::var("STORE_DISK_ERRORS") {
        Ok(first) => cases().split_off(first.parse().expect("the number of the first case")),
        Err(_) => SAMPLE.to_vec(),
    };
    // Checkpoints get rarer as the data grow, so a long run takes new clusters.
    for cases in cases.chunks(SAMPLE.len()) {
        let mut trio = Trio::start_with_errors(FREQUENT_CHECKPOINTS);
        under_load(&mut trio, |trio| cases.iter().for_each(|&case| play(trio, case)));
    }
}

#[test]
fn server_reports_a_long_disk_failure_and_recovers() {
    under_load(&mut Trio::start_with_errors(""), |trio| {
        let before = pids(trio);
        let calls = [Call::Write, Call::Sync];
        trio.errors().fail(&Fault {
            calls: &calls,
            errno: EIO,
            times: None,
            path: "/srv-1/log-file/",
        });
        let dir = trio.folder(0).parent().unwrap().display().to_string();
        let status = || run(store_program(), "/".as_ref(), &["status", "--dir", &dir]);
        eventually("it waits longer and longer", PATIENCE, || {
            let said = status().out;
            match said.contains("srv-1 restarts in") && said.contains("Input/output error") {
                true if trio.log_text(0).matches("restarts after").count() >= 4 => Ok(()),
                _ => Err(said),
            }
        });
        assert_eq!(pids(trio), before, "it is the same process");
        trio.errors().heal();
        trio.wait_for_service();
        let said = status().out;
        assert!(!said.contains("restarts "), "{said}");
    });
}

/// Where the log of a server begins, as it said with its last checkpoint.
fn log_begins(trio: &Trio, number: usize) -> u64 {
    let log = trio.log_text(number);
    let last = log.rsplit("log_from=").next().and_then(|rest| rest.split_whitespace().next());
    last.and_then(|index| index.parse().ok()).unwrap_or(0)
}

#[test]
fn snapshot_is_installed_despite_rename_errors() {
    let mut trio = Trio::start_with_errors(FREQUENT_CHECKPOINTS);
    under_load(&mut trio, |trio| {
        trio.kill9(&[0]);
        let stats = Connection::open(trio.addresses()[1]).unwrap().stats().unwrap();
        let end: u64 = stats["raft_last_index"].parse().unwrap();
        eventually("the others' logs begin behind its own", PATIENCE, || {
            let begin = [1, 2].map(|number| log_begins(trio, number));
            if begin.iter().all(|begin| *begin > end + 1) {
                Ok(())
            } else {
                Err(format!("{begin:?}"))
            }
        });
        trio.errors().fail(&Fault {
            calls: &[Call::Truncate],
            errno: ENOSPC,
            times: None,
            path: "/srv-1/",
        });
        trio.start_server(0);
        wait_for_hit(trio);
        trio.errors().fail(&Fault {
            calls: &[Call::Rename],
            errno: ENOSPC,
            times: Some(5),
            path: "/srv-1/keystore-file",
        });
        wait_for_hit(trio);
    });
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
fn new_server_that_cannot_start_reports_why_and_exits() {
    let cluster = Background::new();
    let errors = Errors::build();
    let calls = [Call::Write];
    errors.fail(&Fault { calls: &calls, errno: ENOSPC, times: None, path: "/srv-1/identity" });
    up(&cluster, &errors)
        .expect(1)
        .complains("srv-1 did not start")
        .complains("No space left on device");
    assert_eq!(base::os::folder_lock::holder(&cluster.home().join("srv-1")), None);
}

#[test]
fn existing_server_reports_a_disk_error_at_startup_and_recovers() {
    let cluster = Background::new();
    let errors = Errors::build();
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
fn background_server_keeps_restarting_until_stopped() {
    let cluster = Background::new();
    let errors = Errors::build();
    up(&cluster, &errors).expect(0);
    let folder = cluster.home().join("srv-1");
    let pid = base::os::folder_lock::holder(&folder);
    assert!(pid.is_some());
    let mut workload = Workload::start(&[cluster.lb]);
    let faults = || {
        let calls = [Call::Sync];
        let broken = Fault { calls: &calls, errno: EIO, times: None, path: "/srv-1/log-file/" };
        errors.fail(&broken);
        wait_status(&cluster, "srv-1 restarts in", true);
        let again = ["restarts after a pause", "pause=800ms"];
        std::thread::scope(|scope| {
            let restarts = scope.spawn(|| wait_for_log(&folder, &again));
            while !restarts.is_finished() {
                assert_eq!(base::os::folder_lock::holder(&folder), pid, "it keeps its directory");
            }
        });
        errors.heal();
        wait_status(&cluster, "restarts ", false);
        assert_eq!(base::os::folder_lock::holder(&folder), pid, "it is the same process");
        errors.fail(&broken);
        wait_status(&cluster, "srv-1 restarts in", true);
        cluster.store("stop srv-1").expect(0);
        errors.heal();
        wait_status(&cluster, "restarts ", false);
        assert_eq!(base::os::folder_lock::holder(&folder), None, "it stays down");
    };
    workload.during(faults).unwrap();
    workload.check(&[cluster.lb]).unwrap();
}

#[test]
fn server_removed_while_waiting_to_restart_exits() {
    let cluster = Background::new();
    let errors = Errors::build();
    up(&cluster, &errors).expect(0);
    let folder = cluster.home().join("srv-1");
    let mut workload = Workload::start(&[cluster.lb]);
    let faults = || {
        errors.fail(&Fault {
            calls: &[Call::Sync],
            errno: EIO,
            times: None,
            path: "/srv-1/log-file/",
        });
        wait_status(&cluster, "srv-1 restarts in", true);
        cluster.store("removesrv srv-1").expect(0);
        errors.heal();
        eventually("its process ends", PATIENCE, || match base::os::folder_lock::holder(&folder) {
            Some(pid) => Err(format!("{pid}: {}", cluster.store("status").out)),
            None => Ok(()),
        });
    };
    workload.during(faults).unwrap();
    workload.check(&[cluster.lb]).unwrap();
}

/// A server starts that thread after five seconds, when it reads the cluster key again.
fn has_thread_for_files(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let mut names = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")));
    names.any(|name| name.starts_with("tokio-"))
}

#[test]
fn server_restarts_after_a_panic() {
    let mut trio = Trio::start_with_errors(FREQUENT_CHECKPOINTS);
    let before = pids(&mut trio);
    // The first checkpoint needs a thread: the runtime panics without one.
    trio.errors().fail(&Fault { calls: &[Call::Thread], errno: EAGAIN, times: None, path: "" });
    let has_thread = before.iter().flatten().any(|pid| has_thread_for_files(*pid));
    assert!(!has_thread, "the start took so long that a server needs no new thread");
    let mut workload = Workload::new(&trio.addresses());
    let faults = || {
        eventually("all have panicked", PATIENCE, || {
            let logs: Vec<_> = (0..SERVERS).map(|number| trio.log_text(number)).collect();
            let panicked = |log: &String| log.contains("panicked at") && log.contains("restarts ");
            if logs.iter().all(panicked) { Ok(()) } else { Err(logs.join("\n")) }
        });
        trio.errors().heal();
    };
    workload.during(faults).unwrap();
    assert_eq!(pids(&mut trio), before);
    trio.wait_until_level();
    workload.check(&trio.addresses()).unwrap();
}
