//! Tests that SIGTERM stops a server within seconds in any state: waiting for peers, fetching a
//! snapshot, rejoining, leading, or reading from a hung disk. A client's `shutdown` command also
//! stops it, if enabled.

use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::{PATIENCE, TestCluster, progress};
use support::eventually;
use support::memcached::Connection;
use support::ports::free_port;
use support::process::{Process, signal};

/// Starts a server that is not waited for.
fn begin(cluster: &TestCluster, name: &str, options: &str) -> Process {
    let dir = cluster.home();
    let line =
        format!("addsrv --foreground --announce --dir {} --name {name} {options}", dir.display());
    let args: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
    Process::start(name, &args, &dir.join(name).join("server.log"))
}

fn ports() -> String {
    format!("--cport {} --sport {}", free_port(), free_port())
}

fn ends(mut server: Process, when: &str) {
    let status = server.terminate();
    assert!(status.success(), "{when}: it ends with {status}\n{}", server.log_text());
    // A node that takes too long is ended by a timer, and says so.
    let log = server.log_text();
    assert!(!log.contains("exiting now"), "{when}: {log}");
}

/// The others have removed a server that hung, and would admit it again when it continues. But it
/// was asked to stop.
#[test]
fn server_that_was_told_to_stop_does_not_rejoin() {
    let mut cluster = TestCluster::start_with(3, "--dead-after 1s");
    let all = ["srv-1", "srv-2", "srv-3"];
    for _ in 0..3 {
        let leader = cluster.wait_for_leader(PATIENCE);
        let hangs = all.into_iter().find(|name| *name != leader).unwrap();
        let stay: Vec<_> = all.into_iter().filter(|name| *name != hangs).collect();
        // It has something to wait for when it is to stop: nobody will answer it.
        let mut clients: Vec<_> = (0..10).map(|_| cluster.connect(hangs)).collect();
        signal(cluster.server(hangs).pid(), Signal::SIGSTOP);
        for client in &mut clients {
            client.send("get hello\r\n").unwrap();
        }
        cluster.wait_for_voters(&stay);
        signal(cluster.server(hangs).pid(), Signal::SIGTERM);
        signal(cluster.server(hangs).pid(), Signal::SIGCONT);
        cluster.stop(hangs);
        let log = std::fs::read_to_string(cluster.home().join(hangs).join("server.log")).unwrap();
        assert!(!log.contains("exiting now"), "{log}");
        cluster.start_server(hangs);
        cluster.wait_for_voters(&all);
    }
}

#[test]
fn sigterm_stops_a_server_at_every_stage_of_startup() {
    let mut cluster = TestCluster::empty(2);
    cluster.start_lb();
    let mut waits = begin(&cluster, "srv-1", &ports());
    waits.wait_for("registered", |line| progress(line, "registered").then_some(()));
    ends(waits, "it waits for others");

    let options = || format!("{} --dead-after 1s --checkpoint-after 64k", ports());
    for name in ["srv-1", "srv-2"] {
        cluster.start_server_with(name, &options());
    }
    let leader = cluster.wait_for_servers(2);
    // More than the log keeps, so a new server needs a snapshot.
    let mut connection = cluster.connect(&leader);
    let value = "x".repeat(20_000);
    for number in 0..400 {
        assert_eq!(connection.set(&format!("key-{number}"), &value).unwrap(), "STORED");
    }
    for step in ["serving", "registered", "member", "syncing", "voter"] {
        let mut joins = begin(&cluster, "srv-3", &options());
        // The join may take less time than lies between two reports.
        let is_there = |line: &Value| progress(line, step) || progress(line, "voter");
        joins.wait_for(step, |line| is_there(line).then_some(()));
        ends(joins, step);
        // As a new one each time.
        cluster.wait_for_voters(&["srv-1", "srv-2"]);
        std::fs::remove_dir_all(cluster.home().join("srv-3")).unwrap();
    }
    let joins = || begin(&cluster, "srv-3", "");
    let mut back = begin(&cluster, "srv-3", &options());
    back.wait_for("its vote", |line| progress(line, "voter").then_some(()));
    ends(back, "it votes");
    cluster.wait_for_voters(&["srv-1", "srv-2"]);
    let mut back = joins();
    back.wait_for("its return", |line| progress(line, "rejoins").then_some(()));
    ends(back, "it comes back");

    // Without its checkpoint, it fetches everything again.
    let dir = cluster.home().join("srv-3");
    let keystore = dir.join("keystore-file");
    std::fs::remove_file(&keystore).unwrap();
    let mut repairs = joins();
    repairs.wait_for("its repair", |line| progress(line, "repairing").then_some(()));
    ends(repairs, "it repairs its files");

    // A pipe without a writer behaves like a disk that never answers.
    let _ = std::fs::remove_file(&keystore);
    assert!(Command::new("mkfifo").arg(&keystore).status().unwrap().success());
    let mut reads = joins();
    eventually("it has its directory", PATIENCE, || match base::os::folder_lock::holder(&dir) {
        Some(pid) if pid == reads.pid() => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // Once it reads, only the timer can end it.
    assert!(reads.terminate().success(), "{}", reads.log_text());

    let leader = cluster.wait_for_leader(PATIENCE);
    cluster.stop(&leader);
}

#[test]
fn shutdown_command_stops_nodes_that_enable_it() {
    let mut cluster = TestCluster::empty(2);
    let users = cluster.cwd().join("users");
    std::fs::write(&users, "alice:secret\nreader:pw::r\nshop:pw:shop/\n").unwrap();
    cluster.start_lb_with("-A");
    for name in ["srv-1", "srv-2"] {
        let options = format!("{} --enable-shutdown --auth-file {}", ports(), users.display());
        cluster.start_server_with(name, &options);
    }
    // The load balancer inherits the users, and then tells only them who leads.
    let mut at_lb = eventually("it asks for a login", PATIENCE, || {
        let mut client = Connection::open(cluster.lb_client()).unwrap();
        match client.ask("version\r\n").unwrap_or_default() {
            answer if answer == "CLIENT_ERROR unauthenticated" => Ok(client),
            answer => Err(answer),
        }
    });
    assert_eq!(at_lb.set("login", "alice secret").unwrap(), "STORED");
    let leader = eventually("a leader", PATIENCE, || {
        let mut stats = at_lb.stats().unwrap();
        stats.remove("lb.leader").filter(|name| name.starts_with("srv-")).ok_or("none".to_owned())
    });
    let log_in = |login| {
        let mut client = cluster.connect(&leader);
        assert_eq!(client.set("login", login).unwrap(), "STORED");
        client
    };
    for login in ["reader pw", "shop pw"] {
        let refused = log_in(login).ask("shutdown\r\n").unwrap();
        assert_eq!(refused, "CLIENT_ERROR not permitted", "{login}");
    }
    let refused = cluster.connect(&leader).ask("shutdown\r\n").unwrap();
    assert_eq!(refused, "CLIENT_ERROR unauthenticated");
    let mut alice = log_in("alice secret");
    assert_eq!(alice.ask("shutdown now\r\n").unwrap(), "CLIENT_ERROR invalid shutdown mode");
    assert_eq!(alice.ask("set last 0 0 1\r\nx\r\nshutdown graceful\r\n").unwrap(), "STORED");
    assert!(alice.is_closed());
    let status = cluster.server(&leader).wait_end(PATIENCE);
    assert!(status.success(), "{status}");
    support::wait_for_log(&cluster.home().join(&leader), &["audit: shutdown", "from=127.0.0.1:"]);
    cluster.forget(&leader);

    at_lb.send("shutdown\r\n").unwrap();
    assert!(at_lb.is_closed());
    eventually("the load balancer ends", PATIENCE, || {
        match Connection::open(cluster.lb_client()) {
            Ok(_) => Err("it listens".to_owned()),
            Err(_) => Ok(()),
        }
    });
    cluster.stop_lb();
}
