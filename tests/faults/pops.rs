//! Tests that the element of a blocking pop is delivered to its client, returned to its key, or
//! kept as in doubt.
//!
//! In most tests, eight pops wait at the leader behind a script that runs until its time limit.
//! They then take their elements, regardless of what has happened to their clients and load
//! balancer.

use std::io::Read;
use std::net::{Shutdown, SocketAddr, TcpStream};

use base::os::folder_lock::holder;
use nix::sys::signal::Signal::SIGKILL;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::process::signal;
use support::resp::{Redis, command};

const ALL_JOBS: &str = "[0, 1, 2, 3, 4, 5, 6, 7]";

struct Held {
    home: Background,
    workers: Vec<Redis>,
    _script: Redis,
}

/// Each worker pops from one of `keys`. The elements are the numbers of the workers.
fn hold_pops(keys: &[&str], timeout: &str) -> Held {
    let home = Background::new();
    home.up(1);
    home.store("config set script-time 5s").expect(0);
    let mut script = Redis::open(home.lb).unwrap();
    let mut workers: Vec<_> = (0..8).map(|_| Redis::open(home.lb).unwrap()).collect();
    for (number, worker) in workers.iter_mut().enumerate() {
        // After a pop that did not have to wait, the next one is sent without a poll.
        worker.expect(&[("RPUSH first a", ":1"), ("BLPOP first 0", "[first, a]")]);
        worker.ask(&format!("RPUSH {} {number}", keys[number % keys.len()]));
    }
    wait_until_sent(home.lb, 0);
    script.send(command(&["EVAL", "while true do end", "0"])).unwrap();
    wait_until_sent(home.lb, 1);
    for (number, worker) in workers.iter_mut().enumerate() {
        worker.send(command(&["BLPOP", keys[number % keys.len()], timeout])).unwrap();
    }
    wait_until_sent(home.lb, 9);
    // They may still be queued for the link. A read follows them there, and does not wait for the script.
    Redis::open(home.lb).unwrap().expect(&[("EXISTS first", ":0")]);
    Held { home, workers, _script: script }
}

/// Waits until the load balancer waits for so many answers: none, or else at least these.
fn wait_until_sent(lb: SocketAddr, count: usize) {
    let mut lb = Connection::open(lb).unwrap();
    eventually("the requests are at the leader", PATIENCE, || {
        let lines = lb.ask_until("stats connections\r\n", "END").unwrap();
        let sent = lines.iter().find_map(|it| it.strip_prefix("STAT waiting_sent ")?.parse().ok());
        let is_reached = sent.is_some_and(|sent: usize| sent >= count && (count > 0 || sent == 0));
        is_reached.ok_or_else(|| format!("{lines:?}"))
    });
}

/// A new client, once the script and the pops behind it are done.
fn after_pops(lb: SocketAddr) -> Redis {
    let mut client = Redis::open(lb).unwrap();
    client.expect(&[("SET behind all", "+OK")]);
    client
}

fn wait_for_reply(client: &mut Redis, line: &str, wanted: &str) {
    eventually(line, PATIENCE, || match client.ask(line) {
        reply if reply == wanted => Ok(()),
        reply => Err(reply),
    });
}

#[test]
fn elements_popped_for_disconnected_clients_are_returned() {
    let Held { home, mut workers, _script } = hold_pops(&["jobs"], "0");
    workers.truncate(3);
    let mut client = Redis::open(home.lb).unwrap();
    for line in client.ask("CLIENT LIST").lines().filter(|line| line.contains(" cmd=blpop ")) {
        let id = line.split(['=', ' ']).nth(1).unwrap();
        client.ask(&format!("CLIENT KILL ID {id}"));
    }
    drop(workers);
    wait_for_reply(&mut after_pops(home.lb), "SORT jobs", ALL_JOBS);
}

#[test]
fn a_late_reply_is_delivered_however_its_connection_ends() {
    let Held { home, mut workers, _script } = hold_pops(&["jobs"], "0.1");
    let mut client = after_pops(home.lb);
    assert_eq!([workers[0].reply(), workers[1].reply()], ["[jobs, 0]", "[jobs, 1]"]);
    workers[0].expect(&[("PING", "+PONG")]);
    for (job, worker) in workers.iter_mut().enumerate().skip(3) {
        assert_eq!(worker.reply(), format!("[jobs, {job}]"));
    }
    // Unread bytes turn a close into a reset, as the goodbye of TLS does.
    drop(workers);
    client.expect(&[("LLEN jobs", ":0")]);
    assert_eq!(home.store("stop lb-1").expect(0).err, "");
    home.store("start lb-1").expect(0);
    Redis::open(home.lb).unwrap().expect(&[("LLEN jobs", ":0")]);
}

#[test]
fn client_that_half_closes_gets_its_element_once() {
    let home = Background::new();
    home.up(1);
    let mut client = Redis::open(home.lb).unwrap();
    client.expect(&[("RPUSH jobs a b", ":2")]);
    let mut reader = Redis::open(home.lb).unwrap();
    let socket = TcpStream::connect(home.lb).unwrap();
    Redis::over(socket.try_clone().unwrap()).send(command(&["BLPOP", "jobs", "0"])).unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    let mut reply = String::new();
    (&socket).read_to_string(&mut reply).unwrap();
    assert_eq!(reply, "*2\r\n$4\r\njobs\r\n$1\r\na\r\n");
    reader.send(command(&["BLPOP", "jobs", "0"])).unwrap();
    drop(reader);
    // A stop sends all verdicts.
    assert_eq!(home.store("stop lb-1").expect(0).err, "");
    home.store("start lb-1").expect(0);
    Redis::open(home.lb).unwrap().expect(&[("LRANGE jobs 0 -1", "[b]")]);
}

#[test]
fn load_balancer_restart_delivers_all_pending_pops() {
    let Held { home, mut workers, _script } = hold_pops(&["jobs"], "0");
    home.store("restart lb-1").expect(0);
    let mut replies: Vec<_> = workers.iter_mut().map(Redis::reply).collect();
    replies.sort();
    assert_eq!(replies, Vec::from_iter((0..8).map(|job| format!("[jobs, {job}]"))));
    after_pops(home.lb).expect(&[("LLEN jobs", ":0")]);
}

#[test]
fn stop_reports_unsettled_pops_and_the_next_start_settles_them() {
    let Held { home, workers: _workers, _script } = hold_pops(&["jobs"], "0");
    home.store("stop lb-1").expect(0).complains("their last blocking pops");
    home.store("start lb-1").expect(0);
    wait_for_reply(&mut after_pops(home.lb), "SORT jobs", ALL_JOBS);
}

#[test]
fn a_server_that_stops_keeps_the_acks_of_its_own_port() {
    let mut cluster = TestCluster::start(1);
    let open = |cluster: &TestCluster| Redis::open(cluster.client_address("srv-1")).unwrap();
    let mut client = open(&cluster);
    let mut worker = open(&cluster);
    // The worker does not read, and its socket cannot take all of this.
    assert_eq!(client.call(&["RPUSH", "jobs", &"j".repeat(32 << 20)]), ":1");
    worker.send(command(&["BLPOP", "jobs", "0"])).unwrap();
    wait_for_reply(&mut client, "LLEN jobs", ":0");
    cluster.stop("srv-1");
    cluster.start_server("srv-1");
    cluster.wait_for_servers(1);
    wait_for_reply(&mut open(&cluster), "LLEN jobs", ":1");
}

#[test]
fn the_pops_of_a_killed_load_balancer_are_kept_shown_and_returned() {
    let Held { home, workers: _workers, _script } = hold_pops(&["queue:a", "tokens"], "0");
    signal(holder(&home.home().join("lb-1")).unwrap(), SIGKILL);
    eventually("it has ended", PATIENCE, || match holder(&home.home().join("lb-1")) {
        Some(pid) => Err(format!("{pid} runs")),
        None => Ok(()),
    });
    home.store("start lb-1").expect(0);
    let mut client = after_pops(home.lb);
    client.expect(&[("EXISTS queue:a tokens", ":0")]);
    wait_for_reply(&mut client, "INDOUBT COUNT", ":8");
    home.store("config set return-in-doubt queue:,celery").expect(0);
    wait_for_reply(&mut client, "SORT queue:a", "[0, 2, 4, 6]");
    eventually("it is a finding", PATIENCE, || {
        let status = home.store("status").out;
        status.contains("4 blocking pops are in doubt").ok_or(status)
    });
    assert_eq!(client.ask("INDOUBT LIST").matches(", :0, tokens, :").count(), 4);
    client.expect(&[("ACL SETUSER blind on >pw ~* +@all -@read -@list +indoubt", "+OK")]);
    Redis::open(home.lb).unwrap().expect(&[
        ("AUTH blind pw", "+OK"),
        ("INDOUBT LIST", "[]"),
        ("INDOUBT DROP *", ":0"),
    ]);
    client.expect(&[("INDOUBT RETURN *", ":4"), ("SORT tokens", "[1, 3, 5, 7]")]);
    client.expect(&[("INDOUBT COUNT", ":0")]);
}
