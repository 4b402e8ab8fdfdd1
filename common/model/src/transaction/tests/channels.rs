//! Tests for Pub/Sub messages and subscriber counts.

use super::*;

#[test]
fn subscriber_counts_include_all_ports() {
    let mut store = Store::new();
    store.play(
        "channels.register p 1 all channels shop/a 2 channels b 1 shards b 7 patterns \0* 1 -> ...
         channels.register q 1 all channels shop/a 1 patterns \x05shop/* 1 -> ...
         flushall -> OK
         publish shop/a x; publish b x; spublish b x -> [5, 2, 7]
         pubsub channels; pubsub numpat; pubsub numsub b c -> [[b, shop/a], 1, [b, 1, c, 0]]",
    );
    store.scope.prefix = "shop/".into();
    store.play("pubsub channels; pubsub numsub b -> [[shop/a], [b, 0]]");
}

#[test]
fn a_late_registration_or_drop_changes_nothing() {
    let mut store = Store::new();
    store.play("channels.register p 1 changes channels a 9 -> nil");
    let index = store.ask("channels.register p 3 all channels a 1");
    assert_eq!(store.ask("channels.register p 2 all channels a 9"), index);
    for (number, count) in [(2, "1"), (3, "0")] {
        store.reply(&["channels.drop", "p", &format!("{number} {index}")]);
        assert_eq!(store.ask("publish a x"), count);
    }
}

#[test]
fn rolled_back_transaction_publishes_nothing() {
    let mut store = Store::new();
    for (shape, has_effects) in [(ReplyShape::Exec, true), (ReplyShape::Branch, false)] {
        let transaction =
            store.transaction(shape, &[&["publish", "a", "x"], &["incrby", "a", "x"]]);
        assert_eq!(store.run(&transaction).has_effects(), has_effects);
    }
}

#[test]
fn counting_many_patterns_takes_little_work() {
    let mut store = Store::new();
    let patterns: Vec<_> = (0..2000).map(|number| format!("patterns \0{number}* 1")).collect();
    store.ask(&format!("channels.register p 1 all {}", patterns.join(" ")));
    for (words, count) in
        [(["info", "stats"], "pubsub_patterns:2000"), (["pubsub", "numpat"], "2000")]
    {
        let done = store.run(&store.transaction(ReplyShape::Single, &[&words]));
        assert!(show(&done.reply).contains(count) && done.work_bytes < 100_000, "{done:?}");
    }
}
