//! Tests the Redis Sentinel protocol.

use std::net::TcpStream;
use std::{fs, thread};

use base::os::folder_lock::holder;
use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::process::signal;
use support::resp::Redis;

use super::{at, up, wait_for};

const ASK: &str = "SENTINEL get-master-addr-by-name mymaster";

#[test]
fn all_sentinels_name_one_master_until_it_has_drained() {
    let home = Background::new();
    let ip = home.lb.ip();
    up(&home, "--sentinel-port 26379");
    home.store("addlb --name lb-2 --cport 5012 --sport 5011 --sentinel-port 26380").expect(0);
    let open = |port| Redis::open(at(&home, port)).unwrap();
    let mut second = open(26380);
    let mut subscriber = open(26379);
    wait_for(&mut subscriber, "SENTINEL sentinels mymaster", "port, 26380");
    subscriber.expect(&[("SUBSCRIBE +switch-master", "[subscribe, +switch-master, :1]")]);
    home.store("restart lb-1").expect(0);
    assert!(subscriber.is_closed(), "a restart is no switch");

    let [mut resp2, mut resp3] = [26379; 2].map(open);
    wait_for(&mut resp2, "SENTINEL masters", "num-other-sentinels, 1");
    resp2.expect(&[(ASK, &format!("[{ip}, 5002]")), ("ROLE", "[sentinel, [mymaster]]")]);
    resp2.ask("SUBSCRIBE +switch-master");
    assert!(resp3.ask("HELLO 3").ends_with("mode, sentinel, modules, []]"));
    assert!(resp3.ask("SENTINEL master mymaster").starts_with("%[name, mymaster, ip, "));
    resp3.expect(&[
        ("CLIENT TRACKING ON OPTIN", "+OK"),
        ("CLIENT CACHING YES", "+OK"),
        ("SENTINEL GET-PRIMARY-ADDR-BY-NAME mymaster", &format!("[{ip}, 5002]")),
    ]);
    assert!(resp3.ask("SENTINEL primary mymaster").starts_with("%[name, mymaster, ip, "));
    assert!(resp3.ask("SENTINEL primaries").starts_with("[%[name, mymaster, ip, "));
    resp3.ask("PSUBSCRIBE *");
    // The open transaction makes the drain last, so a question arrives during it.
    let mut slow = open(5002);
    slow.ask("MULTI");
    second.expect(&[(ASK, &format!("[{ip}, 5002]"))]);
    let mut elsewhere = open(26380);
    elsewhere.ask("SUBSCRIBE +switch-master");
    let mut asker = open(26379);
    let own = format!("[{ip}, 5002]");
    let switch = format!("+switch-master, mymaster {ip} 5002 {ip} 5012]");
    thread::scope(|scope| {
        scope.spawn(|| {
            // Redisson would wait for its timeout after a question without an answer.
            let next = std::iter::repeat_with(|| asker.ask(ASK)).find(|master| *master != own);
            assert_eq!(next, Some(format!("[{ip}, 5012]")));
            assert!(TcpStream::connect(home.lb).is_err());
        });
        scope.spawn(|| {
            assert_eq!(elsewhere.reply(), format!("[message, {switch}"));
            assert!(TcpStream::connect(home.lb).is_err() && slow.is_closed());
        });
        home.store("stop lb-1").expect(0);
    });
    assert_eq!(resp2.reply(), format!("[message, {switch}"));
    assert_eq!(resp3.reply(), format!(">[pmessage, *, {switch}"));
    assert!(!home.store("status").expect(0).out.contains("warning"), "it was stopped on purpose");
    home.store("start lb-1").expect(0);
    for sentinel in [&mut open(26379), &mut second] {
        sentinel.expect(&[(ASK, &format!("[{ip}, 5012]"))]);
    }
    home.store("stop lb-1").expect(0);
    wait_for(&mut second, "SENTINEL masters", "num-other-sentinels, 0");

    home.store("config set sentinel-name a,b").expect(2).complains("letters");
    home.store("config set sentinel-name jobs").expect(0);
    wait_for(&mut second, "INFO", &format!("name=jobs,status=ok,address={ip}:5012,"));
    second.expect(&[
        (ASK, "nil"),
        ("SENTINEL slaves mymaster", "-ERR No such master with that name"),
    ]);
    home.store("stop srv-1").expect(0);
    wait_for(&mut second, "SENTINEL master jobs", "flags, s_down,master");
    second.expect(&[("SENTINEL get-master-addr-by-name jobs", "nil")]);
}

#[test]
fn sentinel_cluster_role_and_info_show_one_topology() {
    let home = Background::new();
    let ip = home.lb.ip();
    up(&home, "--sentinel-port 26379");
    let open = |port| Redis::open(at(&home, port)).unwrap();
    let mut subscriber = open(26379);
    subscriber.expect(&[("SENTINEL replicas mymaster", "[]")]);
    subscriber.ask("PSUBSCRIBE +s[ld]*");
    let event = |channel, port| {
        let text = format!("slave {ip}:{port} {ip} {port} @ mymaster {ip} 5002");
        format!("[pmessage, +s[ld]*, {channel}, {text}]")
    };
    home.store("addlb --name lb-2 --cport 5012 --sport 5011 --sentinel-port 26380").expect(0);
    home.store("addlb --name lb-3 --cport 5022 --sport 5021").expect(0);
    assert_eq!(subscriber.reply(), event("+slave", 5012));
    for mut sentinel in [26379, 26380].map(open) {
        wait_for(&mut sentinel, "SENTINEL master mymaster", "num-slaves, 1,");
        wait_for(&mut sentinel, "INFO", ",slaves=1,");
        let listed = sentinel.ask("SENTINEL replicas mymaster");
        assert!(listed.starts_with(&format!("[[name, {ip}:5012, ip, {ip}, port, 5012,")));
        assert!(listed.contains("flags, slave,") && listed.contains("master-port, 5002,"));
    }
    let [mut master, mut replica, mut plain] = [5002, 5012, 5022].map(open);
    replica.expect(&[("SET a 1", "+OK")]);
    assert!(replica.ask("HELLO 3").contains("role, replica"));
    assert!(master.ask("HELLO 2").contains("role, master"));
    let follows = format!("[slave, {ip}, :5002, connected, :");
    let role = support::resp::ask_all(&mut replica, "MULTI; ROLE; EXEC");
    assert!(role.contains(&follows) && !role.contains(":0]"), "{role}");
    wait_for(&mut replica, "INFO", &format!("role:slave\r\nmaster_host:{ip}\r\nmaster_port:5002"));
    wait_for(&mut master, "ROLE", &format!("[[{ip}, 5012, "));
    let listed = format!("role:master\r\nconnected_slaves:1\r\nslave0:ip={ip},port=5012,");
    wait_for(&mut master, "INFO replication", &listed);
    wait_for(&mut plain, "INFO replication", "role:master\r\nconnected_slaves:0");

    // Cluster clients also discover a load balancer without a Sentinel port.
    home.store("config set cluster-clients true").expect(0);
    assert_eq!(subscriber.reply(), event("+slave", 5022));
    wait_for(&mut plain, "ROLE", &follows);
    wait_for(&mut master, "CLUSTER NODES", ":5022@0 slave ");
    home.store("stop lb-3").expect(0);
    assert_eq!(subscriber.reply(), event("+sdown", 5022));
    home.store("stop lb-1").expect(0);
    wait_for(&mut replica, "INFO replication", "role:master\r\nconnected_slaves:0");
    wait_for(&mut replica, "CLUSTER NODES", ":5012@0 myself,master ");
    open(26380).expect(&[("SENTINEL slaves mymaster", "[]")]);
}

#[test]
fn without_sentinel_ports_cluster_clients_get_one_master() {
    let home = Background::new();
    up(&home, "");
    home.store("config set cluster-clients true").expect(0);
    eventually("lb-1 is the master", PATIENCE, || {
        let status = home.store("status --json").out;
        if status.contains(r#""is_master":true"#) { Ok(()) } else { Err(status) }
    });
    home.store("addlb --name lb-2 --cport 5012 --sport 5011").expect(0);
    home.store("addlb --name lb-3 --cport 5022 --sport 5021").expect(0);
    let all_name = |ports: &[u16], master: u16| {
        let slots = format!("[[:0, :16383, [{}, :{master}, ", home.lb.ip());
        for port in ports {
            wait_for(&mut Redis::open(at(&home, *port)).unwrap(), "CLUSTER SLOTS", &slots);
        }
    };
    all_name(&[5002, 5012, 5022], 5002);
    signal(holder(&home.home().join("lb-1")).unwrap(), Signal::SIGKILL);
    all_name(&[5012, 5022], 5012);
    // Sentinel's clients can use only a master with that port.
    home.store("addlb --name lb-4 --cport 5032 --sport 5031 --sentinel-port 26379").expect(0);
    all_name(&[5012, 5022, 5032], 5032);
}

#[test]
fn killed_master_is_replaced_and_reported_missing_until_removed() {
    let home = Background::new();
    let ip = home.lb.ip();
    up(&home, "--sentinel-port 26379");
    let open = |port| Redis::open(at(&home, port)).unwrap();
    let kill = |node| signal(holder(&home.home().join(node)).unwrap(), Signal::SIGKILL);
    open(26379).expect(&[(ASK, &format!("[{ip}, 5002]"))]);
    let mut first = open(26379);
    first.ask("SUBSCRIBE +sentinel");
    home.store("addlb --name lb-2 --cport 5012 --sport 5011 --sentinel-port 26380").expect(0);
    assert!(first.reply().ends_with(&format!("{ip} 26380 @ mymaster {ip} 5002]")));
    // The servers forget all, and the load balancers tell them.
    home.store("restart srv-1 --force").expect(0);
    let mut subscriber = open(26380);
    subscriber.ask("SUBSCRIBE +switch-master");
    wait_for(&mut open(26380), "SENTINEL master mymaster", "config-epoch, 1,");
    home.store("removelb lb-1").expect(1).complains("`store stop lb-1`");

    kill("lb-1");
    let switch = format!("[message, +switch-master, mymaster {ip} 5002 {ip} 5012]");
    assert_eq!(subscriber.reply(), switch);
    home.store("status").expect(0).says("lb-1 (silent), lb-2 (live, master)");
    home.store("status --json").expect(0).says(r#""id":"lb-away""#).says(r#""well":false"#);
    home.store("removelb lb-1").expect(0).says("lb-1 is removed");
    eventually("it is not missed any more", PATIENCE, || {
        let status = home.store("status --json").expect(0).out;
        if status.contains(r#""well":true"#) { Ok(()) } else { Err(status) }
    });

    // Without a leader, a sentinel leaves new clients to the other one, and keeps its subscribers.
    home.store("start lb-1").expect(0);
    let mut asker = open(26380);
    wait_for(&mut asker, "SENTINEL masters", "num-other-sentinels, 1");
    kill("srv-1");
    assert!(asker.is_closed());
    assert!(subscriber.ask("PING").starts_with("[pong"));
}

#[test]
fn sentinel_port_shares_client_users_and_serves_no_data() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "ada:one\nbob:two:shop/:r").unwrap();
    up(&home, "--sentinel-port 26379 --auth-file users");
    let open = || Redis::open(at(&home, 26379)).unwrap();
    let mut bob = open();
    for (line, start) in [
        (ASK, "-NOAUTH"),
        ("INFO", "-NOAUTH"),
        ("SUBSCRIBE +switch-master", "-NOAUTH"),
        ("AUTH bob one", "-WRONGPASS"),
        ("HELLO 2 AUTH bob two", "[server, redis"),
        (ASK, "[127."),
        ("RESET", "+RESET"),
        (ASK, "-NOAUTH"),
        ("AUTH bob two", "+OK"),
        ("CLIENT SETINFO lib-name mine", "+OK"),
        ("GET shop/a", "-ERR unknown command 'get'"),
        ("SENTINEL master", "-ERR wrong number of arguments for 'sentinel|master'"),
        ("SENTINEL failover mymaster", "-ERR a load balancer is not managed"),
        ("SUBSCRIBE +switch-master", "[subscribe"),
        ("PING", "[pong"),
    ] {
        let reply = bob.ask(line);
        assert!(reply.starts_with(start), "{line}: {reply}");
    }
    // Clients check the role of their master, whatever their rights are.
    let mut data = Redis::open(home.lb).unwrap();
    data.expect(&[("AUTH bob two", "+OK")]);
    assert!(data.ask("ROLE").starts_with("[master") && data.ask("INFO").contains("role:master"));
    let mut greedy = open();
    greedy.expect(&[("AUTH ada one", "+OK")]);
    greedy.send("*2\r\n$4\r\nPING\r\n$100000\r\n").unwrap();
    assert!(greedy.reply().starts_with("-ERR too long") && greedy.is_closed());
    home.store("user remove bob").expect(0);
    assert!(bob.is_closed());
}
