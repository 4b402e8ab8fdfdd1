//! Tests for sorted sets and geospatial commands: score formatting, limits, scopes, and the cost of
//! large sets.

use super::*;

/// Returns a store with a sorted set `large`, whose members are locations on a grid.
fn with_large_set() -> Store {
    let mut store = Store::new();
    let places = (0..10_000).map(|n| format!("{} {} m{n}", n % 100, f64::from(n / 100) / 2.0));
    store.play(&format!("geoadd large {} -> 10000", places.collect::<Vec<_>>().join(" ")));
    store
}

#[test]
fn scores_are_formatted_as_in_redis() {
    for (given, printed) in [
        ("7372800000004097", "7372800000004097"),
        ("1798504336.123456", "1798504336.123456"),
        ("1798504336.1234567", "1.7985043361234567e+9"),
        ("1e23", "99999999999999990000000"),
        ("1e19", "1e+19"),
        ("-.00015", "-0.00015"),
        ("1e-7", "1e-7"),
        ("5e-324", "5e-324"),
        ("1.7976931348623157e308", "1.7976931348623157e+308"),
        ("0x1.8p1", "3"),
        ("-Infinity", "-inf"),
    ] {
        Store::new().play(&format!("zadd z {given} a; zscore z a -> [1, {printed}]"));
    }
}

#[test]
fn formatted_scores_round_trip() {
    let mut store = Store::new();
    for _ in 0..2000 {
        let score = f64::from_bits(store.random());
        if !score.is_nan() {
            store.ask(&format!("zadd z {score:e} a"));
            assert_eq!(store.ask("zscore z a").parse(), Ok(score));
        }
    }
}

#[test]
fn large_sorted_set_commands_need_little_work_and_small_effects() {
    let mut store = with_large_set();
    store.play("zadd small 1 m1 2 x -> 2");
    for line in [
        "zadd large 5 new",
        "zincrby large 1e14 m5000",
        "zrem large m7",
        "zrank large m9000 withscore",
        "zcount large -inf inf",
        "zrange large -inf inf byscore limit 9000 2",
        "zremrangebyrank large 5000 5001",
        "zpopmax large 2",
        "zrandmember large 3",
        "zscan large 2000000000",
        "zinterstore result 2 large small",
        "zdiffstore result 2 small large",
        "zintercard 2 large large limit 3",
        "geosearch large frommember m5050 byradius 60 km",
        "zremrangebyscore large -inf inf",
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let done = store.run(&store.transaction(ReplyShape::Single, &[&words]));
        assert!(!done.reply.is_error() && done.work_bytes < 60_000, "{line}");
        assert!(done.effects(None, &[]).changes.len() < 200, "{line}");
    }
    store.play("exists large -> 0");
}

#[test]
fn expensive_sorted_set_commands_stop_at_turn_budget() {
    let store = with_large_set();
    for line in [
        "zunion 1 large",
        "zintercard 8 large large large large large large large large",
        "zrangestore copy large 0 -1",
        "zremrangebyrank large 1 -1",
        "georadius large 0 0 20000 km count 1",
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let transaction = store.transaction(ReplyShape::Single, &[&words]);
        let done = transaction.run(&store, &mut Lines, Budget::TURN);
        assert!(done.reply.is_error(), "{line}");
        assert!(done.work_bytes < Budget::TURN.work_bytes + 10_000, "{line}");
    }
}

#[test]
fn huge_sorted_set_counts_do_not_allocate() {
    const MAX: i64 = i64::MAX;
    Store::new().play(&format!(
        "zadd z 1 a 2 b -> 2
         zrandmember z -9999999999 withscores -> STORELIMIT the reply is too large...
         zrandmember z {MAX} -> [b, a]
         zunion {MAX} z -> ERR syntax error
         zrange z 0 9 byscore limit {MAX} {MAX} -> []
         zrange z 9 0 byscore rev limit 1 {MAX} -> [a]
         georadius z 0 0 inf km count {MAX} -> [b, a]
         zpopmin z {MAX} -> [a, 1, b, 2]
         bzpopmin z 0 -> NilArray"
    ));
}

#[test]
fn rejected_sorted_set_command_changes_nothing() {
    Store { max_value_bytes: 4, ..Store::new() }.play(
        "zadd z inf a; expire z 9 -> [1, 1]
         zadd z 1 b 2 12345 -> STORELIMIT string exceeds...
         geoadd z 1 1 b 2 2 12345 -> STORELIMIT string exceeds...
         zincrby z -inf a -> ERR resulting score is not a number (NaN)
         zadd z 1 c; ttl z; zrange z 0 -1 withscores -> [1, 9, [c, 1, a, inf]]
         zunionstore z 1 z; ttl z -> [2, -1]",
    );
}

#[test]
fn a_scope_covers_all_keys_of_sorted_sets() {
    let allows = |line: &str| {
        let words = line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter();
        let scope = Scope { prefix: "my:".into(), ..Scope::default() };
        scope.check(crate::commands::check(words.clone()).unwrap(), words).is_ok()
    };
    for line in [
        "zunionstore KEY 1 my:a",
        "zinterstore my:a 2 my:a KEY weights 1 2",
        "zrangestore my:a KEY 0 1",
        "bzpopmin my:a KEY 0",
        "bzmpop 0 2 my:a KEY min",
        "geosearchstore my:a KEY frommember a byradius 1 m",
        "georadius my:a 0 0 1 m store my:b store KEY",
        "georadiusbymember my:a a 1 m storedist KEY",
    ] {
        assert!(allows(&line.replace("KEY", "my:c")) && !allows(line), "{line}");
    }
}

#[test]
fn zscan_can_leave_out_the_scores() {
    Store::new().play("zadd z 1 a 2 b 3 ab; zscan z 0 NOSCORES match a* -> [3, [0, [a, ab]]]");
}

#[test]
fn zunion_zinter_and_zdiff_match_a_reference_for_all_set_sizes() {
    let mut store = Store::new();
    let name = |n: usize| format!("{}{n}", "m".repeat(if n.is_multiple_of(5) { 40 } else { 1 }));
    let sets = [(20, 7), (150, 3), (400, 2), (3000, 1)].map(|(len, step)| {
        let scores = BTreeMap::from_iter((0..len).map(|n| (name(n * step), n as i64 % 9)));
        let pairs: String = scores.iter().map(|(name, score)| format!(" {score} {name}")).collect();
        store.play(&format!("zadd z{len}{pairs} -> {len}"));
        (format!("z{len}"), scores)
    });
    let listed = |scores: BTreeMap<&String, i64>| {
        let mut ordered = Vec::from_iter(scores.into_iter().map(|(name, score)| (score, name)));
        ordered.sort();
        let parts = Vec::from_iter(ordered.iter().map(|(score, name)| format!("{name}, {score}")));
        format!("[{}]", parts.join(", "))
    };
    for ((one, first), (other, second)) in
        sets.iter().flat_map(|a| sets.iter().map(move |b| (a, b)))
    {
        let sum = |name| 2 * first.get(name).unwrap_or(&0) - 3 * second.get(name).unwrap_or(&0);
        let (common, only): (Vec<_>, Vec<_>) =
            first.keys().partition(|it| second.contains_key(*it));
        let union = listed(first.keys().chain(second.keys()).map(|it| (it, sum(it))).collect());
        let intersection = listed(common.iter().map(|it| (*it, sum(it))).collect());
        let difference = listed(only.iter().map(|it| (*it, first[*it])).collect());
        let keys = format!("2 {one} {other}");
        assert_eq!(store.ask(&format!("zdiff {keys} withscores")), difference);
        assert_eq!(
            store.ask(&format!("zintercard {keys} limit 60")),
            common.len().min(60).to_string()
        );
        for (operation, expected) in [("zunion", union), ("zinter", intersection)] {
            store.ask(&format!("{operation}store result {keys} weights 2 -3"));
            assert_eq!(store.ask("zrange result 0 -1 withscores").replace("-0", "0"), expected);
        }
    }
}
