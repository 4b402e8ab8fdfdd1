//! Tests Redis functions in a cluster. `tests/shipping` compares their replies with Redis.

use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::{Redis, command};

const SHOP: &str = "#!lua name=shop
redis.register_function('sell', function(_, args) return redis.call('incr', args[1]) end)
redis.register_function('spin', function() redis.call('set', 'begun', 1) while true do end end)
redis.register_function{function_name='sold', flags={'no-writes'},
  callback=function(keys) return redis.call('get', keys[1]) end}";

fn load(client: &mut Redis, code: &str) -> String {
    client.call(&["FUNCTION", "LOAD", "REPLACE", code])
}

fn await_spin(client: &mut Redis, shown: &str) {
    let wanted = format!("[running_script, [name, spin, command, [{shown}], duration_ms, :");
    eventually("the function runs", PATIENCE, || {
        let stats = client.ask("FUNCTION STATS");
        stats.starts_with(&wanted).then_some(()).ok_or(stats)
    });
}

#[test]
fn functions_survive_flushes_failovers_and_restarts() {
    let mut cluster = TestCluster::start(3);
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    assert_eq!(load(&mut client, SHOP), "shop");
    client.expect(&[("FLUSHALL", "+OK"), ("SCRIPT FLUSH", "+OK"), ("FCALL sell 0 n", ":1")]);
    for node in cluster.nodes() {
        let mut killer = Redis::open(node).unwrap();
        client.send(command(&["FCALL", "spin", "0"])).unwrap();
        await_spin(&mut killer, "FCALL, spin, 0");
        killer.expect(&[("FUNCTION KILL", "+OK")]);
        assert_eq!(client.reply(), "-ERR Script killed by user with FUNCTION KILL...");
    }
    cluster.fail_over();
    client.expect(&[("FCALL sell 0 n", ":2"), ("EXISTS begun", ":0")]);
    let names = cluster.running();
    for name in &names {
        cluster.kill9(name);
    }
    for name in &names {
        cluster.start_server(name);
    }
    let leader = cluster.wait_for_leader(PATIENCE);
    Redis::open(cluster.client_address(&leader)).unwrap().expect(&[("FCALL_RO sold 1 n", "2")]);
}

#[test]
fn rejected_library_does_not_replace_the_old_one() {
    let cluster = TestCluster::start(1);
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    // It is too long for a turn of the loop.
    assert_eq!(load(&mut client, &format!("{SHOP}{}", " ".repeat(100_000))), "shop");
    for (rest, error) in [
        ("while true do end", "FUNCTION LOAD timeout"),
        ("redis.register_function('SELL', redis.log)", "already exists in the library"),
        ("redis.register_function(('x'):rep(2^24), redis.log)", "more than 16 MiB"),
    ] {
        let reply = load(&mut client, &format!("{} {rest}", SHOP.replace("incr", "decr")));
        assert!(reply.contains(error), "{reply}");
    }
    client.expect(&[("FCALL sell 0 n", ":1")]);
}

#[test]
fn functions_run_as_the_caller_and_need_full_permissions_to_change() {
    let home = Background::new();
    std::fs::write(home.cwd().join("users"), "default:pw\nshop:pw:shop/:rw\nreader:pw::r\n")
        .unwrap();
    home.store(&format!("up --servers 1 --ip {} --auth-file users", home.lb.ip())).expect(0);
    let [mut admin, mut shop, mut reader] = ["default", "shop", "reader"].map(|user| {
        let mut client = Redis::open(home.lb).unwrap();
        assert_eq!(client.call(&["AUTH", user, "pw"]), "+OK");
        client
    });
    assert!(load(&mut shop, SHOP).starts_with("-NOPERM all users share the functions"));
    assert_eq!(load(&mut admin, SHOP), "shop");
    shop.expect(&[("FCALL sell 0 shop/n", ":1")]);
    assert!(shop.ask("FCALL_RO sold 1 other").starts_with("-NOPERM"));
    for client in [&mut shop, &mut reader] {
        assert_eq!(load(client, SHOP), "shop");
        assert!(load(client, &SHOP.replace("incr", "del")).starts_with("-NOPERM"));
        for rest in ["DELETE shop", "FLUSH", "RESTORE x", "KILL"] {
            assert!(client.ask(&format!("FUNCTION {rest}")).starts_with("-NOPERM"), "{rest}");
        }
        assert!(client.ask("FCALL sell 0 other").starts_with("-ERR ACL failure in script"));
        client.expect(&[("FCALL_RO sold 1 shop/n", "1")]);
    }
    admin.send(command(&["FCALL", "spin", "0", "secret"])).unwrap();
    await_spin(&mut shop, "FCALL, spin");
    let mut killer = Redis::open(home.lb).unwrap();
    killer.expect(&[("AUTH pw", "+OK"), ("FUNCTION KILL", "+OK")]);
}
