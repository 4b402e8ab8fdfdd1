//! Tests that a scan returns every key that exists from its first call to its last, even if the
//! first call runs before the writes of those keys are applied.

use model::item::lock_value;
use support::cluster::TestCluster;
use support::resp::{Redis, command};

type Commands = Vec<Vec<String>>;

/// The script runs the commands in its arguments, and returns their replies.
const RUN_ALL: &str = "local replies = {}
for at, line in ipairs(ARGV) do replies[at] = redis.call(unpack(cjson.decode(line))) end
return replies";

/// Splits commands at `;`. A command with `#` is repeated for the numbers from 0 to `count - 1`.
fn commands(lines: &str, count: usize) -> Commands {
    let expand = |line: &str| {
        let numbers = 0..if line.contains('#') { count } else { 1 };
        Vec::from_iter(numbers.map(|number| {
            let line = line.replace('#', &number.to_string());
            Vec::from_iter(line.split_whitespace().map(str::to_owned))
        }))
    };
    lines.split(';').flat_map(expand).collect()
}

/// Sends the commands at once, and returns their replies.
fn run_all(client: &mut Redis, commands: &Commands) -> Vec<String> {
    client.send(Vec::from_iter(commands.iter().flat_map(|it| command(it)))).unwrap();
    let replies = Vec::from_iter(commands.iter().map(|_| client.reply()));
    assert_eq!(replies.iter().find(|reply| reply.starts_with('-')), None);
    replies
}

/// Sends the commands at once, and returns the last reply.
fn pipelined(client: &mut Redis, commands: &Commands) -> String {
    run_all(client, commands).pop().unwrap()
}

/// A read at the end of a pipeline waits until the writes before it are applied. A read that is
/// followed by another write does not.
fn before_a_write(client: &mut Redis, first: &Commands) -> String {
    let all = [first.clone(), commands("SELECT 2; INCR later; SELECT 0", 1)].concat();
    run_all(client, &all).swap_remove(first.len() - 1)
}

/// The last element of an array whose other elements are not arrays.
fn last_element(array: &str) -> String {
    let elements = &array[1..array.len() - 1];
    let start = elements.find('[').or_else(|| elements.rfind(' ').map(|at| at + 1));
    elements[start.unwrap()..].to_owned()
}

fn in_multi(client: &mut Redis, inner: &Commands) -> String {
    let all = [commands("MULTI", 1), inner.clone(), commands("EXEC", 1)].concat();
    last_element(&pipelined(client, &all))
}

fn in_script(client: &mut Redis, commands: &Commands) -> String {
    let head = ["EVAL", RUN_ALL, "0"].map(str::to_owned);
    let lines = commands.iter().map(|it| serde_json::to_string(it).unwrap());
    last_element(&client.call(&Vec::from_iter(head.into_iter().chain(lines))))
}

type Way = fn(&mut Redis, &Commands) -> String;

const WAYS: [(&str, Way); 4] = [
    ("a pipeline", pipelined),
    ("the middle of a pipeline", before_a_write),
    ("MULTI", in_multi),
    ("a script", in_script),
];

fn elements(reply: &str) -> Vec<String> {
    let parts = reply.split(['[', ']', ',', ' ']).filter(|part| !part.is_empty());
    parts.map(str::to_owned).collect()
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort_unstable();
    keys
}

/// Continues the scan that has returned `page`. Returns the elements of all pages, sorted.
fn finish_scan(client: &mut Redis, scan: &str, mut page: String) -> Vec<String> {
    let mut found = Vec::new();
    loop {
        let mut parts = elements(&page);
        let cursor = parts.remove(0);
        found.append(&mut parts);
        if cursor == "0" {
            return sorted(found);
        }
        page = client.ask(&format!("{scan} {cursor} COUNT 300"));
    }
}

/// Describes how `found` differs from `expected`, if it does.
fn difference(found: &[String], expected: &[String]) -> Option<String> {
    let missing = expected.iter().filter(|key| found.binary_search(key).is_err()).count();
    let sizes = format!("{} instead of {}", found.len(), expected.len());
    (found != expected).then(|| format!("{missing} are missing, and there are {sizes}"))
}

/// Gives databases 0 and 1 a thousand keys each, and database 0 a hundred locks.
fn fill(client: &mut Redis) {
    let fill = "for n = 0, 999 do redis.call('SET', ARGV[1] .. n, 1) end";
    let locks = commands("SET #.lock", 100).into_iter().map(|mut set| {
        set.extend([lock_value("me", 7), "EX".to_owned(), "9000".to_owned()]);
        set
    });
    pipelined(client, &commands("FLUSHALL; SELECT 1", 1));
    client.call(&["EVAL", fill, "0", "other"]);
    pipelined(client, &commands("SELECT 0", 1).into_iter().chain(locks).collect());
    client.call(&["EVAL", fill, "0", "old"]);
}

#[test]
fn scans_include_keys_whose_writes_are_not_applied_yet() {
    let cluster = TestCluster::start(1);
    let client = &mut Redis::open(cluster.lb_client()).unwrap();
    let mut failures = Vec::new();
    for writes in [
        "SET new# 1",
        "DEL old#; SET old# 2; RPUSH list# a",
        "RENAME old# renamed#; COPY renamed# copy#",
        "SELECT 1; MOVE other# 0; SELECT 0",
        "FLUSHDB; SET old# 2; SET new# 1",
        "SWAPDB 0 1",
        "SET early# 1; SELECT 1; SET new# 1; SELECT 0; SWAPDB 0 1; SET late# 1",
    ] {
        for (way, run) in WAYS {
            // Scripts read the same state as `MULTI`, and the end of a pipeline reads applied state.
            let reads = if matches!(way, "a script" | "a pipeline") { 1 } else { 3 };
            for read in ["SCAN 0 COUNT 400", "KEYS *", "DBSIZE"].into_iter().take(reads) {
                fill(client);
                let reply = run(client, &commands(&format!("{writes}; {read}"), 100));
                let keys = sorted(elements(&client.ask("KEYS *")));
                let failure = match read {
                    "DBSIZE" => (reply != format!(":{}", keys.len())).then_some(reply),
                    "KEYS *" => difference(&sorted(elements(&reply)), &keys),
                    _ => difference(&finish_scan(client, "SCAN", reply), &keys),
                };
                failures.extend(failure.map(|it| format!("{writes}; {read} in {way}: {it}")));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn script_that_alternates_scans_and_writes_sees_its_own_keys() {
    let cluster = TestCluster::start(1);
    let client = &mut Redis::open(cluster.lb_client()).unwrap();
    fill(client);
    let script = "for round = 1, 3 do
        for n = 1, 100 do redis.call('SET', 'new' .. round .. ':' .. n, 1) end
        if #redis.call('KEYS', 'new*') ~= 100 * round then return round end
    end
    return redis.call('SCAN', 0, 'COUNT', 500)";
    let page = client.call(&["EVAL", script, "0"]);
    let keys = sorted(elements(&client.ask("KEYS *")));
    assert_eq!(difference(&finish_scan(client, "SCAN", page), &keys), None);
}

#[test]
fn a_scan_across_swapdb_returns_the_keys_that_both_databases_have() {
    let cluster = TestCluster::start(1);
    let client = &mut Redis::open(cluster.lb_client()).unwrap();
    // The numbers of the databases decide how far apart their keys are stored.
    for other in [1, 2, 255] {
        let fill = format!("FLUSHALL; SELECT {other}; SET key# 1; SELECT 0; SET key# 2");
        pipelined(client, &commands(&fill, 3000));
        let mut found = Vec::new();
        let mut cursor = "0".to_owned();
        while found.is_empty() || cursor != "0" {
            let mut page = elements(&client.ask(&format!("SCAN {cursor} COUNT 30")));
            cursor = page.remove(0);
            found.append(&mut page);
            assert_eq!(client.ask(&format!("SWAPDB 0 {other}")), "+OK");
        }
        let keys = sorted(elements(&client.ask("KEYS *")));
        assert_eq!(difference(&sorted(found), &keys), None, "database {other}");
    }
}

#[test]
fn scans_of_collections_include_elements_that_are_not_applied_yet() {
    let cluster = TestCluster::start(1);
    let client = &mut Redis::open(cluster.lb_client()).unwrap();
    for (add, scan, list) in [
        ("HSET c NAME 1", "HSCAN c", "HGETALL c"),
        ("SADD c NAME", "SSCAN c", "SMEMBERS c"),
        ("ZADD c 1 NAME", "ZSCAN c", "ZRANGE c 0 -1 WITHSCORES"),
    ] {
        for (way, run) in WAYS {
            let old = add.replace("NAME", "old#");
            pipelined(client, &commands(&format!("DEL c; {old}"), 1000));
            let new = add.replace("NAME", "new#");
            let page = run(client, &commands(&format!("{new}; {scan} 0 COUNT 400"), 100));
            let all = sorted(elements(&client.ask(list)));
            assert_eq!(difference(&finish_scan(client, scan, page), &all), None, "{scan} in {way}");
        }
    }
}

#[test]
fn randomkey_also_picks_keys_that_are_not_applied_yet() {
    let cluster = TestCluster::start(1);
    let client = &mut Redis::open(cluster.lb_client()).unwrap();
    fill(client);
    let script = "for n = 1, 1000 do redis.call('SET', 'new' .. n, 1) end
    local new = 0
    for n = 1, 400 do if redis.call('RANDOMKEY'):sub(1, 3) == 'new' then new = new + 1 end end
    return new";
    let new: usize = client.call(&["EVAL", script, "0"])[1..].parse().unwrap();
    assert!((100..300).contains(&new), "{new} of 400 keys are new, but about half should be");
}
