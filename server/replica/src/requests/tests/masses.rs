//! Tests that work on very many items is spread over many turns. [`Cluster::turn`] checks the
//! budget of each turn.

use model::request::poll::TooOld;
use model::request::watch::{ListItems, Page};
use model::settings::EvictionPolicy;

use super::*;

impl Cluster {
    /// Advances the clock until a batch is answered. Returns the number of ticks.
    pub(super) fn wait_for(&mut self, answer: &Answer) -> usize {
        let mut ticks = 0;
        while answer.0.lock().unwrap().is_empty() {
            assert!(ticks < 2000, "no answer comes");
            self.advance_ms(10);
            ticks += 1;
        }
        ticks
    }

    /// Stores `count` items, using pipelined batches.
    pub(super) fn fill(&mut self, prefix: &str, count: usize, (exptime, value): (u64, &str)) {
        let set = |key| format!("set {prefix}{key:05} 0 {exptime} {}\r\n{value}\r\n", value.len());
        for sets in (0..count).map(set).collect::<Vec<_>>().chunks(250) {
            let answer = self.play(1, &sets.concat());
            self.wait_for(&answer);
            answer.expect(&"STORED\r\n".repeat(sets.len()));
        }
    }

    fn list(&mut self, prefix: &'static str) -> Answer {
        let list = ListItems { prefix: prefix.into(), ..ListItems::default() };
        self.play_requests(1, vec![Request::Transaction(list.transaction().unwrap())])
    }
}

#[test]
fn a_mass_expiry_ends_no_watch_of_another_prefix() {
    let mut cluster = Cluster::led(3);
    for id in 1..=3 {
        cluster.driver(id).keystore_mut().set_default_history_limit(16 * 1024);
        cluster.driver(id).keystore_mut().limit_work(1000);
    }
    cluster.fill("cache/", 2000, (1, "1"));
    let place = cluster.place();
    let [other, lost] = ["config/", "cache/01999"].map(|prefix| cluster.poll(2, &[prefix], place));
    cluster.advance_ms(2000);
    assert!(TooOld::from_reply(&lost.reply()).is_some());
    cluster.play(1, &set("config/a", "1"));
    cluster.wait_for(&other);
    assert!(other.polled().through > place);
    for id in 1..=3 {
        cluster.poll(id, &["config/"], place).tells(&["set config/a"]);
        assert_eq!(cluster.driver(id).local.keystore.len(), 1);
    }
}

#[test]
fn writes_go_on_while_a_lowered_limit_is_reached() {
    let mut cluster = Cluster::led(3);
    (1..=3).for_each(|id| cluster.driver(id).keystore_mut().limit_work(1000));
    cluster.fill("old/", 3000, (0, "1"));
    let limit = cluster.make_full(EvictionPolicy::Lru, 3);
    cluster.fill("new/", 500, (0, "1"));
    assert!(cluster.driver(1).local.keystore.memory_bytes() > limit);
    cluster.pass_ms(500);
    let bytes = cluster.driver(1).local.keystore.memory_bytes();
    assert!((limit / 10 * 9..=limit).contains(&bytes), "{bytes} of {limit}");
    assert_eq!(cluster.driver(1).writes.admission.evictions.next_deadline(), None);
}

#[test]
fn writes_cannot_outrun_the_eviction() {
    let mut cluster = Cluster::led(1);
    let value = "x".repeat(50_000);
    cluster.fill("old/", 100, (0, &value));
    cluster.driver(1).keystore_mut().limit_work(4);
    let limit = cluster.make_full(EvictionPolicy::Lru, 1);
    for round in 0..10 {
        cluster.fill(&format!("{round}/"), 10, (0, &value));
        assert!(cluster.driver(1).local.keystore.memory_bytes() < limit + (2 << 20));
    }
}

#[test]
fn watch_listing_cost_scales_with_listed_items() {
    let ticks = [2000, 20_000].map(|keys| {
        let mut cluster = Cluster::led(1);
        cluster.fill("other/", keys, (0, "1"));
        cluster.fill("config/", 1, (0, "1"));
        let answers: Vec<_> = (0..200).map(|_| cluster.list("config/")).collect();
        let ticks: usize = answers.iter().map(|answer| cluster.wait_for(answer)).sum();
        assert!(ticks < 25, "200 watchers share one pass over the items: {ticks}");
        assert!(
            answers.iter().all(|it| Page::from_reply(&it.reply()).unwrap().items().count() == 1)
        );
        let all = cluster.list("other/");
        let ticks = cluster.wait_for(&all);
        assert_eq!(Page::from_reply(&all.reply()).unwrap().items().count(), keys);
        ticks
    });
    assert!(ticks[1] <= 12 * (ticks[0] + 1), "{ticks:?}");
}

#[test]
fn only_affected_reads_wait_for_mass_expiry() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, "mset other 1 changed 1 stored 1").is("+OK");
    cluster.fill("cache/", 2000, (1, "1"));
    for id in 1..=3 {
        cluster.driver(id).keystore_mut().limit_work(8);
        cluster.slow_apply(id);
    }
    while !cluster.driver(2).local.keystore.is_preparing() {
        cluster.advance_ms(10);
    }
    // Unlike a transaction, a memcached write is logged before the entries ahead of it are executed.
    cluster.play(1, &[set("changed", "2"), set("stored", "2")].concat());
    cluster.advance_ms(50);
    let mut waiting = Vec::new();
    for id in [1, 2] {
        let other = cluster.command(id, "get other");
        cluster.wait_for(&other);
        other.is("$1 1");
        for line in ["get changed", "get stored", "exists other cache/00000", "dbsize"] {
            waiting.push(cluster.command(id, line));
        }
    }
    cluster.play(1, "flush_all\r\n");
    cluster.advance_ms(50);
    let flushed = cluster.command(1, "get other");
    cluster.advance_ms(50);
    assert!(cluster.driver(1).local.keystore.is_preparing());
    flushed.expect_none();
    waiting.iter().for_each(Answer::expect_none);
    cluster.driver(1).keystore_mut().limit_work(1000);
    cluster.wait_for(&flushed);
    flushed.is("$-1");
}
