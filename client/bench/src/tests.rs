use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use clap::Parser;
use fake_server::{Act, Fake, refusing_address, reply};

use super::*;
use client_core::connection::access::Access;
use client_core::routing::router::Options;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    plan: Plan,
    #[command(flatten)]
    redis: RedisPlan,
    #[command(flatten)]
    shape: Shape,
}

fn plan(op: Operation, requests: u64) -> Plan {
    let line = "bench --ratio 0.5 -c 4 -d 20 --keys 10 --seed 7 --keep --no-prefill";
    let plan = Line::parse_from(line.split(' ')).plan;
    Plan { op, requests: Some(requests), ..plan }
}

/// Returns `plan` with prefilling enabled.
fn filled(plan: &Plan) -> Plan {
    Plan { prefill: true, no_prefill: false, ..plan.clone() }
}

/// Runs the plan to completion.
fn run(plan: &Plan, targets: Targets) -> Result<Results, Error> {
    super::run(plan, targets, &Ends::new())
}

fn at(address: SocketAddr) -> Targets {
    Targets::fixed(vec![address], Access::default())
}

#[test]
fn all_requests_are_counted() {
    for pipeline in [1, 7] {
        let store = Fake::store();
        let plan = Plan { pipeline, ..plan(Operation::Set, 100) };
        let report = run(&plan, at(store.address)).unwrap();
        assert_eq!((report.sets, report.gets, report.ops), (100, 0, 100));
        assert!(report.errors.is_empty() && report.ops_per_s > 0.0);
        assert_eq!(store.log().len(), 100);
    }
}

#[test]
fn a_load_without_a_count_ends_after_its_duration() {
    let store = Fake::store();
    let duration = Duration::from_millis(100);
    let plan =
        Plan { requests: None, duration, warmup: Some(Duration::ZERO), ..plan(Operation::Set, 0) };
    assert!(run(&plan, at(store.address)).unwrap().seconds >= duration.as_secs_f64());
}

#[test]
fn report_counts_hits_and_misses() {
    let store = Fake::store();
    let report = run(&plan(Operation::Get, 50), at(store.address)).unwrap();
    assert_eq!(report.hit_rate, Some(0.0));
    let report = run(&filled(&plan(Operation::Get, 50)), at(store.address)).unwrap();
    assert_eq!((report.gets, report.hit_rate), (50, Some(1.0)));
    let report = run(&plan(Operation::Mix, 200), at(store.address)).unwrap();
    assert_eq!(report.sets + report.gets, 200);
    assert!(report.sets > 50 && report.gets > 50);
}

#[test]
fn a_shaped_load_has_hot_keys_and_mixed_values() {
    let line = "bench -c 2 -n 200 --keep --zipf 3 --value-sizes 2:1,8:1 --ttls 1h:1,never:1";
    let Line { plan, redis, shape } = Line::parse_from(line.split(' '));
    let store = Fake::store();
    let report = run_shaped(&plan, &redis, &shape, at(store.address), &Ends::new()).unwrap();
    assert_eq!((report.sets, report.value_size), (200, 5));
    let log = store.log();
    let count = |text| log.iter().filter(|line| line.contains(text)).count();
    let kinds = [" 0 3600 2", " 0 3600 8", " 0 0 2", " 0 0 8"].map(count);
    assert!(kinds.iter().all(|count| *count > 25), "{kinds:?}");
    assert!(count("bench:1:00000000 ") > 140, "{log:?}");
}

#[test]
fn waitaof_can_follow_the_reply_to_its_write() {
    use std::io::{Read, Write};

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let server = std::thread::spawn(move || {
        let mut stream = listener.accept().unwrap().0;
        let set = b"*3\r\n$3\r\nSET\r\n$16\r\nbench:1:00000000\r\n$1\r\na\r\n";
        let greeting = (&b"*1\r\n$4\r\nPING\r\n"[..], "+PONG\r\n");
        let write = [(&set[..], "+OK\r\n"), (redis::WAITAOF, "*2\r\n:1\r\n:1\r\n")];
        for (request, reply) in [vec![greeting], write.repeat(3)].concat() {
            // Each request is one small write, so a single read returns everything that was sent.
            let mut input = [0; 200];
            let length = stream.read(&mut input).unwrap();
            assert_eq!(&input[..length], request);
            stream.write_all(reply.as_bytes()).unwrap();
        }
        stream
    });
    let line = "bench -c 1 -n 3 -d 1 --keys 1 --keep --redis --waitaof --waitaof-after-reply";
    let Line { plan, redis, .. } = Line::parse_from(line.split(' '));
    let report = run_with(&plan, &redis, at(address), &Ends::new()).unwrap();
    assert_eq!((report.sets, report.errors.len()), (3, 0));
    server.join().unwrap();
}

#[test]
fn run_handles_values_larger_than_input_buffer() {
    let store = Fake::store();
    let plan = Plan { value_size: 600_000, keys: 2, pipeline: 2, ..plan(Operation::Mix, 12) };
    let report = run(&filled(&plan), at(store.address)).unwrap();
    assert_eq!((report.ops, report.hit_rate), (12, Some(1.0)));
}

#[test]
fn an_open_loop_keeps_its_schedule() {
    let store = Fake::store();
    let plan = Plan { rate: Some(1000.0), ..plan(Operation::Set, 100) };
    let report = run(&plan, at(store.address)).unwrap();
    assert_eq!(report.ops, 100);
    // The last of 100 requests is due after 99 ms.
    assert!(report.seconds >= 0.099, "{}", report.seconds);
}

#[test]
fn a_stall_shows_in_the_latency_of_an_open_loop() {
    let mut first = true;
    let store = Fake::start(move |_, _| {
        if std::mem::take(&mut first) {
            std::thread::sleep(Duration::from_millis(100));
        }
        reply("STORED\r\n")
    });
    let plan = Plan { rate: Some(1000.0), connections: 1, ..plan(Operation::Set, 100) };
    let latency = run(&plan, at(store.address)).unwrap().latency_us.unwrap();
    // About half of the requests were due during the stall. In a closed loop, only one would have
    // been affected.
    assert!(latency.p50 > 5_000, "{latency:?}");
}

#[test]
fn run_counts_errors_and_continues() {
    let mut count = 0;
    let server = Fake::start(move |_, _| {
        count += 1;
        match count {
            10 => Act::Close,
            20 => reply("garbage\r\n"),
            30..40 => reply("SERVER_ERROR busy, not executed\r\n"),
            _ => reply("STORED\r\n"),
        }
    });
    let report = run(&plan(Operation::Set, 100), at(server.address)).unwrap();
    assert_eq!(report.ops, 88);
    assert_eq!(report.errors["SERVER_ERROR busy, not executed"], 10);
    assert_eq!(report.errors["an answer that does not fit the request"], 1);
    assert_eq!(report.errors.values().sum::<u64>(), 12);
}

#[test]
fn the_load_follows_the_leader() {
    let old = Fake::store();
    let new = Fake::store();
    let named = Arc::new(Mutex::new(vec![old.address, new.address]));
    let lb = Fake::lb(&named);
    let time = Duration::from_secs(60);
    let options = Options { deadline: time, connect_timeout: time, ..Options::default() };
    let targets = Targets::discovered(vec![lb.address], &options, false).unwrap();
    assert_eq!(targets.format_servers(), old.address.to_string());
    let plan = Plan {
        requests: None,
        duration: Duration::from_secs(60),
        warmup: Some(Duration::ZERO),
        connections: 2,
        ..plan(Operation::Set, 0)
    };
    let ends = Arc::new(Ends::new());
    let load = std::thread::spawn({
        let ends = Arc::clone(&ends);
        move || super::run(&plan, targets, &ends).unwrap()
    });
    let until_loaded = |server: &Fake| {
        while server.log().len() <= 10 && !load.is_finished() {
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    until_loaded(&old);
    *named.lock().unwrap() = vec![new.address];
    old.stop();
    until_loaded(&new);
    ends.set(0).unwrap();
    let report = load.join().unwrap();
    assert!(new.log().len() > 10);
    assert!(report.errors.values().sum::<u64>() <= 2, "{:?}", report.errors);
}

#[test]
fn cleanup_deletes_keys_despite_failures() {
    let mut keys = std::collections::BTreeSet::new();
    let mut count = 0;
    let (sender, left) = std::sync::mpsc::channel();
    let server = Fake::start(move |line, _| {
        count += 1;
        let (verb, rest) = line.split_once(' ').unwrap();
        let key = rest.split(' ').next().unwrap().to_owned();
        assert!(key.starts_with("bench:7:"), "{key}");
        let answer = match verb {
            "set" => {
                keys.insert(key);
                "STORED\r\n"
            }
            // Simulate a lost reply.
            _ if count % 9 == 0 => return Act::Close,
            _ if keys.remove(&key) => "DELETED\r\n",
            _ => "NOT_FOUND\r\n",
        };
        let _ = sender.send(keys.len());
        reply(answer)
    });
    let plan = Plan { keep: false, keys: 1000, ..plan(Operation::Set, 60) };
    let report = run(&plan, at(server.address)).unwrap();
    assert_eq!((report.ops, report.keys_left), (60, 0));
    assert_eq!(left.try_iter().last(), Some(0));
    // Interrupt a run before it starts.
    let ends = Ends::from(1);
    let report = super::run(&plan, at(server.address), &ends).unwrap();
    assert_eq!(report.keys_left, 0);
    assert!(report.ops < 60 && left.try_iter().last().is_none_or(|left| left == 0));
}

#[test]
fn run_reports_connect_and_prefill_failures() {
    let plan = plan(Operation::Set, 1);
    assert!(matches!(run(&plan, at(refusing_address())), Err(Error::Unreachable { .. })));
    let full = Fake::start(|_, _| reply("SERVER_ERROR out of memory storing object\r\n"));
    let Err(Error::ServerError(text)) = run(&filled(&plan), at(full.address)) else { panic!() };
    assert!(text.contains("out of memory") && text.contains("--no-prefill"), "{text}");
}
