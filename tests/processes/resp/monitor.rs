//! Tests `MONITOR` and its interaction with user permissions.

use std::fs;

use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::{Redis, ask_all};

/// The next lines of a monitor, without times, addresses and quotes.
fn seen(monitor: &mut Redis, count: usize) -> String {
    let lines = (0..count).map(|_| {
        let line = monitor.reply();
        let [time, db, _, words] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        assert!(time.parse::<f64>().is_ok_and(|unix_s| unix_s > 1e9), "{line}");
        format!("{} {}", &db[1..], words.replace('"', ""))
    });
    lines.collect::<Vec<_>>().join("; ")
}

#[test]
fn monitor_respects_permissions_and_hides_passwords() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "admin:pw\nshop:pw:s?/:rw\nreader:pw::r\n").unwrap();
    home.store(&format!("up --servers 1 --ip {} --auth-file users", home.lb.ip())).expect(0);
    let names = ["admin", "shop", "reader", "reader", "shop"];
    let [mut admin, mut shop, mut reader, mut of_all, mut of_shop] = names.map(|name| {
        let mut client = Redis::open(home.lb).unwrap();
        assert!(client.ask("MONITOR").starts_with("-NOAUTH"));
        client.expect(&[(&format!("AUTH {name} pw"), "+OK"), ("ACL WHOAMI", name)]);
        client
    });
    let rules = "[user admin on ~* &* +@all, user reader on ~* &* +@all -@write -publish -spublish, \
                 user shop on ~s\\?/* &s\\?/* +@all]";
    admin.expect(&[("ACL USERS", "[admin, reader, shop]"), ("ACL LIST", rules)]);
    for line in ["ACL USERS", "ACL LIST", "SAVE", "BGSAVE", "BGREWRITEAOF"] {
        for client in [&mut shop, &mut reader] {
            assert!(client.ask(line).starts_with("-NOPERM"), "{line}");
        }
    }

    of_all.expect(&[("MONITOR", "+OK")]);
    of_shop.expect(&[("MONITOR", "+OK")]);
    admin.expect(&[("ACL SETUSER new >pw", "+OK")]);
    ask_all(&mut admin, "AUTH admin pw; HELLO 2 AUTH admin pw; CONFIG SET requirepass pw; SET a 1");
    ask_all(&mut shop, "GET a; MULTI; SELECT 2; INCR s?/n; EXEC");
    let logins = "0 AUTH (redacted) (redacted); 0 HELLO 2 (redacted) (redacted) (redacted)";
    let own = "0 MULTI; 0 SELECT 2; 2 INCR s?/n; 2 EXEC";
    assert_eq!(seen(&mut of_all, 7), format!("{logins}; 0 SET a 1; {own}"));
    assert_eq!(seen(&mut of_shop, 4), own);

    of_shop.expect(&[("RESET", "+RESET")]);
    shop.expect(&[("PING", "+PONG")]);
    assert!(of_shop.ask("PING").starts_with("-NOAUTH"));
    assert_eq!(seen(&mut of_all, 2), "0 RESET; 2 PING");
    fs::write(home.cwd().join("users"), "reader:pw:r/:r\n").unwrap();
    assert!(of_all.is_closed());
}

#[test]
fn monitors_are_limited_and_disconnected_if_they_do_not_read() {
    let cluster = TestCluster::start(1);
    let open = || Redis::open(cluster.lb_client()).unwrap();
    let mut client = open();
    let mut monitors: Vec<_> = (0..16).map(|_| open()).collect();
    monitors.iter_mut().for_each(|monitor| monitor.expect(&[("MONITOR", "+OK")]));
    assert!(client.ask("MONITOR").starts_with("-STORELIMIT this node has 16 monitors"));
    assert_eq!(client.ask("CLIENT LIST").matches(" flags=O ").count(), 16);
    monitors.truncate(1);
    let zeros = "\0".repeat(4096);
    // A monitor gets four bytes for each zero. The wait begins once its limit has been sent.
    for _ in 0..model::limits::MAX_UNREAD_MESSAGE_BYTES / (2 * 4 * zeros.len()) {
        assert_eq!(client.call(&["COMMAND", "INFO", &zeros, &zeros]), "[nil, nil]");
    }
    eventually("all are gone", PATIENCE, || {
        for _ in 0..100 {
            assert_eq!(client.call(&["COMMAND", "INFO", &zeros, &zeros]), "[nil, nil]");
        }
        Some(client.ask("CLIENT LIST")).filter(|it| it.contains(" flags=O ")).map_or(Ok(()), Err)
    });
    client.expect(&[("MONITOR", "+OK"), ("PING", "+PONG")]);
    assert_eq!(seen(&mut client, 1), "0 PING");
}

#[test]
fn a_monitor_sees_what_scripts_call_at_any_node() {
    let cluster = TestCluster::start(3);
    let works = "EVAL redis.call('select',20)return{redis.call('echo','a'),2} 0";
    let fails = "EVAL redis.call('set','k','v')redis.call('lpop','k') 0";
    let calls = "20 select 20; 20 echo a";
    for node in cluster.nodes() {
        let [mut client, mut monitor] = [node; 2].map(|node| Redis::open(node).unwrap());
        assert!(ask_all(&mut client, "HELLO 3; DEL none").ends_with(":0"));
        monitor.expect(&[("MONITOR", "+OK")]);
        assert!(client.ask(fails).starts_with("-WRONGTYPE"));
        assert_eq!(seen(&mut monitor, 2), format!("0 {fails}; 0 set k v"));
        assert!(monitor.reply().ends_with(r#" [0 lua] "lpop" "k""#));
        for tracking in ["off", "on"] {
            let lines = format!("CLIENT TRACKING {tracking}; GET none; MULTI; {works}; EXEC");
            assert!(ask_all(&mut client, &lines).ends_with("+OK; +QUEUED; [[a, :2]]"));
            assert!(seen(&mut monitor, 7).ends_with(&format!("0 EXEC; {calls}")));
        }
        monitor.expect(&[("RESET", "+RESET")]);
        client.expect(&[(works, "[a, :2]")]);
    }
}
