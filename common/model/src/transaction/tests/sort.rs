//! Tests for the scopes, work and memory use of `SORT`.

use super::*;

#[test]
fn patterns_reach_only_keys_with_the_prefix() {
    let mut store = Store::new();
    store.play("rpush u:l 2 1; mset u:1 b u:2 a secret1 x; hset u:h1 f v -> [2, OK, 1]");
    store.scope = Scope { prefix: "u:".into(), is_read_only: false, rules: None };
    store.play(
        "sort u:l by u:* alpha get # get u:* get u:h*->f -> [2, a, nil, 1, b, v]
         sort u:l get secret1 -> [nil, nil]
         sort u:l by nosort store u:m -> 2
         sort u:l get secret* -> ERR GET option of SORT denied due to insufficient ACL permissions.
         sort_ro u:l get * -> ERR GET option of SORT denied...
         sort u:l by u* -> ERR BY option of SORT denied...",
    );
    let is_allowed = |line: &str| {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        store.scope.check(crate::commands::Spec::named(b"sort").unwrap(), words.into_iter()).is_ok()
    };
    assert!(is_allowed("sort u:l store u:m"));
    for line in ["sort l", "sort u:l STORE m", "sort u:l store u:m store m"] {
        assert!(!is_allowed(line), "{line}");
    }
}

#[test]
fn many_copies_of_a_long_value_are_refused() {
    Store::new().play(&format!(
        "setrange v1 999999 x; rpush l{} -> [1000000, 1000]
         sort l get v* store m -> STORELIMIT the reply is too large...
         sort l by v* alpha -> STORELIMIT the transaction or script reads or writes too much...
         sort l get v* limit 0 2 store m -> 2",
        " 1".repeat(1000)
    ));
}

#[test]
fn a_page_without_sorting_takes_little_work() {
    let mut store = Store::new();
    let elements: Vec<_> = (0..20_000).map(|number| number.to_string()).collect();
    store.ask(&format!("rpush l {}", elements.join(" ")));
    let words = ["sort_ro", "l", "by", "nosort", "desc", "limit", "10000", "2"];
    let done = store.run(&store.transaction(ReplyShape::Single, &[&words]));
    assert_eq!(show(&done.reply), "[9999, 9998]");
    assert!(done.work_bytes < 2000);
}
