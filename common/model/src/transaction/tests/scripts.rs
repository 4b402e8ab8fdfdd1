//! Tests for what scripts may call and how they are stored. The scripts use the test language of
//! [`Lines`].

use super::*;
use crate::item::SCRIPTS_DB;
use crate::limits::MAX_SCRIPTS_BYTES;
use crate::transaction::ShaHints;

/// The SHA-1 of `ping`.
const PING: &str = "572982bbc4f29ee92ae2d65a9edc2453d2c9170c";

impl Store {
    fn eval(&mut self, command: &str, script: &str) -> String {
        show(&self.reply(&[command, script, "0"]))
    }
}

#[test]
fn scripts_stay_until_they_are_flushed() {
    let upper = PING.to_uppercase();
    Store::new().play(&format!(
        "evalsha {PING} 0 -> NOSCRIPT No matching script. Please use EVAL.
         eval invalid 0 -> ERR does not compile
         script load invalid -> ERR does not compile
         eval ping 0 -> [PONG]
         flushall; dbsize; keys * -> [OK, 0, []]
         script exists {PING} {upper} x; evalsha_ro {upper} 0 -> [[1, 1, 0], [PONG]]
         script flush; script exists {PING} -> [OK, [0]]
         script load ping; evalsha {PING} 0 -> [{PING}, [PONG]]
         select 256 -> ERR DB index is out of range
         copy a a db 256 -> ERR DB index is out of range"
    ));
}

#[test]
fn scripts_cached_by_eval_do_not_limit_script_load() {
    let mut store = Store::new();
    let filler = "-".repeat(1_000_000);
    let most = MAX_SCRIPTS_BYTES / 1_000_000;
    for number in 0..=most / 2 {
        assert_eq!(store.eval("eval", &format!("echo {number}\n{filler}")), format!("[{number}]"));
    }
    assert_eq!(store.size(SCRIPTS_DB).items, most / 2 + 1);
    store.facts.cached_script_bytes = store.size(SCRIPTS_DB).bytes;
    let mut load = |number| show(&store.reply(&["script", "load", &format!("{number}{filler}")]));
    assert!((0..most).all(|number| load(number).len() == 40));
    assert!(load(most).ends_with("more than 16 MiB: remove them with SCRIPT FLUSH"));
    assert_eq!(load(most - 1).len(), 40, "it is there already");
}

#[test]
fn restricted_users_get_lower_script_limits() {
    let mut store = Store::new();
    let filler = "-".repeat(1_000_000);
    for (is_read_only, prefix, most) in [(true, "", 2), (false, "my/", 12), (false, "", 16)] {
        (store.scope.is_read_only, store.scope.prefix) = (is_read_only, prefix.into());
        let mut load = |number| store.reply(&["script", "load", &format!("{number}{filler}")]);
        assert_eq!((0..).position(|number| load(number).is_error()), Some(most));
    }
}

#[test]
fn scripts_can_call_only_permitted_commands() {
    let mut store = Store::new();
    store.scope.prefix = "my/".into();
    for (script, beginning) in [
        (
            "json.get my/a 1",
            "[ERR Unknown Redis command called from script: this store lacks 'json.get']",
        ),
        ("item.get my/a", "[ERR Unknown Redis command"),
        ("script nothing", "[ERR Unknown Redis command"),
        ("get", "[ERR Wrong number of args"),
        ("cluster reset", "[ERR This Redis command is not allowed"),
        ("eval ping 0", "[ERR This Redis command is not allowed"),
        ("script flush", "[ERR This Redis command is not allowed"),
        ("multi", "[ERR This Redis command is not allowed"),
        ("client id", "[ERR This Redis command is not allowed"),
        ("command", "[ERR This Redis command is not allowed"),
        ("get other", "[ERR ACL failure in script"),
        ("copy my/a other", "[ERR ACL failure in script"),
        ("flushall", "[ERR ACL failure in script"),
        ("#!lua flags=allow-oom,no-writes\nset my/a 1", "[ERR Write commands are not allowed"),
        ("#!lua flags=some\nping", "ERR Unexpected flag in script shebang: some"),
        ("#!lua flags=\nset my/a 1", "[OK]"),
    ] {
        let reply = store.eval("eval", script);
        assert!(reply.starts_with(beginning), "{script}: {reply}");
    }
    assert!(store.eval("eval_ro", "get my/a\ndel my/a").starts_with("[1, ERR Write commands"));
    assert!(store.eval("eval_ro", "#!lua\nping").starts_with("ERR Can not execute a script"));
    store.scope.is_read_only = true;
    assert!(store.eval("eval", "get my/a\ndel my/a").starts_with("[1, ERR ACL failure"));
}

#[test]
fn select_in_script_does_not_affect_later_commands() {
    let mut store = Store::new();
    let commands: [&[&str]; 2] = [&["eval", "select 2\nset a 1", "0"], &["get", "a"]];
    let reply = store.run(&store.transaction(ReplyShape::Exec, &commands)).reply;
    assert_eq!(show(&reply), "[[OK, OK], nil]");
    store.play("select 2; get a -> [OK, 1]");
}

#[test]
fn a_script_that_reads_too_much_has_no_effect() {
    let mut store = Store::new();
    let script = "setrange a 1000000 x\n".to_owned() + &"get a\n".repeat(200);
    assert!(store.eval("eval", &script).starts_with("STORELIMIT the transaction or script reads"));
    assert!(store.items.is_empty());
}

#[test]
fn script_show_returns_source_and_sort_orders_sets_in_scripts() {
    let mut store = Store::new();
    store.play("sadd set b c a -> 3");
    let sha = super::show(&store.reply(&["script", "load", "sort set by nothing"]));
    assert_eq!(store.ask(&format!("script show {sha}")), "sort set by nothing");
    assert_eq!(store.ask(&format!("evalsha {sha} 0")), "[[a, b, c]]");
    assert!(store.ask("script show other").starts_with("NOSCRIPT"));
}

/// [`Lines`] with hints for the SHA-1 of scripts.
#[derive(Default)]
struct HintedLines(ShaHints);

impl Interpreter for HintedLines {
    fn compile(&mut self, sha: &str, source: &[u8]) -> Result<(), Reply> {
        Lines.compile(sha, source)
    }

    fn run(&mut self, script: Script<'_>, _: &mut CommandCallback<'_>) -> Result<Reply, Aborted> {
        Ok(Reply::Array(vec![Reply::bulk(script.sha), Reply::bulk(script.source)]))
    }

    fn sha_hints(&mut self) -> Option<&mut ShaHints> {
        Some(&mut self.0)
    }
}

#[test]
fn eval_uses_a_sha_hint_only_if_the_stored_script_has_the_same_text() {
    let mut store = Store::new();
    let mut lines = HintedLines::default();
    let eval = |store: &Store, lines: &mut HintedLines| {
        let transaction = store.transaction(ReplyShape::Single, &[&["eval", "ping", "0"]]);
        let done = transaction.run(store, lines, Budget::TURN);
        assert_eq!(show(&done.reply), format!("[{PING}, ping]"));
        done
    };
    let Reply::Bulk(other_sha) = store.reply(&["script", "load", "time"]) else { panic!() };
    store.reply(&["script", "load", "ping"]);
    let first = eval(&store, &mut lines);
    assert!(eval(&store, &mut lines).work_bytes < first.work_bytes);

    // Simulate a collision with another script that has the same fast hash.
    lines.0.insert(b"ping", other_sha);
    eval(&store, &mut lines);

    store.reply(&["script", "flush"]);
    assert!(eval(&store, &mut lines).has_effects(), "the script must be stored again");
}
