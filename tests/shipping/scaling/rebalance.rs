//! Tests `store rebalance` by checking where the real proxy looks for each key.

use std::collections::BTreeSet;
use std::fs;
use std::thread;

use rcgen::generate_simple_self_signed;

use super::twemproxy::{Twemproxy, apply, config, refusals};
use super::{clusters, direct, json, rebalance, size};
use support::cluster::{PATIENCE, TestCluster};
use support::process::{run, store_program};
use support::resp::Redis;
use support::{collections, eventually};

/// Keys of all forms: with hash tags and parts of them, non-ASCII, binary, long and empty.
fn keys(each: usize) -> Vec<Vec<u8>> {
    let long = "k".repeat(300);
    let forms = ["#", "{#}:cart", "{}#", "{#", "}#{a#}{b}", "größe-#-鍵", &(long + "#")];
    let mut keys = vec![Vec::new()];
    for number in 0..each {
        keys.extend(forms.map(|form| form.replace('#', &number.to_string()).into_bytes()));
        keys.push([&number.to_le_bytes()[..], b"\xff \r\n\x80"].concat());
    }
    keys
}

fn fill(redis: &mut Redis, keys: &[Vec<u8>]) {
    let pairs = keys.iter().flat_map(|key| [&key[..], b"v"]);
    assert_eq!(redis.call(&[&b"MSET"[..]].into_iter().chain(pairs).collect::<Vec<_>>()), "+OK");
}

#[track_caller]
fn assert_filled(redis: &mut Redis, keys: &[Vec<u8>]) {
    let values = redis.call(&[&[b"MGET".to_vec()], keys].concat());
    assert_eq!(values, format!("[{}]", vec!["v"; keys.len()].join(", ")));
}

/// The items of a cluster, with their databases, flags and expiry times.
fn dump(cluster: &TestCluster) -> BTreeSet<String> {
    cluster.client("dump").expect(0).out.lines().map(str::to_owned).collect()
}

#[test]
fn growing_from_two_to_three_moves_only_the_keys_that_change_owner() {
    let Some(mut clusters) = clusters(3) else { return };
    let in_db_3 = |config: String| config.replace("redis: true", "redis: true\n  redis_db: 3");
    let old = in_db_3(config(&clusters[..2]));
    let new = in_db_3(config(&clusters));
    let proxy = Twemproxy::start(&old);
    let keys = keys(200);
    let large = "x".repeat(200_000);
    let mut memcached = proxy.memcached();
    let mut redis = proxy.redis();
    fill(&mut redis, &keys);
    for n in 0..20 {
        assert_eq!(memcached.ask(format!("set m{n} {n} 9000 1\r\nv\r\n")).unwrap(), "STORED");
        assert_eq!(redis.ask(&format!("HSET h{n} f {n} large {large}")), ":2");
        assert_eq!(redis.ask(&format!("PEXPIRE h{n} 9000123")), ":1");
        // No pool has this database.
        direct(&clusters[0]).expect(&[("SELECT 5", "+OK"), (&format!("SET own{n} v"), "+OK")]);
    }
    let gets = |n| format!("gets m{n}\r\n");
    let tokens: Vec<_> = (0..20).map(|n| memcached.ask_until(&gets(n), "END").unwrap()).collect();
    drop(proxy);
    let before = clusters.each_ref().map(dump);
    let forecast = json(&rebalance(&clusters[0], &new, "--dry-run --json").expect(0));
    assert!(clusters.each_ref().map(dump) == before, "a dry run has changed items");

    // The leaders of a source and of the new cluster die once the first items have arrived.
    let [first, second, third] = &mut clusters;
    let dir = first.cwd();
    let leaders =
        [&*second, &*third].map(|cluster| eventually("a leader", PATIENCE, || cluster.leader()));
    let done = thread::scope(|scope| {
        let running =
            scope.spawn(|| run(store_program(), dir, &["rebalance", "new.yml", "--json"]));
        eventually("items arrive", PATIENCE, || match running.is_finished() || size(third) > 0 {
            true => Ok(()),
            false => Err("none".to_owned()),
        });
        third.kill9(&leaders[1]);
        second.kill9(&leaders[0]);
        json(&running.join().unwrap().expect(0))
    });
    let after = clusters.each_ref().map(dump);
    assert!(after[0].is_subset(&before[0]) && after[1].is_subset(&before[1]));
    let gone = &(&before[0] - &after[0]) | &(&before[1] - &after[1]);
    assert!(after[2] == gone, "the new cluster has other items than the old ones have lost");
    assert!(!gone.iter().any(|item| item.contains("own")));
    assert!(gone.iter().any(|item| item.contains("\"hash\"")));
    assert_eq!((&done["moved"], &done["items"]), (&gone.len().into(), &(keys.len() + 40).into()));
    assert_eq!(done["moves"], forecast["moves"]);
    assert!((keys.len() / 4..keys.len() / 2).contains(&gone.len()), "{done}");

    let proxy = Twemproxy::start(&new);
    let mut memcached = proxy.memcached();
    let mut redis = proxy.redis();
    assert_filled(&mut redis, &keys);
    for (n, before) in tokens.iter().enumerate() {
        assert_eq!(redis.ask(&format!("HGET h{n} f")), n.to_string());
        let now = memcached.ask_until(&gets(n), "END").unwrap();
        assert!(now[0].starts_with(&format!("VALUE m{n} {n} 1 ")) && now[1] == "v", "{now:?}");
        // An item that is written again gets a new token.
        let has_moved = gone.iter().any(|item| item.contains(&format!("\"m{n}\"")));
        assert!(has_moved || now == *before, "m{n} was touched");
    }
    rebalance(&clusters[0], &new, "").expect(0).says("0 of 1641 items moved.");
}

#[test]
fn rebalance_handles_ownership_conflicts_limits_and_logins() {
    let Some(clusters) = clusters(1) else { return };
    let checks =
        [owners_are_those_of_the_proxy, conflicts_need_a_choice, collections_move, nothing_is_lost];
    for check in checks {
        check(&clusters);
        for cluster in &clusters {
            assert_eq!(direct(cluster).ask("FLUSHALL"), "+OK");
        }
    }
    users_and_tls(clusters);
}

#[test]
fn rebalancing_with_the_refusals_works_once_exists_is_allowed() {
    let Some(clusters) = clusters(1) else { return };
    collections::fill_large(&mut direct(&clusters[1]));
    clusters.iter().for_each(|cluster| apply(cluster, &refusals()));
    let only_a = config(&clusters[..1]);
    let drain = format!("--drain {}", clusters[1].lb_client());
    rebalance(&clusters[0], &only_a, &drain).expect(1).complains("not permitted");
    clusters.iter().for_each(|cluster| apply(cluster, "ACL SETUSER default +exists"));
    rebalance(&clusters[0], &only_a, &drain).expect(0);
    assert_eq!(size(&clusters[1]), 0);
    collections::assert_large(&mut direct(&clusters[0]));
}

/// The proxy places the keys, so none may count as misplaced.
fn owners_are_those_of_the_proxy(clusters: &[TestCluster; 3]) {
    let shipped = config(clusters);
    let keys = keys(100);
    let hashes = ["md5", "murmur", "fnv1_32", "fnv1a_32", "fnv1_64", "fnv1a_64"];
    let mut configs = hashes.map(|hash| shipped.replace("md5", hash)).to_vec();
    configs.extend([
        shipped.replace("  hash: md5\n  hash_tag: \"{}\"\n  distribution: ketama\n", ""),
        shipped.replace("\"{}\"", "\"--\""),
        shipped.replace(":1 a\n", ":7 größer\n").replace(":1 b\n", ":2 b\n"),
        shipped.replace(":1 a\n", ":3\n").replace(":1 b\n", ":1\n"),
        // As an editor on Windows saves it.
        shipped.replace('\n', "\r\n"),
    ]);
    for config in configs {
        fill(&mut Twemproxy::start(&config).redis(), &keys);
        let said = rebalance(&clusters[0], &config, "--dry-run").expect(0).out;
        assert_eq!(said, "0 of 801 items would be moved.\n", "{config}");
        clusters.iter().for_each(|cluster| assert_eq!(direct(cluster).ask("FLUSHALL"), "+OK"));
    }
}

fn conflicts_need_a_choice(clusters: &[TestCluster; 3]) {
    let only_a = config(&clusters[..1]);
    let [mut a, mut b, _] = clusters.each_ref().map(direct);
    let drain = |more: &str| {
        rebalance(&clusters[0], &only_a, &format!("--drain {} {more}", clusters[1].lb_client()))
    };
    // An interrupted run has left `copied` in both.
    a.expect(&[("MSET copied 1 both owner", "+OK")]);
    b.expect(&[("MSET copied 1 both misplaced alone 1", "+OK")]);
    drain("--dry-run").expect(1).says("2 of 5 items would be moved.");
    drain("").expect(1).says("2 of 5 items moved.").complains("`both` in database 0");
    a.expect(&[("MGET copied both alone", "[1, owner, 1]")]);
    b.expect(&[("MGET copied both alone", "[nil, misplaced, nil]")]);
    drain("--prefer owner").expect(0).says("1 conflicts resolved");
    a.expect(&[("GET both", "owner")]);
    b.expect(&[("DBSIZE", ":0"), ("HSET both f v", ":1")]);
    drain("--prefer misplaced").expect(0);
    a.expect(&[("HGET both f", "v")]);
    b.expect(&[("DBSIZE", ":0")]);
}

fn collections_move(clusters: &[TestCluster; 3]) {
    let only_a = config(&clusters[..1]);
    let [mut a, mut b, mut c] = clusters.each_ref().map(direct);
    let drain = |more: &str| {
        rebalance(&clusters[0], &only_a, &format!("--drain {} {more}", clusters[1].lb_client()))
    };
    let all = format!("{} of", collections::FILLED);
    collections::fill(&mut c);
    // The second time, the owner has equal items, as after an interrupted run.
    for _ in 0..2 {
        collections::fill(&mut b);
        drain("").expect(0).says(&all);
        b.expect(&[("DBSIZE", ":0")]);
    }
    collections::assert_copied(&mut c, &mut a);

    collections::fill(&mut b);
    b.expect(&[("LSET long-list 599 new", "+OK")]);
    drain("").expect(1).complains("`long-list` in database 0").complains("1 keys have two");
    drain("--prefer misplaced").expect(0);
    a.expect(&[("LINDEX long-list 599", "new")]);
    assert_eq!(size(&clusters[0]), collections::FILLED as u64);

    collections::fill_large(&mut b);
    drain("").expect(0).says("5 of");
    b.expect(&[("DBSIZE", ":0")]);
    collections::assert_large(&mut a);
}

fn nothing_is_lost(clusters: &[TestCluster; 3]) {
    let [a, b, _] = clusters;
    let only_a = config(&clusters[..1]);
    direct(a).expect(&[("SET k v", "+OK")]);
    for twin in [a.lb_client(), a.client_address("srv-1")] {
        rebalance(a, &only_a, &format!("--drain {twin}")).expect(2);
    }
    rebalance(a, &only_a.replace("md5", "crc16"), "").expect(2).complains("must be one of md5");
    assert_eq!(size(a), 1);

    let drain = format!("--drain {}", b.lb_client());
    let large = "x".repeat(900_000);
    for n in 0..8 {
        assert_eq!(direct(b).ask(&format!("SET large{n} {large}")), "+OK");
    }
    let set = |setting| a.store(&format!("config set {setting} --lb {}", a.lb_client())).expect(0);
    set("max-item-size 512k");
    rebalance(a, &only_a, &drain).expect(1).complains("8 keys could not be moved");
    set("max-item-size 1m");
    set("memory-limit 4m");
    rebalance(a, &only_a, &drain).expect(1).complains("cluster a: ").complains("is full");
    assert!(size(b) > 0 && size(a) + size(b) == 9);
    set("memory-limit 0");
    // As docs/reference/proxies.md runs it in a pod.
    let piped = format!("cat new.yml | {} rebalance /dev/stdin {drain}", store_program());
    run("sh", a.cwd(), &["-c", &piped]).expect(0);
    assert_eq!([size(a), size(b)], [9, 0]);
}

fn users_and_tls(mut clusters: [TestCluster; 3]) {
    let new = config(&clusters);
    let keys = keys(10);
    fill(&mut direct(&clusters[0]), &keys);
    let dir = clusters[0].cwd().to_owned();
    let made = generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(dir.join("cert.pem"), made.cert.pem()).unwrap();
    fs::write(dir.join("key.pem"), made.signing_key.serialize_pem()).unwrap();
    fs::write(dir.join("users"), "default:secret\n").unwrap();
    let mut restart = |options: &str| {
        for cluster in &mut clusters {
            cluster.stop_lb();
            cluster.start_lb_with(&options.replace('@', &dir.display().to_string()));
        }
    };
    restart("--auth-file @/users --tls-cert @/cert.pem --tls-key @/key.pem");
    fs::write(dir.join("new.yml"), &new).unwrap();
    let line = ["rebalance", "new.yml", "--login", "users", "--tls-ca", "cert.pem"];
    run(store_program(), &dir, &line).expect(0).says("a -> c: ");

    restart("--auth-file @/users --tls-cert= --tls-key=");
    let proxy = Twemproxy::start(
        &new.replace("redis: true", "redis: true\n  redis_auth: secret\n  redis_db: 3"),
    );
    // This also waits until the load balancers serve again.
    run(store_program(), &dir, &line[..4]).expect(0).says("0 of 81 items moved.");
    // The proxy's SELECT comes before its AUTH, so it reads database 0 despite `redis_db`.
    let mut redis = proxy.redis();
    assert_eq!(redis.ask("AUTH secret"), "+OK");
    assert_filled(&mut redis, &keys);
}
