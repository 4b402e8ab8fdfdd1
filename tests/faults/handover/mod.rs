//! Tests what clients observe when a load balancer restarts or stops. `tests/clients/run_restarts`
//! covers third-party clients.

mod late_replies;
mod preflight;
mod sentinel;

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;
use support::process::{command, signal, store_program};
use support::resp::Redis;

/// One server and a load balancer.
fn up(home: &Background, options: &str) {
    let ip = home.lb.ip();
    home.store(format!("up --servers 1 --ip {ip} {options}").trim()).expect(0);
}

fn at(home: &Background, port: u16) -> SocketAddr {
    SocketAddr::new(home.lb.ip(), port)
}

/// Asks until the reply contains `wanted`.
fn wait_for(client: &mut Redis, line: &str, wanted: &str) {
    eventually(wanted, PATIENCE, || {
        let reply = client.ask(line);
        if reply.contains(wanted) { Ok(()) } else { Err(reply) }
    });
}

#[test]
fn connections_keep_their_state_across_a_restart() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "ada:one\nbob:two:shop/").unwrap();
    up(&home, "--auth-file users --unix-socket s --threads 2 --http 5080");
    let open = || Redis::open(home.lb).unwrap();
    let ada = || {
        let mut client = open();
        client.expect(&[("AUTH ada one", "+OK")]);
        client
    };
    let unix = || Redis::over(UnixStream::connect(home.cwd().join("s")).unwrap());
    let [mut chosen, mut half, mut popping, mut reading, mut kept, mut changed, mut subscriber] =
        [(); 7].map(|()| ada());
    chosen.ask("HELLO 3 SETNAME me");
    chosen.expect(&[("SELECT 2", "+OK"), ("HSET h a 1", ":1")]);
    let id = chosen.ask("CLIENT ID");
    half.send("*2\r\n$4\r\nINCR\r\n$4\r\nha").unwrap();
    popping.send("BLPOP jobs 0\r\nPING\r\n").unwrap();
    reading.send("XREAD BLOCK 0 STREAMS log $\r\n").unwrap();
    kept.expect(&[("WATCH a", "+OK")]);
    changed.expect(&[("WATCH b", "+OK"), ("SET b 1", "+OK")]);
    subscriber.ask("SUBSCRIBE news");
    let mut bob = unix();
    bob.expect(&[("AUTH bob two", "+OK")]);
    let mut memcached = Connection::open(home.lb).unwrap();
    assert_eq!(memcached.set("login", "ada one").unwrap(), "STORED");
    wait_for(&mut chosen, "INFO clients", "blocked_clients:2");
    let [mut silent, mut stranger] = [open(), open()];
    assert!(stranger.ask("PING").starts_with("-NOAUTH"));

    home.store("restart lb-1").expect(0);
    assert!(stranger.ask("GET b").starts_with("-NOAUTH"));
    silent.expect(&[("AUTH ada one", "+OK"), ("RPUSH jobs x", ":1"), ("XADD log 1-1 f v", "1-1")]);
    chosen.expect(&[("HGETALL h", "%[a, 1]"), ("CLIENT GETNAME", "me"), ("CLIENT ID", &id)]);
    half.send("lf\r\n").unwrap();
    assert_eq!([half.reply(), popping.reply(), popping.reply()], [":1", "[jobs, x]", "+PONG"]);
    assert_eq!(reading.reply(), "[[log, [[1-1, [f, v]]]]]");
    for (client, outcome) in [(&mut kept, "[:1]"), (&mut changed, "nil")] {
        client.expect(&[("MULTI", "+OK"), ("INCR c", "+QUEUED"), ("EXEC", outcome)]);
    }
    silent.expect(&[("PUBLISH news still", ":1")]);
    assert_eq!(subscriber.reply(), "[message, news, still]");
    assert!(bob.ask("GET b").starts_with("-NOPERM"));
    bob.expect(&[("INCR shop/n", ":1")]);
    assert_eq!(memcached.get("half").unwrap().as_deref(), Some("1"));
    unix().expect(&[("AUTH bob two", "+OK")]);

    // The next process has its own rules and sockets.
    fs::write(home.cwd().join("fewer"), "bob:two").unwrap();
    home.store("restart lb-1 --auth-file fewer --unix-socket t --http off").expect(0);
    assert!(chosen.is_closed());
    bob.expect(&[("GET b", "1")]);
    assert!(!home.cwd().join("s").exists() && !home.home().join("lb-1/handover").exists());
    assert!(TcpStream::connect(at(&home, 5080)).is_err());
}

#[test]
fn stop_waits_a_bounded_time_for_open_transactions() {
    let home = Background::new();
    up(&home, "");
    let [mut prompt, mut stuck, mut waiter, mut piped] =
        [(); 4].map(|()| Redis::open(home.lb).unwrap());
    waiter.send("BLPOP jobs 0\r\n").unwrap();
    piped.send("INCR m\r\nBLPOP jobs 0\r\n").unwrap();
    wait_for(&mut prompt, "INFO clients", "blocked_clients:2");
    for client in [&mut prompt, &mut stuck] {
        client.expect(&[("MULTI", "+OK"), ("INCR n", "+QUEUED")]);
    }
    std::thread::scope(|scope| {
        scope.spawn(|| home.store("stop lb-1").expect(0));
        assert!(waiter.is_closed());
        prompt.expect(&[("INCR n", "+QUEUED"), ("EXEC", "[:1, :2]")]);
    });
    assert_eq!([piped.reply(), piped.reply()], [":1", "nil"]);
    assert!(prompt.is_closed() && stuck.is_closed() && piped.is_closed());
    assert!(TcpStream::connect(home.lb).is_err());
    Redis::open(at(&home, 7001)).unwrap().expect(&[("GET n", "2")]);
}

#[test]
fn socket_activation_queues_clients_until_the_node_starts() {
    let home = Background::new();
    up(&home, "");
    home.store("stop lb-1").expect(0);
    let socket = TcpListener::bind(home.lb).unwrap();
    // What systemd does for a socket unit.
    let script = "LISTEN_FDS=1 LISTEN_PID=$$ exec \"$0\" addlb --foreground 3<&0 </dev/null";
    for count in [":1", ":2"] {
        let mut client = Redis::open(home.lb).unwrap();
        client.send("INCR n\r\n").unwrap();
        let mut lb = command("sh", home.cwd(), &["-c", script, store_program()]);
        lb.stdin(OwnedFd::from(socket.try_clone().unwrap())).stderr(Stdio::null());
        let mut lb = lb.spawn().unwrap();
        let reply = client.reply_with_bytes();
        signal(lb.id(), Signal::SIGTERM);
        assert!(lb.wait().unwrap().success());
        assert_eq!(reply.unwrap().0, count);
    }
}

#[test]
fn restart_invalidates_client_side_caches() {
    let home = Background::new();
    up(&home, "");
    let open = || Redis::open(home.lb).unwrap();
    let [mut subscribed, mut pushed, mut orphaned, mut own] = [(); 4].map(|()| open());
    let mut readers = [&mut subscribed, &mut pushed, &mut orphaned].map(|listener| {
        let id = listener.ask("CLIENT ID").split_off(1);
        let mut reader = open();
        reader.expect(&[(&format!("CLIENT TRACKING on REDIRECT {id}"), "+OK"), ("GET k", "nil")]);
        reader
    });
    subscribed.ask("SUBSCRIBE __redis__:invalidate");
    for client in [&mut pushed, &mut orphaned, &mut own] {
        client.ask("HELLO 3");
    }
    own.expect(&[("CLIENT TRACKING on", "+OK"), ("GET k", "nil")]);
    // It cannot move, and is closed.
    readers[2].expect(&[("MULTI", "+OK")]);
    home.store("restart lb-1").expect(0);
    assert!(readers[2].is_closed());
    assert_eq!(subscribed.reply(), "[message, __redis__:invalidate, nil]");
    assert_eq!([pushed.reply(), orphaned.reply(), own.reply()], [">[invalidate, nil]"; 3]);
    readers[0].expect(&[("GET k", "nil")]);
    open().expect(&[("SET k new", "+OK")]);
    let mut told =
        std::iter::repeat_with(|| subscribed.reply()).skip_while(|it| it.ends_with("nil]"));
    assert_eq!(told.next().unwrap(), "[message, __redis__:invalidate, [k]]");
}

#[test]
fn other_connection_state_survives_a_restart_or_disconnects() {
    let home = Background::new();
    up(&home, "");
    let [mut muted, mut skipping, mut monitor, mut pattern, mut shard, mut watcher, mut other] =
        [(); 7].map(|()| Redis::open(home.lb).unwrap());
    muted.send("CLIENT REPLY OFF\r\nINCR muted\r\n").unwrap();
    skipping.send("CLIENT REPLY SKIP\r\n").unwrap();
    pattern.ask("PSUBSCRIBE n*");
    shard.ask("SSUBSCRIBE news");
    watcher.send("XREAD BLOCK 0 STREAMS changes:w $\r\n").unwrap();
    wait_for(&mut other, "GET muted", "1");
    wait_for(&mut other, "CLIENT LIST", "cmd=xread");
    monitor.expect(&[("MONITOR", "+OK")]);
    home.store("restart lb-1").expect(0);
    assert!(skipping.is_closed() && monitor.is_closed() && watcher.is_closed());
    muted.send("INCR muted\r\n").unwrap();
    muted.expect(&[("CLIENT REPLY ON", "+OK"), ("GET muted", "2")]);
    other.expect(&[("PUBLISH news a", ":1"), ("SPUBLISH news b", ":1")]);
    assert_eq!(
        [pattern.reply(), shard.reply()],
        ["[pmessage, n*, news, a]", "[smessage, news, b]"]
    );
}
