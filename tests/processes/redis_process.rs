//! Tests that `store redis-server` behaves like a Redis process with respect to sockets, files and
//! shutdown.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use nix::sys::signal::Signal::SIGTERM;
use serde_json::Value;
use support::background::{Background, own_ip};
use support::certificates::{with_tls, write_certificates};
use support::cluster::PATIENCE;
use support::eventually;
use support::foreground::Foreground;
use support::resp::{Redis, ask_all, pipeline};

fn start(home: &Background, flags: &str) -> Foreground {
    support::foreground::start(home, &format!("redis-server {flags}"), &[])
}

fn at_port(home: &Background, port: u16) -> Redis {
    Redis::open((home.lb.ip(), port).into()).unwrap()
}

fn at_socket(home: &Background) -> Redis {
    Redis::over(UnixStream::connect(home.cwd().join("sock")).unwrap())
}

fn recorded(home: &Background, node: &str) -> Value {
    fs::read_to_string(home.cwd().join(node).join("settings.json")).unwrap().parse().unwrap()
}

#[test]
fn each_address_serves_both_ports_and_plain_connections_survive_restart() {
    let home = Background::new();
    write_certificates(&home);
    let second = own_ip();
    let tls =
        "--tls-port 6380 --tls-cert-file cert.pem --tls-key-file key.pem --tls-auth-clients no";
    let mut up = start(&home, &format!("--bind IP {second} --unixsocket sock {tls}"));
    let plain =
        || [at_port(&home, 6379), Redis::open((second, 6379).into()).unwrap(), at_socket(&home)];
    let mut kept = plain();
    kept.iter_mut().for_each(|it| it.expect(&[("SET color blue", "+OK")]));
    home.store("restart lb-1").expect(0);
    for mut client in kept.into_iter().chain(plain()) {
        client.expect(&[("GET color", "blue")]);
    }
    with_tls(&home, (home.lb.ip(), 6380).into()).expect(&[("GET color", "blue")]);
    for mut client in [at_port(&home, 6380), Redis::open((second, 6380).into()).unwrap()] {
        client.expect(&[("GET color", "-ERR this port speaks TLS only")]);
    }
    let taken = TcpListener::bind((second, 6381)).unwrap();
    home.store("restart lb-1 --plain-port 6381").expect(2).complains("is taken");
    at_port(&home, 6379).expect(&[("GET color", "blue")]);
    up.stop(SIGTERM);
    let line = format!("redis-server --bind {} {second} --port 6381 {tls}", home.lb.ip());
    home.store(&line).expect(2).complains(&taken.local_addr().unwrap().to_string());

    let _up = start(&home, &format!("--bind IP --port 0 {tls}"));
    assert!(TcpStream::connect((home.lb.ip(), 6379)).is_err());
    assert!(TcpStream::connect((second, 6380)).is_err());
}

#[test]
fn lfu_keeps_frequently_read_keys_across_a_restart_and_write_flood() {
    let home = Background::new();
    let flags = "--bind IP --maxmemory 1mb --maxmemory-policy allkeys-lfu";
    let each = |client: &mut Redis, line: &str, keys: std::ops::Range<usize>| {
        let lines = keys.map(|key| line.replace('#', &key.to_string()));
        ask_all(client, &Vec::from_iter(lines).join(";"))
    };
    let set = format!("SET # {}", "v".repeat(1000));
    let mut up = start(&home, flags);
    let mut client = at_port(&home, 6379);
    each(&mut client, &set, 0..50);
    (0..30).for_each(|_| _ = each(&mut client, "GET #", 0..50));
    up.stop(SIGTERM);
    let _up = start(&home, flags);
    let mut client = at_port(&home, 6379);
    (1..30).for_each(|part| _ = each(&mut client, &set, part * 100..part * 100 + 100));
    assert_eq!(each(&mut client, "EXISTS #", 0..50), [":1"; 50].join("; "));
    assert!(each(&mut client, "EXISTS #", 100..150).contains(":0"));
}

#[test]
fn with_port_0_only_the_socket_serves_clients() {
    let home = Background::new();
    let group =
        if nix::unistd::geteuid().is_root() { 4242 } else { nix::unistd::getegid().as_raw() };
    let mut up = start(
        &home,
        &format!(
            "--ip IP --port 0 --unixsocket sock --unixsocketperm 770 --unixsocketgroup {group}"
        ),
    );
    let socket = fs::metadata(home.cwd().join("sock")).unwrap();
    assert_eq!((socket.gid(), socket.mode() & 0o777), (group, 0o770));
    let mut client = at_socket(&home);
    client.expect(&[("SET color blue", "+OK")]);
    home.store("restart --all --force").expect(0);
    client.expect(&[("GET color", "blue")]);
    for node in ["store-data/lb-1", "store-data/srv-1"] {
        let tcp: SocketAddr = recorded(&home, node)["client"].as_str().unwrap().parse().unwrap();
        let refusal = "-ERR this port is closed: clients are served only at the Unix socket";
        Redis::open(tcp).unwrap().expect(&[("GET color", refusal)]);
    }
    assert!(TcpStream::connect((home.lb.ip(), 5080)).is_err());
    home.store("backup copy").expect(0);
    up.stop(SIGTERM);

    let _up = start(&home, "--ip IP");
    at_port(&home, 6379).expect(&[("GET color", "blue")]);
}

#[test]
fn a_daemon_has_its_pidfile_and_a_logfile_that_can_be_rotated() {
    let home = Background::new();
    let flags = "--daemonize yes --dir d --pidfile pid --logfile log";
    home.store(&format!("redis-server --bind {} {flags}", home.lb.ip())).expect(0);
    let read = |name: &str| fs::read_to_string(home.cwd().join("d").join(name)).unwrap_or_default();
    let logs = |text: &str| {
        eventually(text, PATIENCE, || read("log").find(text).ok_or_else(|| read("log")))
    };
    let pid: u32 = read("pid").trim().parse().unwrap();
    assert!(at_port(&home, 6379).ask("INFO server").contains(&format!("process_id:{pid}")));
    logs("Ready to accept connections");
    fs::rename(home.cwd().join("d/log"), home.cwd().join("d/log.1")).unwrap();
    support::process::signal(pid, SIGTERM);
    logs("stopping all nodes");
    eventually("the pidfile is gone", PATIENCE, || read("pid").is_empty().ok_or_else(String::new));
}

#[test]
fn daemonize_is_ignored_under_systemd() {
    let home = Background::new();
    let path = home.cwd().join("notify");
    let systemd = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let listening = std::thread::spawn(move || {
        let mut message = [0; 4096];
        while !systemd
            .recv(&mut message)
            .map(|bytes| message[..bytes].ends_with(b"READY=1"))
            .unwrap()
        {}
    });
    let line = "redis-server --bind IP --daemonize yes --supervised auto";
    let mut up =
        support::foreground::start(&home, line, &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    listening.join().unwrap();
    assert_eq!(home.pids(), [up.process.id(); 2]);
    up.stop(SIGTERM);
}

#[test]
fn shutdown_closes_its_connection_once_the_files_are_written() {
    let home = Background::new();
    for (count, (options, saves)) in
        (1..).zip([("", true), (" SAVE NOW", true), (" nosave force", false), ("", true)])
    {
        let mut up = start(&home, "--bind IP --pidfile pid");
        let mut client = at_port(&home, 6379);
        let snapshot = || fs::read(home.cwd().join("dump.rdb")).ok();
        let before = snapshot();
        client.send(pipeline(&format!("INCR starts; SHUTDOWN{options}; INCR starts"))).unwrap();
        assert_eq!(client.reply(), format!(":{count}"));
        assert!(client.is_closed());
        assert_eq!(snapshot() != before, saves, "{count}");
        assert!(!home.cwd().join("pid").exists());
        assert!(up.process.end().success());
    }
}

#[test]
fn shutdown_requires_full_permissions_and_must_be_enabled() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "admin:pw\nshop:pw:shop/:rw").unwrap();
    let _up = start(&home, "--bind IP --auth-file users");
    let mut client = at_port(&home, 6379);
    let mut answers = |exchanges: &[(&str, &str)]| {
        for (line, start) in exchanges {
            let reply = client.ask(line);
            assert!(reply.starts_with(start), "{line}: {reply}");
        }
    };
    answers(&[
        ("SHUTDOWN", "-NOAUTH"),
        ("AUTH shop pw", "+OK"),
        ("SHUTDOWN", "-NOPERM"),
        ("AUTH admin pw", "+OK"),
        ("SHUTDOWN SAVE NOSAVE", "-ERR syntax error"),
        ("SHUTDOWN NOW ABORT", "-ERR syntax error"),
        ("SHUTDOWN ABORT", "-ERR No shutdown in progress."),
        ("EVAL redis.call('shutdown') 0", "-ERR This Redis command is not allowed from script"),
        ("MULTI", "+OK"),
        ("SHUTDOWN", "-ERR Command not allowed inside a transaction"),
        ("EXEC", "-EXECABORT"),
    ]);
    home.store("restart lb-1 --enable-shutdown=false").expect(0);
    answers(&[("SHUTDOWN", "-ERR SHUTDOWN is not enabled"), ("SET still here", "+OK")]);
}

#[test]
fn instances_with_distinct_ports_and_directories_start_in_any_order() {
    let home = Background::new();
    let instance = |port: u16| start(&home, &format!("--bind IP --port {port} --dir {port}"));
    // All three record the same ports of their own.
    for port in [6379, 7001, 7002] {
        let mut up = instance(port);
        at_port(&home, port).expect(&[(&format!("SET port {port}"), "+OK")]);
        up.stop(SIGTERM);
    }
    for order in [[6379, 7001, 7002], [7002, 7001, 6379]] {
        let _running = order.map(instance);
        for port in order {
            at_port(&home, port).expect(&[("GET port", &port.to_string()), ("SET more 1", "+OK")]);
            let [lb, server] =
                ["lb-1", "srv-1"].map(|it| recorded(&home, &format!("{port}/store-data/{it}")));
            assert_eq!(server["lbs"], serde_json::json!([lb["server"]]));
        }
    }
}

#[test]
fn shutdown_is_accepted_as_an_inline_command() {
    let home = Background::new();
    for line in ["shutdown\n", "shutdown nosave\r\n"] {
        let mut up = start(&home, "--bind IP");
        let mut client = at_port(&home, 6379);
        client.send(line).unwrap();
        assert!(client.is_closed() && up.process.end().success());
    }
}
