//! Tests that an outage duplicates or loses nothing that a killed Redis would not.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::process::signal;
use support::resp::{Redis, command, pipeline};

/// Kills just so many followers that no majority is left. Returns their names.
fn kill_majority(cluster: &mut TestCluster) -> Vec<String> {
    let leader = cluster.wait_for_leader(PATIENCE);
    let mut followers = cluster.running();
    followers.retain(|name| *name != leader);
    followers.truncate(followers.len() / 2 + 1);
    followers.iter().for_each(|name| cluster.kill9(name));
    followers
}

/// A client whose node has a session, so that its next write goes straight to the leader's log.
fn writer(node: SocketAddr, timeout: Duration) -> Redis {
    let socket = TcpStream::connect(node).unwrap();
    let mut client = Redis::over(socket.try_clone().unwrap());
    client.expect(&[("SET warm up", "+OK")]);
    socket.set_read_timeout(Some(timeout)).unwrap();
    client
}

#[test]
fn write_retried_after_a_client_timeout_runs_once() {
    for (servers, restarts_leader) in [(3, false), (3, true), (5, false)] {
        let mut cluster = TestCluster::start(servers);
        let leader = cluster.wait_for_leader(PATIENCE);
        let lb = cluster.lb_client();
        let mut patient = writer(lb, PATIENCE);
        patient.expect(&[("RPUSH old a b", ":2")]);
        let writes =
            [(lb, "LPUSH new job"), (lb, "RPOP old"), (cluster.client_address(&leader), "INCR n")];
        let mut clients = writes.map(|(node, _)| writer(node, Duration::from_secs(1)));
        let killed = kill_majority(&mut cluster);
        for (client, (_, line)) in clients.iter_mut().zip(writes) {
            client.send(pipeline(line)).unwrap();
        }
        patient.send(command(&["INCR", "waited"])).unwrap();
        for mut client in clients {
            client.reply_with_bytes().expect_err("it times out");
        }
        if restarts_leader {
            cluster.kill9(&leader);
            cluster.start_server(&leader);
        }
        // With one of them, only a server that has those writes can win.
        cluster.start_server(&killed[0]);
        assert_eq!(patient.reply(), ":1");
        patient.expect(&[("LPUSH new job", ":1"), ("RPOP old", "b"), ("INCR n", ":1")]);
    }
}

#[test]
fn blocking_pops_that_time_out_during_an_outage_remove_nothing() {
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let nodes = [cluster.lb_client(), cluster.client_address(&leader)];
    let mut shared = writer(nodes[0], PATIENCE);
    shared.expect(&[("RPUSH q 1 2 3 4 5", ":5")]);
    let mut workers = nodes.map(|node| writer(node, PATIENCE));
    for worker in &mut workers {
        // After a pop that did not have to wait, the next one is sent without a poll.
        assert!(worker.ask("BLPOP q 2").starts_with("[q, "));
    }
    let killed = kill_majority(&mut cluster);
    shared.send(pipeline("INCR n")).unwrap();
    for _ in 0..2 {
        let sent = Instant::now();
        workers.iter_mut().for_each(|it| it.send(pipeline("BLPOP q 2")).unwrap());
        shared.send(pipeline("BLPOP q 1")).unwrap();
        for worker in &mut workers {
            assert_eq!(worker.reply(), "-LOADING no leader, not executed");
        }
        assert!(sent.elapsed() >= Duration::from_secs(2));
    }
    shared.send(pipeline("BLPOP q 60")).unwrap();
    killed.iter().for_each(|name| cluster.start_server(name));
    let lapsed = "-ERR the timeout has passed while there was no leader";
    assert_eq!([(); 4].map(|()| shared.reply()), [":1", lapsed, lapsed, "[q, 3]"]);
    workers[0].expect(&[("LRANGE q 0 -1", "[4, 5]")]);
}

/// Sends long pipelines of writes while `running` is alive. Adds the executed `INCR`s to `executed`.
fn flood(node: SocketAddr, running: &Weak<()>, executed: &AtomicU64) {
    const ROUNDS: usize = 300;
    let mut client = writer(node, PATIENCE);
    for number in (0..).take_while(|_| running.strong_count() > 0) {
        let round = |at| format!("INCR n; ZADD z {number} m{at}; LPUSH l x; RPOP l");
        client.send(pipeline(&Vec::from_iter((0..ROUNDS).map(round)).join(";"))).unwrap();
        for at in 0..4 * ROUNDS {
            let reply = client.reply();
            assert!(!reply.starts_with('-') || reply.contains("not executed"), "{reply}");
            executed.fetch_add((at % 4 == 0 && reply.starts_with(':')).into(), Relaxed);
        }
    }
}

#[test]
fn leader_that_loses_its_majority_under_load_undoes_its_writes_and_stays_responsive() {
    const SHORTEST_ELECTION_TIMEOUT: Duration = Duration::from_millis(200);
    let mut cluster = TestCluster::start(3);
    let (lb, executed) = (cluster.lb_client(), &AtomicU64::new(0));
    let await_writes = || {
        let goal = executed.load(Relaxed) + 10_000;
        eventually("writes are executed", PATIENCE, || {
            (executed.load(Relaxed) > goal).ok_or_else(String::new)
        });
    };
    let longest_wait = std::thread::scope(|scope| {
        let running = Arc::new(());
        for _ in 0..16 {
            let running = Arc::downgrade(&running);
            scope.spawn(move || flood(lb, &running, executed));
        }
        await_writes();
        let (leader, followers) = cluster.freeze_followers();
        let mut observer = cluster.connect(&leader);
        let mut longest_wait = Duration::ZERO;
        eventually("the leader steps down", PATIENCE, || {
            let asked = Instant::now();
            let role = observer.stats().unwrap()["raft_role"].clone();
            longest_wait = longest_wait.max(asked.elapsed());
            (role != "leader").ok_or(role)
        });
        followers.iter().for_each(|pid| signal(*pid, Signal::SIGCONT));
        await_writes();
        longest_wait
    });
    assert!(
        longest_wait < SHORTEST_ELECTION_TIMEOUT,
        "the leader stood still for {longest_wait:?}"
    );

    // Each server answers from its own state, so this also covers the former leader's undo.
    for name in cluster.running() {
        let mut client = Redis::open(cluster.client_address(&name)).unwrap();
        client.expect(&[("GET n", &executed.load(Relaxed).to_string()), ("ZCARD z", ":300")]);
    }
}
