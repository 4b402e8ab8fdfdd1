//! Tests how many log entries Redis commands produce.

use serde_json::Value;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::{Redis, ask_all};

/// Writes that change nothing, with the beginnings of their replies.
const IDLE: [(&str, &str); 16] = [
    ("LPOP none", "nil"),
    ("RPOPLPUSH none other", "nil"),
    ("ZPOPMIN none", "[]"),
    ("XREADGROUP GROUP g c STREAMS stream >", "nil"),
    ("XAUTOCLAIM stream g c 0 0", "[0-0"),
    ("SET lock mine NX PX 1000", "nil"),
    ("DEL none", ":0"),
    ("EXPIRE none 5", ":0"),
    ("SADD set a", ":0"),
    ("ZADD due 5 a", ":0"),
    ("ZREMRANGEBYSCORE due 0 1", ":0"),
    ("INCR lock", "-ERR"),
    ("LPUSH lock a", "-WRONGTYPE"),
    ("EVAL return(redis.call('lpop','none')) 0", "nil"),
    ("EVAL_RO return(redis.call('get','lock')) 0", "held"),
    ("FCALL_RO one 0", ":1"),
];

const LIBRARY: &str = "#!lua name=lib\n\
    redis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}";

/// The transactions that `work` adds to the log, as `store log` prints them.
fn logged_by(cluster: &TestCluster, client: &mut Redis, work: impl Fn(&mut Redis)) -> Vec<Value> {
    let mark = format!("mark{}", client.ask("INCR marks"));
    client.ask(&format!("SET {mark} 1"));
    work(client);
    client.ask(&format!("DEL {mark}"));
    eventually("the log has both marks", PATIENCE, || {
        let log = cluster.store("log store-data/srv-1 --all --json").out;
        let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let lines = Vec::from_iter(lines.filter(|line| line["op"] == "transaction"));
        match Vec::from_iter(lines.split(|line| line["changes"][0]["key"] == *mark))[..] {
            [_, between, _] => Ok(between.to_vec()),
            _ => Err(log),
        }
    })
}

#[test]
fn commands_that_change_nothing_are_not_logged() {
    let cluster = TestCluster::start_undisturbed(3, "");
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    assert_eq!(client.call(&["FUNCTION", "LOAD", LIBRARY]), "lib");
    ask_all(&mut client, "SET lock held; XGROUP CREATE stream g 0 MKSTREAM");
    // The first time stores the members, the consumer and the scripts.
    let pipeline = IDLE.map(|(line, _)| line).join("; ");
    ask_all(&mut client, &pipeline);
    for node in cluster.nodes() {
        let logged = logged_by(&cluster, &mut Redis::open(node).unwrap(), |client| {
            let replies = IDLE.map(|(line, expected)| {
                let reply = client.ask(line);
                assert!(reply.starts_with(expected), "{line}: {reply}");
                reply
            });
            assert_eq!(ask_all(client, &pipeline), replies.join("; "));
            let executed = ask_all(client, &format!("MULTI; {pipeline}; EXEC"));
            assert!(executed.ends_with(&format!("[{}]", replies.join(", "))), "{executed}");
        });
        assert!(logged.is_empty(), "{node}: {logged:?}");
    }
}

#[test]
fn pipeline_is_one_log_entry_and_survives_a_restart() {
    let mut cluster = TestCluster::start_undisturbed(3, "");
    for node in cluster.nodes() {
        let logged = logged_by(&cluster, &mut Redis::open(node).unwrap(), |client| {
            let replies = ask_all(client, "SET n 1; INCR n; MULTI; INCR n; EXEC; INCR n");
            assert_eq!(replies, "+OK; :2; +OK; +QUEUED; [:3]; :4");
        });
        let values = Vec::from_iter(logged.iter().map(|line| line["changes"][0]["value"].clone()));
        assert_eq!(values, ["1", "2", "3", "4"]);
        assert!(logged.iter().all(|line| line["index"] == logged[0]["index"]), "{logged:?}");
    }
    cluster.kill9("srv-1");
    cluster.start_server("srv-1");
    cluster.wait_until_level();
    Redis::open(cluster.client_address("srv-1")).unwrap().expect(&[("GET n", "4")]);
}
