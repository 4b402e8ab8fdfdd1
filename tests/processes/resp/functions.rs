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
        stats.starts_with(&wanted).ok_or(stats)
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

/// Loads a library with the given variables, and with the function `f` that has the given body.
fn load_with(client: &mut Redis, variables: &str, body: &str) {
    let code = format!(
        "#!lua name=state\nlocal {variables}\n\
         redis.register_function('f', function(keys, args) {body} end)"
    );
    assert_eq!(load(client, &code), "state");
}

#[test]
fn call_that_depends_on_library_state_fails_without_effect() {
    let cluster = TestCluster::start(1);
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    for (variables, body) in [
        ("n = 0", "n = n + 1 redis.call('hset', keys[1], n, args[1]) return n"),
        ("n", "n = (n or 0) + 1 return n"),
        ("t = {stats = {n = 0}}", "t.stats.n = t.stats.n + 1 redis.call('set', keys[1], 1)"),
        ("jobs = {}", "table.insert(jobs, args[1]) redis.call('set', keys[1], 1)"),
        ("free = {1, 2}", "return table.remove(free)"),
        ("n = 0 local function add() n = n + 1 end", "redis.call('set', keys[1], 1) add() error()"),
        (
            "seen = {}",
            "if not seen[args[1]] then seen[args[1]] = 1 redis.call('rpush', keys[1], 1) end \
             return redis.call('llen', keys[1])",
        ),
        ("is_taken = false", "local was = is_taken is_taken = true return was"),
        ("t = {}", "local was = t.x setmetatable(t, {__index = {x = 1}}) return was"),
        ("add", "if not add then local n = 0 add = function() n = n + 1 end end add()"),
        ("limit = 10", "limit = tonumber(args[1]) return 'OK'"),
        ("words = ('a b c'):gmatch('%a')", "return words()"),
        ("config = {}", "config[keys[1]] = args[1]"),
    ] {
        load_with(&mut client, variables, body);
        for _ in 0..2 {
            let reply = client.ask("FCALL f 1 k 7");
            assert!(reply.contains("changes a variable of its library"), "{body}: {reply}");
        }
        assert_eq!(client.ask("EXISTS k"), ":0", "{body}");
    }
}

#[test]
fn libraries_with_caches_and_scratch_variables_work() {
    let cluster = TestCluster::start(1);
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    let add = "return redis.call('incrby', keys[1], step)";
    for (variables, body) in [
        ("plan", "plan = plan or cjson.decode('[7]') local step = plan[1]"),
        (
            "is_ready, max = false",
            "if not is_ready then is_ready, max = true, math.max end \
                                   local step = max(7, 1)",
        ),
        (
            "memo, size = {}, 0",
            "local arg = table.remove(args) \
                                if not memo[arg] then memo[arg], size = arg + 0, size + 1 end \
                                local step = memo[arg]",
        ),
        ("step", "step = step or redis.call('get', 'step')"),
        ("step", "if not step or redis.call('exists', 'stale') == 1 then step = 7 end"),
        ("step", "if not step then step = 7 redis.call('setnx', keys[1], 0) end"),
        ("call", "call = {args = args, now = redis.call('time')} local step = call.args[1]"),
        ("step", "step = 7 redis.call('set', 'token', math.random(1e9))"),
    ] {
        load_with(&mut client, variables, &format!("{body} {add}"));
        client.expect(&[("SET step 7", "+OK"), ("SET k 0", "+OK")]);
        for sum in [":7", ":14", ":21"] {
            assert_eq!(client.ask("FCALL f 1 k 7"), sum, "{body}");
        }
    }
    for (variables, body) in [
        ("memo = {}", "memo[args[1]] = memo[args[1]] or args[1] * 2 return memo[args[1]]"),
        ("errors", "errors = {} return args[1] * 2 + #errors"),
        ("ARGV, floor", "ARGV, floor = args, math.floor return floor(ARGV[1] * 2)"),
    ] {
        load_with(&mut client, variables, body);
        client.expect(&[("FCALL f 0 7", ":14"), ("FCALL f 0 8", ":16")]);
    }
}
