//! Tests large transactions, scripts and replies, at sizes that ordinary applications use.

use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::resp::{Redis, ask_all, command};

/// Runs `each` for the numbers below `count` in one `MULTI`, and returns the reply to `EXEC`.
fn multi(client: &mut Redis, count: usize, each: impl Fn(usize) -> String) -> String {
    let commands: String = (0..count).map(|number| each(number) + ";").collect();
    let replies = ask_all(client, &format!("MULTI; {commands} EXEC"));
    replies.rsplit("; ").next().unwrap().to_owned()
}

fn array(part: &str, count: usize) -> String {
    format!("[{}]", vec![part; count].join(", "))
}

#[test]
fn large_transactions_and_replies_pass_through_every_node() {
    let cluster = TestCluster::start(3);
    let value = "v".repeat(10_000);
    for node in cluster.nodes() {
        let client = &mut Redis::open(node).unwrap();
        assert_eq!(multi(client, 500, |it| format!("SET k{it} {value}")), array("+OK", 500));
        let keys = (0..2000).map(|number| format!("k{}", number % 500));
        let words = Vec::from_iter(["MGET".to_owned()].into_iter().chain(keys));
        assert!(client.call(&words) == array(&value, 2000));
        let deleted = multi(client, 10_500, |number| format!("DEL k{number}"));
        assert_eq!([":1", ":0"].map(|reply| deleted.matches(reply).count()), [500, 10_000]);
        client.expect(&[("KEYS k*", "[]")]);
    }
}

#[test]
fn long_scripts_take_effect_and_survive_a_restart() {
    let mut cluster = TestCluster::start(1);
    let client = &mut Redis::open(cluster.lb_client()).unwrap();
    let mut eval = |script: &str| client.call(&["EVAL", script, "0"]);
    assert_eq!(eval("for i = 1, 20000 do redis.call('SET', 'k' .. i, i) end return 1"), ":1");
    let delete = "local keys = redis.call('KEYS', 'k*[02468]')
        for _, key in ipairs(keys) do redis.call('DEL', key) end return #keys";
    assert_eq!(eval(delete), ":10000");

    let json = format!(
        "[{}]",
        [r#"{"name":"0123456789012345678901234567","n":1}"#].repeat(10_400).join(",")
    );
    let edit = "local all = cjson.decode(ARGV[1]) for _, it in ipairs(all) do it.n = 22 end
        return redis.call('SET', 'json', cjson.encode(all))";
    client
        .send([command(&["EVAL", edit, "0", &json]), command(&["STRLEN", "json"])].concat())
        .unwrap();
    assert_eq!(
        [client.reply(), client.reply()],
        ["+OK".to_owned(), format!(":{}", json.len() + 10_400)]
    );

    cluster.kill9("srv-1");
    cluster.start_server("srv-1");
    cluster.wait_for_servers(1);
    assert_eq!(client.ask("KEYS k*").matches('k').count(), 10_000);
    // All changes of a series are shown with the entry at which they count.
    let log = cluster.store("log srv-1").expect(0).out;
    let deletes = log.lines().filter(|line| line.ends_with("(delete)"));
    let indexes = Vec::from_iter(deletes.map(|line| line.split(' ').next()));
    assert_eq!((indexes.len(), indexes.first()), (10_000, indexes.last()));
}

#[test]
fn endless_scripts_end_with_an_error_and_cause_no_election() {
    let cluster = TestCluster::start_undisturbed(3, "");
    cluster.store("config set script-time 2h").expect(2).complains("from 10ms to 60s");
    // Together they take longer than a request's deadline.
    cluster.store("config set script-time 300ms").expect(0);
    let term = || {
        let leader = cluster.client_address(&cluster.wait_for_leader(PATIENCE));
        Connection::open(leader).unwrap().stats().unwrap()["raft_term"].clone()
    };
    let before = term();
    let lb = cluster.lb_client();
    let script = "redis.call('SET', 'begun', 1) while true do pcall(function() end) end";
    std::thread::scope(|scope| {
        for _ in 0..10 {
            scope.spawn(|| {
                let reply = Redis::open(lb).unwrap().call(&["EVAL", script, "0"]);
                assert!(
                    reply.starts_with("-STORELIMIT the script exceeded the time limit of 300ms"),
                    "{reply}"
                );
            });
        }
    });
    assert_eq!(term(), before);
    Redis::open(lb).unwrap().expect(&[("EXISTS begun", ":0")]);
}

#[test]
fn script_kill_works_from_any_node() {
    let cluster = TestCluster::start(3);
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    let script = "redis.call('SET', 'begun', 1) while true do pcall(function() end) end";
    for node in cluster.nodes() {
        let mut killer = Redis::open(node).unwrap();
        assert!(killer.ask("SCRIPT KILL").starts_with("-NOTBUSY"));
        client.send(support::resp::command(&["EVAL", script, "0"])).unwrap();
        support::eventually("the script runs", PATIENCE, || {
            let reply = killer.ask("SCRIPT KILL");
            (reply == "+OK").ok_or(reply)
        });
        assert!(client.reply().contains("Script killed"));
        client.expect(&[("EXISTS begun", ":0")]);
    }
}
