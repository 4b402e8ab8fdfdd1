//! Tests of how items are chosen for eviction.

use std::ops::Range;

use model::operation::packed_keys;
use model::response::ItemSource;
use model::settings::EvictionPolicy;
use model::transaction::Reply;

use super::fields::run;
use super::*;

/// Returns a keystore at its memory limit with `items` items, stored one second apart.
fn full(items: u64) -> Keystore {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for number in 0..items {
        keystore.set_estimated_time(1_700_000_000_000 + number * 1000);
        let key = number.to_string();
        let value = b"value";
        let store = Store {
            verb: StoreVerb::Set,
            key: key.as_bytes(),
            flags: 0,
            exptime: 0,
            value: &value[..],
        };
        keystore.apply(number + 1, &Command::write(0, None, Operation::Store(store)));
    }
    let memory_bytes = Some(keystore.memory_bytes());
    keystore.set_limits(KeystoreLimits {
        memory_bytes,
        policy: EvictionPolicy::Lru,
        ..Default::default()
    });
    keystore
}

fn evict(keystore: &mut Keystore, victims: &Victims) -> Evicted {
    let action = Action::Evict { up_to: victims.up_to, keys: &victims.keys };
    let index = keystore.applied() + 1;
    match keystore.apply(index, &Command::new(0, None, action)) {
        Applied::Evicted(evicted) => evicted,
        other => panic!("{other:?}"),
    }
}

#[test]
fn items_in_use_survive_the_eviction_of_most_others() {
    let mut keystore = full(20_000);
    let hot = |number: u64| number.is_multiple_of(10);
    for _ in 0..30 {
        keystore.set_estimated_time(keystore.now_ms() + 1000);
        for number in (0..20_000).filter(|number| hot(*number)) {
            assert!(keystore.lookup(number.to_string().as_bytes(), true).is_ok(), "{number}");
        }
        let before = keystore.memory_bytes();
        let victims = keystore.choose_victims(10_000, b"new").unwrap();
        let evicted = evict(&mut keystore, &victims);
        let freed = before - keystore.memory_bytes();
        assert!((10_000..80_000).contains(&freed), "{freed}");
        assert_eq!(evicted.unread, evicted.items);
    }
    assert!(keystore.len() < 10_000, "{}", keystore.len());
}

#[test]
fn a_chosen_item_is_not_chosen_again_and_stays_if_it_is_stored_again() {
    let mut keystore = full(10);
    let all = keystore.memory_bytes();
    let victims = keystore.choose_victims(all, b"new").unwrap();
    assert_eq!(packed_keys(&victims.keys).count(), 10);
    assert_eq!(keystore.choose_victims(1, b"new"), None, "nothing is left");
    assert_eq!(keystore.excess_after(1), 0, "as they are as good as gone");
    keystore.forget_victims();
    assert_eq!(keystore.excess_after(1), 1, "their eviction is lost");
    let write = Operation::Delete(Delete { key: &b"3"[..] });
    keystore.apply(11, &Command::write(0, None, write));
    let set = Store { verb: StoreVerb::Set, key: &b"4"[..], flags: 0, exptime: 0, value: b"new" };
    keystore.apply(12, &Command::write(0, None, Operation::Store(set)));
    assert_eq!(evict(&mut keystore, &victims).items, 8);
    assert_eq!((keystore.len(), keystore.get(b"4").unwrap().value), (1, &b"new"[..]));
}

/// Stores an item and then evicts until the keystore is within its limit.
fn store(keystore: &mut Keystore, key: &str, exptime: i64) {
    store_value(keystore, key, exptime, &[0; 100]);
}

fn store_value(keystore: &mut Keystore, key: &str, exptime: i64, value: &[u8]) {
    let store = Store { verb: StoreVerb::Set, key: key.as_bytes(), flags: 0, exptime, value };
    let clock_ms = keystore.now_ms();
    keystore
        .apply(keystore.applied() + 1, &Command::write(clock_ms, None, Operation::Store(store)));
    while let missing @ 1.. = keystore.excess_after(0) {
        let victims = keystore.choose_victims(missing, b"");
        victims.into_iter().for_each(|victims| _ = evict(keystore, &victims));
    }
}

/// Returns a keystore with capacity for about 10,000 items. It holds 300 frequently read items with
/// a long TTL, and 300 items without a deadline.
fn cache(policy: EvictionPolicy) -> Keystore {
    let mut keystore = Keystore::seeded(
        KeystoreLimits { memory_bytes: Some(1_600_000), policy, ..Default::default() },
        1,
    );
    keystore.set_estimated_time(1_700_000_000_000);
    for number in 0..300 {
        store(&mut keystore, &format!("lasting{number}"), 0);
        store(&mut keystore, &format!("hot{number}"), 100_000);
    }
    (0..5).for_each(|_| read_hot(&keystore));
    keystore
}

fn read_hot(keystore: &Keystore) {
    (0..300).for_each(|number| {
        assert!(keystore.lookup(format!("hot{number}").as_bytes(), true).is_ok());
    });
}

fn flood(keystore: &mut Keystore, numbers: Range<u64>) {
    for number in numbers {
        keystore.set_estimated_time(keystore.now_ms() + 1);
        store(keystore, &format!("flood{number}"), 1000);
    }
}

fn left(keystore: &Keystore, prefix: &str) -> usize {
    (0..300).filter(|number| keystore.get(format!("{prefix}{number}").as_bytes()).is_some()).count()
}

#[test]
fn each_policy_retains_the_expected_keys() {
    for policy in EvictionPolicy::ALL.into_iter().filter(|policy| policy.evicts()) {
        let mut keystore = cache(policy);
        flood(&mut keystore, 0..20_000);
        let name = policy.redis_name();
        let (hot, lasting) = match name.split_once('-').unwrap() {
            // Keys that were used once in the same minute are evicted in random order.
            ("allkeys", "lfu") => (300..301, 50..160),
            ("allkeys", "random") => (60..160, 60..160),
            ("allkeys", _) => (0..30, 0..30),
            (_, "lfu" | "ttl") => (300..301, 300..301),
            (_, "random") => (60..160, 300..301),
            _ => (0..30, 300..301),
        };
        let found = (left(&keystore, "hot"), left(&keystore, "lasting"));
        assert!(hot.contains(&found.0) && lasting.contains(&found.1), "{name}: {found:?}");
    }
}

#[test]
fn restored_usages_protect_hot_keys_after_a_restart() {
    let mut before = cache(EvictionPolicy::Lru);
    flood(&mut before, 0..9000);
    before.set_estimated_time(before.now_ms() + 5000);
    read_hot(&before);
    let mut saved = Vec::new();
    before.save_usages(&mut saved).unwrap();
    assert!(!cache(EvictionPolicy::Lru).restore_usages(saved[1..].to_vec().into()));
    for restores in [true, false] {
        let mut after = there_and_back(&before.freeze());
        after.set_limits(before.limits());
        after.set_estimated_time(before.now_ms() + 5000);
        assert!(!restores || after.restore_usages(saved.clone().into()));
        flood(&mut after, 9000..13_000);
        let hot = left(&after, "hot");
        assert!(if restores { hot == 300 } else { hot < 100 }, "{hot}");
    }
}

#[test]
fn excess_after_includes_the_proposed_growth() {
    let cost = |value: usize| item_bytes(1 + value, false);
    let memory_bytes = Some(cost(10) + cost(20));
    let mut keystore = Keystore::new(KeystoreLimits { memory_bytes, ..KeystoreLimits::default() });
    set(&mut keystore, b"a", &[0; 10]);
    let free = cost(20).cast_signed();
    assert_eq!([free, free + 1].map(|more| keystore.excess_after(more)), [0, 1]);
    set(&mut keystore, b"b", &[0; 20]);
    assert_eq!([-1, 0, 1].map(|more| keystore.excess_after(more)), [0, 0, 1]);
    keystore.set_limits(KeystoreLimits::default());
    assert_eq!(keystore.excess_after(1 << 40), 0);
}

/// Returns an empty keystore with capacity for about `items` values of 100 bytes. The hash seed and
/// the clock are fixed, so every run evicts the same keys.
fn empty_cache(policy: EvictionPolicy, items: u64) -> Keystore {
    let memory_bytes = Some(items * item_bytes(104, true));
    let limits = KeystoreLimits { memory_bytes, policy, ..Default::default() };
    let mut keystore = Keystore::seeded(limits, 1);
    keystore.set_estimated_time(1_800_000_000_000);
    keystore
}

/// Advances the clock by a millisecond, reads a key and stores it on a miss. Returns whether the
/// read was a hit.
fn request(keystore: &mut Keystore, key: u64, exptime: i64) -> bool {
    keystore.set_estimated_time(keystore.now_ms() + 1);
    let is_hit = keystore.lookup(key.to_string().as_bytes(), true).is_ok();
    if !is_hit {
        store(keystore, &key.to_string(), exptime);
    }
    is_hit
}

/// Requests all `keys` in each round. Returns the percentage of hits in the last round.
fn cycle(keystore: &mut Keystore, keys: &Range<u64>, rounds: usize, exptime: i64) -> usize {
    let mut hits = 0;
    for _ in 0..rounds {
        hits = keys.clone().filter(|key| request(keystore, *key, exptime)).count();
    }
    100 * hits / keys.clone().count()
}

#[test]
fn a_full_lfu_cache_admits_new_keys() {
    for policy in [EvictionPolicy::Lfu, EvictionPolicy::VolatileLfu] {
        for (items, reads, rounds) in [(2000, 2, 7), (2000, 20, 40), (100, 2, 7)] {
            let mut keystore = empty_cache(policy, items);
            for key in 1000..1000 + items {
                cycle(&mut keystore, &(key..key + 1), 1 + reads, 1000);
            }
            let percent = cycle(&mut keystore, &(5000..5000 + items / 4), rounds, 1000);
            assert!(percent >= 90, "{policy}, {items} items with {reads} reads: {percent}%");
        }
    }
}

#[test]
fn a_loop_over_more_keys_than_fit_has_hits() {
    for policy in EvictionPolicy::ALL.into_iter().filter(|policy| policy.evicts()) {
        let percent = cycle(&mut empty_cache(policy, 1000), &(1000..2150), 5, 1000);
        assert!(percent >= 25, "{policy}: {percent}%");
    }
}

#[test]
fn volatile_ttl_admits_keys_that_expire_before_all_others() {
    let mut keystore = empty_cache(EvictionPolicy::VolatileTtl, 2000);
    cycle(&mut keystore, &(1000..3000), 1, 100_000);
    let percent = cycle(&mut keystore, &(5000..5300), 7, 1000);
    assert!(percent >= 90, "{percent}%");
}

#[test]
fn large_values_do_not_push_out_keys_in_use() {
    let mut keystore = empty_cache(EvictionPolicy::Lru, 30_000);
    let hot = 1000..1020;
    cycle(&mut keystore, &hot, 1, 0);
    for number in 0..300 {
        keystore.set_estimated_time(keystore.now_ms() + 1000);
        assert_eq!(cycle(&mut keystore, &hot, 1, 0), 100, "after {number} large values");
        store_value(&mut keystore, &format!("large{number}"), 0, &vec![0; 100_000]);
    }
}

#[test]
fn volatile_lru_keeps_keys_in_use_when_few_keys_have_a_ttl() {
    let mut keystore = empty_cache(EvictionPolicy::VolatileLru, 24_000);
    (0..25_000).for_each(|number| store(&mut keystore, &format!("p{number}"), 0));
    // These keys are neighbors in the index of deadlines.
    let hot = 1000..1500;
    cycle(&mut keystore, &hot, 1, 1000);
    for first in (10_000..20_000).step_by(500) {
        let percent = cycle(&mut keystore, &hot, 1, 1000);
        assert!(percent >= 98, "{percent}% before key {first}");
        cycle(&mut keystore, &(first..first + 500), 1, 1000);
    }
    assert!((20_000..28_000).contains(&keystore.len()), "{}", keystore.len());
}

#[test]
fn volatile_policies_spare_a_hash_unless_the_key_itself_has_a_ttl() {
    for policy in EvictionPolicy::ALL.into_iter().filter(|policy| policy.is_volatile()) {
        let mut keystore = empty_cache(policy, 1000);
        run(&mut keystore, "hset spared x 1; hexpire spared 100 fields 1 x");
        run(&mut keystore, "hset mortal x 1; hexpire mortal 100 fields 1 x; expire mortal 200");
        let victims = keystore.choose_victims(1 << 20, b"").unwrap();
        assert_eq!(evict(&mut keystore, &victims).items, 1, "{policy}");
        assert_eq!(run(&mut keystore, "exists spared"), Reply::Integer(1), "{policy}");
        assert_eq!(keystore.choose_victims(1, b""), None, "{policy}");
        assert!(!keystore.may_find_victims(), "{policy}");
    }
}

#[test]
fn the_last_evictable_key_is_found_among_many_exempt_ones() {
    let mut keystore = empty_cache(EvictionPolicy::VolatileLru, 100_000);
    for number in 0..300 {
        run(&mut keystore, &format!("hset h{number} x 1; hexpire h{number} 100 fields 1 x"));
    }
    for round in 0..20 {
        store(&mut keystore, &format!("key{round}"), 1000);
        // The first search may skip the key. The second one must not.
        let victims = (0..2).find_map(|_| keystore.choose_victims(1, b"")).unwrap();
        assert_eq!(evict(&mut keystore, &victims).items, 1);
    }
    assert!((0..2).all(|_| keystore.choose_victims(1, b"").is_none()));
    assert!(!keystore.may_find_victims());
}

/// Returns a full keystore with `protected` keys in database 1, half of which have a TTL. Only
/// database 0 is evictable, and has space for about 500 keys.
fn beside_protected(protected: u64, policy: EvictionPolicy) -> Keystore {
    let mut keystore = Keystore::seeded(KeystoreLimits::default(), 1);
    for number in 0..protected / 2 {
        run(&mut keystore, &format!("select 1; set job{number} 1; set session{number} 1 ex 9999"));
    }
    flood(&mut keystore, 0..500);
    let (memory_bytes, databases) = (Some(keystore.memory_bytes()), "0".parse().unwrap());
    keystore.set_limits(KeystoreLimits { memory_bytes, policy, databases });
    keystore
}

#[test]
fn protected_keys_are_never_evicted_and_displace_all_others() {
    use EvictionPolicy::{Lfu, Lru, VolatileLru, VolatileTtl};
    for (protected, policy) in [(200, Lru), (8000, Lfu), (200, VolatileTtl), (8000, VolatileLru)] {
        let mut keystore = beside_protected(protected, policy);
        flood(&mut keystore, 500..3000);
        assert_eq!(keystore.size(1).items, protected, "{policy}");
        assert!(keystore.size(0).items > 200, "{policy}");

        keystore.set_limits(KeystoreLimits { memory_bytes: Some(1), ..keystore.limits() });
        while keystore.may_find_victims() {
            let victims = keystore.choose_victims(keystore.excess_after(0), b"");
            victims.into_iter().for_each(|victims| _ = evict(&mut keystore, &victims));
        }
        assert_eq!([0, 1].map(|db| keystore.size(db).items), [0, protected], "{policy}");
        assert!(!keystore.can_always_evict());
    }
}

#[test]
fn a_small_cache_is_sampled_by_an_index_that_follows_its_database() {
    let mut keystore = beside_protected(8000, EvictionPolicy::Lru);
    let indexed = |keystore: &Keystore| Some(keystore.data.keyspace.table.subset()?.len() as u64);
    flood(&mut keystore, 500..2000);
    assert_eq!(indexed(&keystore), Some(keystore.size(0).items));

    // The former cache is protected now, and an empty database takes its place.
    let former = keystore.size(0).items;
    run(&mut keystore, "swapdb 0 2");
    let memory_bytes = Some(keystore.memory_bytes() + 20_000);
    keystore.set_limits(KeystoreLimits { memory_bytes, ..keystore.limits() });
    flood(&mut keystore, 2000..4000);
    assert_eq!(keystore.size(2).items, former);
    assert_eq!(indexed(&keystore), Some(keystore.size(0).items));
}
