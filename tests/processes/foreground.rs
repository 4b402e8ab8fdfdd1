//! Tests `store up --foreground` and `store redis-server`. `tests/shipping` covers them on several
//! hosts and in a container.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;

use base::os::folder_lock::holder;
use nix::sys::signal::Signal;
use support::background::Background;
use support::certificates::{with_tls, write_certificates};
use support::cluster::PATIENCE;
use support::eventually;
use support::foreground::{Foreground, start};
use support::process::{command, finish, is_alive, signal, store_program};
use support::resp::Redis;

fn pid(home: &Background, node: &str) -> Option<u32> {
    holder(&home.home().join(node))
}

fn kill_and_await_return(home: &Background, node: &str) {
    let killed = pid(home, node).unwrap();
    signal(killed, Signal::SIGKILL);
    eventually("it is back", PATIENCE, || {
        pid(home, node).filter(|pid| *pid != killed).ok_or_else(String::new)
    });
}

fn connect(address: SocketAddr) -> Redis {
    eventually("it listens", PATIENCE, || Redis::open(address).map_err(|error| error.to_string()))
}

#[test]
fn foreground_restarts_only_crashed_nodes_and_stops_all_on_signal() {
    let home = Background::new();
    let mut up = start(&home, "up --foreground --servers 1 --ip IP", &[]);
    connect(home.lb).expect(&[("SET color blue", "+OK")]);
    for node in ["srv-1", "lb-1"] {
        kill_and_await_return(&home, node);
        up.says(&format!("{node:<5} | "));
        connect(home.lb).expect(&[("GET color", "blue")]);
    }
    home.store("up --foreground").expect(1).complains("is in use");

    home.store("stop lb-1").expect(0);
    kill_and_await_return(&home, "srv-1");
    assert_eq!(pid(&home, "lb-1"), None);
    // It also looks after a node that another command has started.
    home.store("start lb-1").expect(0);
    kill_and_await_return(&home, "lb-1");
    connect(home.lb).expect(&[("GET color", "blue")]);
    up.stop(Signal::SIGTERM);
    assert_eq!(home.pids(), [0_u32; 0]);
}

#[test]
fn foreground_restarts_a_node_with_the_same_binary_or_fails() {
    // The server of `store redis-server` gets a process of its own if it alone is upgraded.
    for (line, restarted) in
        [("up --foreground --servers 1", "--all"), ("redis-server --port 5002", "srv-1")]
    {
        let home = Background::new();
        let program = home.cwd().join("store");
        let install = || {
            finish(&mut command(
                "cp",
                home.cwd(),
                &["--remove-destination", store_program(), "store"],
            ))
            .expect(0);
            fs::metadata(&program).unwrap().ino()
        };
        let store = |line: String| {
            command(program.to_str().unwrap(), home.cwd(), &Vec::from_iter(line.split(' ')))
        };
        let running = || format!("/proc/{}/exe", pid(&home, "srv-1").unwrap());
        let returns_as = |file: u64| {
            kill_and_await_return(&home, "srv-1");
            connect(home.lb).expect(&[("SET color blue", "+OK")]);
            assert_eq!(fs::metadata(running()).unwrap().ino(), file);
        };
        let old = install();
        let mut up = Foreground::start(&mut store(format!("{line} --ip {}", home.lb.ip())));
        up.wait_until_ready();
        let new = install();
        if restarted == "--all" {
            returns_as(old);
        }
        finish(&mut store(format!("restart {restarted} --force"))).expect(0);
        returns_as(new);
        fs::remove_file(&program).unwrap();
        returns_as(new);

        fs::set_permissions(running(), fs::Permissions::from_mode(0o600)).unwrap();
        signal(pid(&home, "srv-1").unwrap(), Signal::SIGKILL);
        assert_eq!(up.process.end().code(), Some(1));
        up.says("srv-1 stays down, so all nodes stop");
    }
}

#[test]
fn redis_server_keeps_connections_across_restarts_and_upgrades() {
    let home = Background::new();
    let mut up = start(&home, "redis-server --ip IP --port 5002", &[]);
    let own = Some(up.process.id());
    let newer = home.cwd().join("newer");
    finish(&mut command("cp", home.cwd(), &[store_program(), "newer"])).expect(0);
    let mut client = connect(home.lb);
    let mut waiter = connect(home.lb);
    client.expect(&[("SELECT 3", "+OK")]);
    waiter.send("BLPOP jobs 0\r\n").unwrap();
    let steps: [&dyn Fn(); 4] = [
        &|| drop(home.store("restart lb-1").expect(0)),
        &|| drop(home.store("restart srv-1 --force").expect(0)),
        &|| {
            home.store("stop srv-1").expect(0);
            assert_eq!([pid(&home, "lb-1"), pid(&home, "srv-1")], [own, None]);
            home.store("start srv-1").expect(0);
        },
        &|| {
            drop(
                finish(&mut command(
                    newer.to_str().unwrap(),
                    home.cwd(),
                    &["restart", "--all", "--force"],
                ))
                .expect(0),
            );
        },
    ];
    for (count, step) in (1..).zip(steps) {
        step();
        assert_eq!([pid(&home, "lb-1"), pid(&home, "srv-1")], [own; 2]);
        assert_eq!(client.ask("INCR steps"), format!(":{count}"));
    }
    assert!(fs::read_link(format!("/proc/{}/exe", up.process.id())).unwrap().ends_with("newer"));
    connect(home.lb).expect(&[("RPUSH jobs mail", ":1")]);
    assert_eq!(waiter.reply(), "[jobs, mail]");
    up.stop(Signal::SIGTERM);
    for (node, line) in [("lb-1", "remembers its cluster"), ("srv-1", "disk read")] {
        assert!(
            fs::read_to_string(home.home().join(node).join("server.log")).unwrap().contains(line)
        );
        assert!(up.output().lines().any(|it| it.starts_with(node) && it.contains(line)));
    }
}

#[test]
fn daemon_is_one_process_and_added_servers_run_separately() {
    let home = Background::new();
    home.store(&format!("redis-server --daemonize yes --ip {}", home.lb.ip())).expect(0);
    home.store("addsrv").expect(0);
    let [lb, first, second] = ["lb-1", "srv-1", "srv-2"].map(|node| pid(&home, node).unwrap());
    assert!(lb == first && first != second);
    home.store("down").expect(0);
    assert_eq!(home.pids(), [0_u32; 0]);
}

#[test]
fn daemon_restarts_servers_and_exits_when_directory_and_nodes_are_gone() {
    let home = Background::new();
    let line =
        format!("redis-server --servers 2 --daemonize yes --pidfile pid --ip {}", home.lb.ip());
    home.store(&line).expect(0);
    let daemon = fs::read_to_string(home.cwd().join("pid")).unwrap().trim().parse().unwrap();
    kill_and_await_return(&home, "srv-2");

    let nodes = home.pids();
    fs::rename(home.home(), home.cwd().join("moved")).unwrap();
    nodes.into_iter().for_each(|node| signal(node, Signal::SIGKILL));
    eventually("the daemon ends", PATIENCE, || {
        if is_alive(daemon) { Err("it runs".to_owned()) } else { Ok(()) }
    });
}

#[test]
fn rewrite_reclaims_the_disk_space_of_deleted_data() {
    let home = Background::new();
    let _up = start(&home, "redis-server --ip IP --port 5002", &[]);
    let mut client = connect(home.lb);
    let value = "v".repeat(100_000);
    (0..200).for_each(|key| assert_eq!(client.call(&["SET", &key.to_string(), &value]), "+OK"));
    client.expect(&[
        ("FLUSHALL", "+OK"),
        ("BGREWRITEAOF", "+Background append only file rewriting started"),
    ]);
    let bytes = |file| base::os::usage::disk_usage_bytes(&home.home().join("srv-1").join(file));
    eventually("small files", PATIENCE, || match bytes("log-file") + bytes("keystore-file") {
        ..8_000_000 => Ok(()),
        bytes => Err(format!("{bytes} bytes")),
    });
}

#[test]
fn nodes_exit_with_the_foreground_process() {
    let home = Background::new();
    let mut up = start(&home, "up --servers 1 --ip IP", &[("STORE_FOREGROUND", "true")]);
    home.store("restart lb-1").expect(0);
    up.process.kill9();
    eventually("all nodes end", PATIENCE, || match home.pids() {
        none if none.is_empty() => Ok(()),
        left => Err(format!("{left:?}")),
    });

    fs::write(home.cwd().join("store.toml"), "foreground = true\nlog-format = 'json'").unwrap();
    let mut up = start(&home, "up --servers 1 --config store.toml", &[]);
    home.store("down").expect(0).says("Everything is stopped");
    assert!(up.process.end().success());
    let output = up.output();
    let lines: Vec<serde_json::Value> = output.lines().map(|line| line.parse().unwrap()).collect();
    assert!(lines.iter().any(|line| line["node"] == "srv-1"), "{output}");
}

#[test]
fn failed_start_leaves_no_process_running() {
    let home = Background::new();
    let _taken = std::net::TcpListener::bind(home.lb).unwrap();
    home.store(&format!("up --foreground --ip {}", home.lb.ip())).expect(2).complains("is taken");
    assert_eq!(home.pids(), [0_u32; 0]);
}

#[test]
fn redis_conf_and_later_edits_take_effect() {
    let home = Background::new();
    let address = SocketAddr::new(home.lb.ip(), 6379);
    let save = |text: &str| fs::write(home.cwd().join("redis.conf"), text).unwrap();
    save(
        "maxmemory 100m\nmaxmemory-policy allkeys-lru\nnotify-keyspace-events Ex\n\
         unixsocket redis.sock\nappendfsync no\nevict-databases 1",
    );
    let mut up = start(&home, "redis-server redis.conf --bind IP --requirepass se:cret", &[]);
    assert!(connect(address).ask("GET color").starts_with("-NOAUTH"));
    Redis::over(UnixStream::connect(home.cwd().join("redis.sock")).unwrap()).expect(&[
        ("AUTH se:cret", "+OK"),
        ("SET color blue", "+OK"),
        ("CONFIG GET maxmemory", "[maxmemory, 100000000]"),
        ("CONFIG GET maxmemory-policy", "[maxmemory-policy, allkeys-lru]"),
        ("CONFIG GET notify-keyspace-events", "[notify-keyspace-events, xE]"),
    ]);
    up.stop(Signal::SIGINT);
    assert_eq!(up.output().matches("appendfsync").count(), 1);
    assert!(!up.output().contains("se:cret"));

    write_certificates(&home);
    save("tls-port 6379\ntls-cert-file cert.pem\ntls-key-file key.pem\ntls-auth-clients no");
    let mut up = start(&home, "redis-server redis.conf --bind IP", &[]);
    let mut client = with_tls(&home, address);
    assert!(client.ask("GET color").starts_with("-NOAUTH"), "a password stays");
    client.expect(&[("AUTH se:cret", "+OK"), ("GET color", "blue")]);
    eventually("the limit is gone", PATIENCE, || match client.ask("CONFIG GET maxmemory") {
        reply if reply == "[maxmemory, 0]" => Ok(()),
        reply => Err(reply),
    });
    client.expect(&[("CONFIG GET evict-databases", "[evict-databases, 1]")]);
    assert!(!home.cwd().join("redis.sock").exists());
    up.stop(Signal::SIGTERM);
}

#[test]
fn store_runs_a_shell_only_as_the_image_entry_point() {
    let mut store = command(store_program(), ".".as_ref(), &["sh", "-c", "exit 7"]);
    finish(&mut store).expect(2);
    finish(store.env("STORE_IN_IMAGE", "yes")).expect(7);
}
