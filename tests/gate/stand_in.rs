//! The only tests of the repository in which `verdicts.rs` runs the gate. They use the real harness,
//! and go wrong as the variable `FAULT` says: `KIND` the first time only, `KIND always` every time.

#![allow(dead_code)]

mod deadline;
mod memcached;
mod missing;
mod waiting;

mod cluster {
    pub(crate) const PATIENCE: std::time::Duration = std::time::Duration::ZERO;
}

use std::io::{self, Write};
use std::net::TcpListener;
use std::{env, fs, thread};

/// Notes that a test is played. Returns its fault.
fn begin(test: &str) -> String {
    let played = env::var("PLAYED").unwrap();
    let is_first = !fs::read_to_string(&played).unwrap().lines().any(|line| line == test);
    let mut file = fs::File::options().append(true).open(played).unwrap();
    file.write_all(format!("{test}\n").as_bytes()).unwrap();
    let fault = env::var("FAULT").unwrap();
    match fault.strip_suffix(" always") {
        Some(fault) => fault.to_owned(),
        None if is_first => fault,
        None => String::new(),
    }
}

fn no_leader() {
    deadline::ready("a new cluster has a leader", || Err("none".to_owned()))
}

fn timed_out() -> io::Result<()> {
    Err(deadline::if_timed_out(io::ErrorKind::WouldBlock.into()))
}

fn lost_write() {
    assert_eq!(None, Some("acknowledged"), "a write is lost");
}

/// Asks a server that sends this much of its answer.
fn get_from(answer: &'static str) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = memcached::Connection::open(listener.local_addr().unwrap()).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    server.write_all(answer.as_bytes()).unwrap();
    client.get("key").unwrap();
}

#[test]
fn safety() {
    match begin("safety").as_str() {
        "lost write" => lost_write(),
        "replicas differ" => waiting::eventually("equal", cluster::PATIENCE, || Err(String::new())),
        "replicas differ, and the last look is late" => {
            let look = || timed_out().map_err(|error| format!("{error}\n{error:?}"));
            waiting::eventually("equal", cluster::PATIENCE, look);
        }
        "lost write beside a deadline" => thread::scope(|scope| {
            scope.spawn(lost_write);
            no_leader();
        }),
        "a node panics before a deadline" => {
            eprintln!("ERROR panicked at server/raft/src/log/mod.rs:1:1:\nan invariant is broken");
            no_leader();
        }
        "half an answer" => get_from("VALUE key 0 1\r\n"),
        "crash" => std::process::abort(),
        "hang" => loop {
            thread::park();
        },
        "skip" => drop(missing::has(&["no-such-program"], "a part")),
        "skip in a thread that nobody asks" => {
            drop(thread::spawn(|| write!(io::stderr(), "!! SKIPPED: a part")).join());
        }
        "no leader" | "deadline, and another test loses a write" => no_leader(),
        "no leader in a thread" => thread::scope(|scope| drop(scope.spawn(no_leader))),
        "no answer" => get_from(""),
        "" => {}
        other => unreachable!("{other}"),
    }
}

#[test]
fn other() {
    if begin("other") == "deadline, and another test loses a write" {
        lost_write();
    }
}
