//! Tests pub/sub while leaders die, nodes stop responding, and subscribers stop reading.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use nix::sys::signal::Signal;

use support::cluster::{PATIENCE, TestCluster};
use support::process::signal;
use support::resp::{Redis, ask_all, await_count, subscriber};
use support::{Stop, eventually};

#[test]
fn each_message_comes_once_and_in_order_while_leaders_are_killed() {
    let mut cluster = TestCluster::start(3);
    let lb = cluster.lb_client();
    let mut listener = subscriber(lb, "n");
    let stop = AtomicBool::new(false);
    let mut received = 0;
    let mut receive = |count| {
        for _ in 0..count {
            received += 1;
            assert_eq!(listener.reply(), format!("[message, n, {received}]"));
        }
    };
    let sent = thread::scope(|scope| {
        let publisher = scope.spawn(|| {
            let mut client = Redis::open(lb).unwrap();
            let mut sent = 0;
            while !stop.load(Ordering::Relaxed) {
                let lines =
                    format!("PUBLISH n {}; PUBSUB NUMSUB n; PUBLISH n {}", sent + 1, sent + 2);
                assert_eq!(ask_all(&mut client, &lines), ":1; [n, :1]; :1");
                sent += 2;
            }
            sent
        });
        let stopping = Stop(&stop);
        for _ in 0..2 {
            receive(20);
            cluster.fail_over();
        }
        drop(stopping);
        publisher.join().unwrap()
    });
    receive(sent - 40);
    assert_eq!(listener.ask("UNSUBSCRIBE"), "[unsubscribe, n, :0]");
}

#[test]
fn suspended_node_is_not_counted_and_catches_up_from_restarted_servers() {
    let mut cluster = TestCluster::start_with(3, "--checkpoint-after 1m");
    let [leader, _, lb] = cluster.nodes();
    let mut listener = subscriber(lb, "n");
    let mut publisher = Redis::open(leader).unwrap();
    signal(cluster.lb_pid(), Signal::SIGSTOP);
    await_count(&mut publisher, "n", 0);
    let messages = Vec::from_iter((0..8).map(|number| number.to_string().repeat(300_000)));
    for message in &messages {
        assert_eq!(publisher.call(&["PUBLISH", "n", message]), ":0");
    }
    let names = cluster.running();
    for name in &names {
        let file = cluster.home().join(name).join("keystore-file");
        eventually("a checkpoint has messages", PATIENCE, || {
            let bytes = fs::metadata(&file).map_or(0, |it| it.len());
            (bytes > 300_000).ok_or(format!("{bytes} bytes"))
        });
    }
    names.iter().for_each(|name| cluster.kill9(name));
    signal(cluster.lb_pid(), Signal::SIGCONT);
    names.iter().for_each(|name| cluster.start_server(name));
    for message in &messages {
        assert!(listener.reply() == format!("[message, n, {message}]"));
    }
    await_count(&mut Redis::open(lb).unwrap(), "n", 1);
}

#[test]
fn full_store_serves_pubsub_and_disconnects_a_stalled_subscriber() {
    let cluster = TestCluster::start_with(1, "--memory-limit 2m");
    let server = cluster.client_address(&cluster.wait_for_leader(PATIENCE));
    let mut client = Redis::open(server).unwrap();
    let padding = "x".repeat(1_000_000);
    assert!((0..4).any(|n| client.call(&["SET", &n.to_string(), &padding]).starts_with("-OOM")));
    let [mut slow, mut quick] = [(); 2].map(|()| subscriber(server, "n"));
    let message = |number| format!("[message, n, {number}{padding}]");
    let sent = (0..80).position(|number| {
        let count = client.call(&["PUBLISH", "n", &format!("{number}{padding}")]);
        assert!(quick.reply() == message(number));
        count == ":1"
    });
    assert!(sent > Some(32), "{sent:?}");
    for (number, (text, _)) in std::iter::from_fn(|| slow.reply_with_bytes().ok()).enumerate() {
        assert!(text == message(number));
    }
    assert!(slow.is_closed());
}
