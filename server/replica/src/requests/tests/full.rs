//! Tests for a full store as Redis clients see it: what frees memory, what counts as a use, and
//! what is evicted.

use model::item::SCRIPTS_DB;
use model::settings::EvictionPolicy;
use model::transaction::Budget;
use state::keystore::KeystoreLimits;

use super::*;
use crate::requests::Thresholds;

const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

/// The SHA-1 of `return(0)`.
const ZERO: &str = "32ffbd4626940b1f6a9c77ba13acf5b2e95c350c";

impl Cluster {
    /// Sets the memory limit of server 1 to its current usage divided by `divisor`, and returns
    /// that limit.
    pub(super) fn make_full(&mut self, policy: EvictionPolicy, divisor: u64) -> u64 {
        let keystore = &mut self.driver(1).local.keystore;
        let limit = keystore.memory_bytes() / divisor;
        keystore.set_limits(KeystoreLimits {
            memory_bytes: Some(limit),
            policy,
            ..Default::default()
        });
        limit
    }
}

#[test]
fn full_store_accepts_script_that_releases_lock() {
    let mut cluster = Cluster::led(1);
    cluster.command(1, "set lock 1").is("+OK");
    cluster.make_full(EvictionPolicy::None, 1);
    let loaded =
        cluster.command(1, "script load return(redis.call('del',KEYS[1]))").text().unwrap();
    let sha = loaded.strip_prefix("$40").expect(&loaded).trim();
    cluster.command(1, &format!("evalsha {sha} 1 lock")).is(":1");
    cluster.command(1, "set lock 2, set more 1").is(&format!("+OK {OOM}"));
}

#[test]
fn a_pipeline_uses_the_room_that_it_frees_and_no_more() {
    let full = || {
        let mut cluster = Cluster::led(3);
        cluster.command(1, "mset a1 1 a2 1").is("+OK");
        cluster.make_full(EvictionPolicy::None, 1);
        cluster
    };
    for id in [1, 2] {
        for (frees, reply) in
            [("flushall sync", "+OK"), ("del a1 a2", ":2"), ("getdel a1, expire a2 0", "$1 1 :1")]
        {
            let answer = full().command(id, &format!("{frees}, set b1 1, set b2 1, set b3 1"));
            answer.is(&format!("{reply} +OK +OK {OOM}"));
        }
        let sets = ["b1", "b2", "b3"].map(|key| set(key, "1")).concat();
        for (frees, reply) in
            [("flush_all", "OK"), ("mx a", "HD"), ("delete a1\r\nmd a2", "DELETED HD")]
        {
            let answer = full().play(id, &format!("{frees}\r\n{sets}"));
            answer.is(&format!("{reply} STORED STORED SERVER_ERROR out of memory storing object"));
        }
    }
}

#[test]
fn scripts_of_eval_evict_the_least_recently_used_ones_and_no_item() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, "set a 1").is("+OK");
    cluster.make_full(EvictionPolicy::Lru, 1);
    let [loaded, unused, last] = [
        "930269f31393d0be681588b6ab08dccee7d6bb67",
        "572625a1039fb30b308c236ab7091a2bd7724d22",
        "5dc031e85a3cd7aab141890b4871377cf2adf809",
    ];
    cluster.command(1, "eval return(0) 0, eval return(1) 0").is(":0 :1");
    cluster.command(1, "script load return(1)").is(&format!("$40 {loaded}"));
    for number in 2..=600 {
        let answer = cluster.command(1, &format!("eval return({number}) 0; evalsha {ZERO} 0"));
        cluster.wait_for(&answer);
        answer.is(&format!("*2 :{number} :0"));
    }
    cluster.elect(2);
    cluster.command(2, &format!("script exists {loaded} {unused} {last}")).is("*3 :1 :0 :1");
    let keystore = &cluster.driver(2).local.keystore;
    assert_eq!((keystore.len(), keystore.size(SCRIPTS_DB).items), (1, 501));
}

#[test]
fn metadata_commands_do_not_count_as_use() {
    let questions = ["ttl a", "pttl a", "expiretime a", "type a", "exists a", "item.watch a"];
    for command in questions.into_iter().chain(["get a", "touch a"]) {
        let mut cluster = Cluster::led(1);
        cluster.command(1, "set a 1, set b 1").is("+OK +OK");
        cluster.make_full(EvictionPolicy::Lru, 1);
        cluster.command(1, command);
        cluster.command(1, "set c 1").is("+OK");
        let is_evicted = cluster.driver(1).local.keystore.get(b"a").is_none();
        assert_eq!(is_evicted, questions.contains(&command), "{command}");
    }
}

#[test]
fn volatile_lru_evicts_only_items_that_expire() {
    // When only a few of many items have a deadline, eviction finds them by a different method.
    for jobs in [1, 40] {
        let mut cluster = Cluster::led(1);
        (0..jobs).for_each(|job| cluster.command(1, &format!("set job{job} 1")).is("+OK"));
        cluster.command(1, "set a 1 ex 100, set b 1 ex 200").is("+OK +OK");
        cluster.make_full(EvictionPolicy::VolatileLru, 1);
        cluster.command(1, "get a").is("$1 1");
        // With this value, an item uses as much memory as one with a deadline.
        let value = "1".repeat(20);
        cluster.command(1, &format!("set c {value}")).is("+OK");
        cluster.command(1, "exists a, exists b").is(":1 :0");
        cluster.command(1, &format!("set d {value}")).is("+OK");
        cluster.command(1, "set e 1, dbsize").is(&format!("{OOM} :{}", jobs + 2));
        cluster
            .command(1, "config get maxmemory-policy")
            .is("*2 $16 maxmemory-policy $12 volatile-lru");
    }
}

#[test]
fn a_script_may_catch_the_error_of_a_full_store_and_pop() {
    let catches = "eval return{redis.pcall('set','k',('v'):rep(99)),redis.call('lpop','q')} 0";
    let fails = catches.replace("pcall", "call");
    // With the small budget, all scripts run on a thread.
    for work_bytes in [Budget::TURN.work_bytes, 1200] {
        let mut cluster = Cluster::led(3);
        cluster.command(1, "rpush q a b c d").is(":4");
        cluster.make_full(EvictionPolicy::None, 2);
        let turn = Budget { work_bytes, ..Budget::TURN };
        cluster.driver(1).set_thresholds(Thresholds { turn, ..Thresholds::default() });
        for (id, line, reply) in [
            (1, catches.to_owned(), format!("*2 {OOM} $1 a")),
            (2, fails.clone(), OOM.to_owned()),
            (2, catches.to_owned(), format!("*2 {OOM} $1 b")),
            (1, format!("lpop q; {fails}"), OOM.to_owned()),
            (1, format!("set other 1; {catches}"), OOM.to_owned()),
            (1, catches.replace("return", "#!lua\nreturn"), OOM.to_owned()),
            (2, "llen q, dbsize".to_owned(), ":2 :1".to_owned()),
        ] {
            let answer = cluster.command(id, &line);
            cluster.wait_for(&answer);
            answer.is(&reply);
        }
    }
}

#[test]
fn at_the_limit_of_the_disks_only_growth_is_refused() {
    let turn = Budget { work_bytes: 0, ..Budget::TURN };
    for thresholds in [Thresholds::default(), Thresholds { turn, ..Thresholds::default() }] {
        let mut cluster = Cluster::led(3);
        cluster.command(1, "set a 1, rpush jobs x y").is("+OK :2");
        let driver = cluster.driver(1);
        driver.set_thresholds(thresholds);
        driver.local.obstacles.disk_limit = Some(driver.keystore().memory_bytes());
        for grows in ["set b 1", "rpush jobs z", "eval redis.call('set','b','1') 0"] {
            let answer = cluster.command(2, grows);
            cluster.wait_for(&answer);
            answer.is("-MISCONF disk full, not executed");
        }
        cluster.play(2, &set("b", "1")).is("SERVER_ERROR disk full, not executed");
        cluster.play(2, &set("a", "2")).is("STORED");
        cluster.driver(1).set_thresholds(Thresholds::default());
        cluster.command(2, "set a 3, rpoplpush jobs active, lpop jobs").is("+OK $1 y $1 x");
        cluster.command(2, "del active, set b 1").is(":1 +OK");
    }
}
