//! Tests of the text and JSON output formats.

mod collections;

use bytes::Bytes;
use model::item::{Db, SCRIPTS_DB};
use model::operation::{
    Arithmetic, Delete, DeletePrefix, Delta, Fetch, Flush, OpenSession, Operation, Plain, Refresh,
    Store, StoreVerb, Terms, Touch, pack_key,
};
use model::transaction::{Edit, Effect, OwnedFlushes, Put, Swap};
use raft::{Body, Entry, Membership, NodeId};
use state::command::{Action, Command, Payload};
use state::keystore::{Keystore, KeystoreLimits};
use storage::keystore_file::{self, CheckpointMeta};
use storage::log_file::{LogFile, LogOptions};
use storage::replay::decode_command;

use super::escapes::{put_key, put_value};
use super::*;

fn store(verb: StoreVerb, key: &'static [u8], value: &'static [u8]) -> Operation<&'static [u8]> {
    Operation::Store(Store { verb, key, flags: 0, exptime: 0, value })
}

fn entry(index: Index, operation: Operation<&[u8]>) -> Entry<Payload> {
    let mut bytes = Vec::new();
    Command::write(1, None, operation).encode(&mut bytes);
    Entry { index, term: 1, body: Body::Command(Payload(Bytes::from(bytes))) }
}

fn entries() -> Vec<Entry<Payload>> {
    let arithmetic =
        |delta| Operation::Arithmetic(Arithmetic { key: b"n".as_slice(), delta, initial: None });
    vec![
        Entry { index: 1, term: 1, body: Body::Noop },
        Entry {
            index: 2,
            term: 1,
            body: Body::Membership(Membership::from_voters([(NodeId(1), b"".as_slice().into())])),
        },
        entry(3, store(StoreVerb::Set, b"greeting", b"hello world")),
        entry(4, store(StoreVerb::APPEND, b"greeting", b"!\r\n")),
        entry(5, store(StoreVerb::PREPEND, b"greeting", b"\"")),
        entry(6, store(StoreVerb::Set, b"n", b"10")),
        entry(7, arithmetic(Delta::Incr(5))),
        entry(8, arithmetic(Delta::Decr(1))),
        entry(9, store(StoreVerb::Add, b"gone", b"(x)")),
        entry(10, Operation::Delete(Delete { key: b"gone" })),
        entry(11, store(StoreVerb::Set, "schl\u{fc}ssel".as_bytes(), "gr\u{fc}n".as_bytes())),
        entry(12, store(StoreVerb::Set, b"later", b"not committed")),
    ]
}

const LOG: &str = "\
3 greeting hello world
4 greeting (append \"!\\r\\n\")
5 greeting (prepend \"\\\"\")
6 n 10
7 n (incr 5)
8 n (decr 1)
9 gone \"(x)\"
10 gone (delete)
11 schl\u{fc}ssel gr\u{fc}n
";

const KEYSTORE: &str = "\
greeting \"\\\"hello world!\\r\\n\"
n 14
schl\u{fc}ssel gr\u{fc}n
";

fn log_text(dir: &Path, options: PrintOptions) -> String {
    let mut out = Vec::new();
    print_log_file(&dir.join("log-file"), &mut out, options).unwrap();
    String::from_utf8(out).unwrap()
}

fn keystore_text(dir: &Path) -> String {
    let mut out = Vec::new();
    let keystore_file = dir.join("keystore-file");
    let log_file = dir.join("log-file");
    let all = ItemOptions::default();
    print_keystore_file(&keystore_file, &log_file, &mut out, &all).unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
fn committed_entries_and_items_are_printed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (mut log, _) = LogFile::open(&dir.join("log-file"), LogOptions::default(), 0).unwrap();
    log.append(None, &entries(), 11).unwrap();
    // Print once while the log is open for writing, and once after it is closed.
    assert_eq!(log_text(dir, PrintOptions::default()), LOG);
    assert_eq!(keystore_text(dir), KEYSTORE);
    drop(log);
    assert_eq!(log_text(dir, PrintOptions::default()), LOG);
    let some = PrintOptions { from: Some(6), to: Some(7), ..PrintOptions::default() };
    assert_eq!(log_text(dir, some), "6 n 10\n7 n (incr 5)\n");
    let all = PrintOptions { to: Some(3), all: true, ..PrintOptions::default() };
    let expected = "1 (noop)\n2 (membership 1 voters, 0 learners)\n3 greeting hello world\n";
    assert_eq!(log_text(dir, all), expected);
    // The caller knows of a higher commit index than the log records.
    let known = |committed| PrintOptions { from: Some(11), committed, ..PrintOptions::default() };
    let newest = log_text(dir, known(12));
    assert!(newest.starts_with("11 ") && newest.contains("\n12 "), "{newest}");
    assert_eq!(log_text(dir, known(11)).lines().count(), 1);
    let beyond = PrintOptions { from: Some(50), ..PrintOptions::default() };
    assert_eq!(log_text(dir, beyond), "");
}

#[test]
fn the_keystore_is_the_checkpoint_and_the_log_behind_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (mut log, _) = LogFile::open(&dir.join("log-file"), LogOptions::default(), 0).unwrap();
    log.append(None, &entries(), 11).unwrap();
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for entry in &entries()[..7] {
        match &entry.body {
            Body::Command(payload) => {
                keystore.apply(entry.index, &decode_command(entry.index, payload).unwrap());
            }
            _ => keystore.advance(entry.index),
        }
    }
    let meta = CheckpointMeta { index: 7, term: 1, membership: Membership::default() };
    keystore_file::write(&dir.join("keystore-file"), &keystore.freeze(), &meta).unwrap();
    assert_eq!(keystore_text(dir), KEYSTORE);
}

#[test]
fn missing_log_error_names_the_path() {
    let dir = tempfile::tempdir().unwrap();
    let log_file = dir.path().join("log-file");
    let options = PrintOptions::default();
    let error = print_log_file(&log_file, &mut Vec::new(), options).unwrap_err();
    assert!(error.to_string().contains("log-file"), "{error}");
}

#[test]
fn every_write_has_its_line() {
    let mut keys = Vec::new();
    pack_key(b"a", &mut keys);
    let mut binary = keys.clone();
    pack_key(b"\xff\n", &mut binary);
    pack_key(b"b c", &mut keys);
    let touch = Touch { fetch: Fetch::Items, exptime: 60, keys: keys.as_slice() };
    let stale = Terms { stale: true, ..Terms::default() };
    let delete = Plain::Delete(Delete { key: b"k".as_slice() });
    for (operation, text, json) in [
        (
            Operation::Touch(touch),
            r#"(touch 60 a "b c")"#,
            r#""op":"touch","keys":["a","b c"],"deadline_ms":60500"#,
        ),
        (
            Operation::Touch(Touch { fetch: Fetch::Items, exptime: 0, keys: binary.as_slice() }),
            r#"(touch 0 a "\xff\n")"#,
            "\"op\":\"touch\",\"keys\":[\"a\",\"\u{fffd}\\n\"],\"keys_hex\":[\"61\",\"ff0a\"],\"deadline_ms\":0",
        ),
        (Operation::Flush(Flush { exptime: 0 }), "(flush)", r#""op":"flush""#),
        (Operation::Flush(Flush { exptime: 9 }), "(flush 9)", r#""op":"flush","deadline_ms":9500"#),
        (
            Operation::DeletePrefix(DeletePrefix { prefix: b"user:" }),
            "user: (delete-prefix)",
            r#""op":"delete-prefix","key":"user:""#,
        ),
        (Operation::Refresh(Refresh::of(b"k")), "k (refresh)", r#""op":"refresh","key":"k""#),
        (delete.on(stale), "k (invalidate)", r#""op":"invalidate","key":"k""#),
        (
            Operation::OpenSession(OpenSession { session: 7 }),
            "(session 0000000000000007)",
            r#""session":"0000000000000007","op":"session""#,
        ),
        (
            store(StoreVerb::Cas(5), b"k", b"\xff"),
            r#"k "\xff""#,
            r#""op":"cas","key":"k","value_hex":"ff","flags":0,"cas":5,"deadline_ms":0"#,
        ),
        (
            store(StoreVerb::APPEND, b"k", b"x"),
            r#"k (append "x")"#,
            r#""op":"append","key":"k","value":"x""#,
        ),
    ] {
        let mut lines = [Vec::new(), Vec::new()];
        text::log_line(&mut lines[0], &entry(3, operation), true).unwrap();
        json::log_line(&mut lines[1], &entry(3, operation), true).unwrap();
        let lines = lines.map(|line| String::from_utf8(line).unwrap());
        let json = format!("{{\"index\":3,\"term\":1,\"clock_ms\":1,{json}}}\n");
        assert_eq!(lines, [format!("3 {text}\n"), json]);
    }
}

#[test]
fn a_swap_has_a_line_for_each_database() {
    let swap = Swap::NONE.followed_by([0, 2]);
    let edit = Edit::Swap(swap.view());
    let [text, json] = printed(&[], &[Effect { db: CHANNELS_DB, key: b"", edit }], false);
    assert_eq!(text, "3 (swap from db 2)\n3 (db 2) (swap from db 0)\n");
    assert!(json.contains(r#""changes":[{"op":"swap","origins":[2,1,0,3,"#), "{json}");
}

/// Prints an entry with these effects as text and as JSON.
fn printed(flushes: &[Db], effects: &[Effect<'_>], all: bool) -> [String; 2] {
    let mut changes = Vec::new();
    let mut bytes = Vec::new();
    effects.iter().for_each(|effect| effect.encode(&mut changes));
    let flushes: OwnedFlushes = flushes.iter().copied().collect();
    let action = Action::Effects(Effects {
        guard: None,
        flushes: flushes.view(),
        reply: &[0],
        changes: &changes,
    });
    let write = Command::write(1, None, Operation::Delete(Delete { key: b"k".as_slice() }));
    Command { action, version: 3, ..write }.encode(&mut bytes);
    let entry = Entry { index: 3, term: 1, body: Body::Command(Payload(bytes.into())) };
    let mut lines = [Vec::new(), Vec::new()];
    text::log_line(&mut lines[0], &entry, all).unwrap();
    json::log_line(&mut lines[1], &entry, all).unwrap();
    lines.map(|line| String::from_utf8(line).unwrap())
}

#[test]
fn every_effect_has_its_line() {
    let mut fields = Vec::new();
    model::collections::Entry::new(b"a b", b"1").pack(&mut fields);
    model::collections::Entry::new(b"\xff", b"\n").pack(&mut fields);
    let item_type = ItemType::String;
    let put = Put {
        deadline_ms: 0,
        item_type,
        flags: 0,
        token: 1,
        front: 0,
        back: 0,
        middle: b"v",
        further: model::transaction::Hunks::NONE,
    };
    let effect = |db, key: &'static str, edit| Effect { db, key: key.as_bytes(), edit };
    for (effect, text, json) in [
        (
            effect(0, "(db 3)", Edit::Put(put)),
            r#""(db 3)" v"#,
            r#""op":"set","key":"(db 3)","value":"v","flags":0,"deadline_ms":0"#,
        ),
        (
            effect(3, "", Edit::Put(Put { item_type: ItemType::Hash, middle: &fields, ..put })),
            r#"(db 3) "" (hash "a b" "1" "\xff" "\n")"#,
            concat!(
                r#""op":"set","db":3,"key":"","type":"hash","fields":[{"name":"a b","value":"1"},"#,
                r#"{"name_hex":"ff","value":"\n"}],"flags":0,"deadline_ms":0"#
            ),
        ),
        (
            effect(0, "k", Edit::Put(Put { front: 64, deadline_ms: 9, ..put })),
            r#"k (splice string 64 "v" 0)"#,
            r#""op":"splice","key":"k","value":"v","flags":0,"deadline_ms":9,"front":64,"back":0"#,
        ),
        (
            effect(0, "k", Edit::Deadline(9)),
            "k (expire 9)",
            r#""op":"expire","key":"k","deadline_ms":9"#,
        ),
        (
            effect(0, "k", Edit::Deadline(0)),
            "k (persist)",
            r#""op":"expire","key":"k","deadline_ms":0"#,
        ),
        (
            effect(SCRIPTS_DB, "5a", Edit::Remove),
            "(script) 5a (delete)",
            r#""op":"delete","db":16,"key":"5a""#,
        ),
    ] {
        let head = r#""index":3,"term":1,"clock_ms":1,"op":"transaction","flushed":[]"#;
        let json = format!("{{{head},\"changes\":[{{{json}}}]}}\n");
        assert_eq!(printed(&[], &[effect], false), [format!("3 {text}\n"), json]);
    }
    let [text, json] = printed(&[0, 2], &[effect(2, "k", Edit::Put(put))], false);
    assert_eq!(text, "3 (flush)\n3 (db 2) (flush)\n3 (db 2) k v\n");
    assert!(json.contains(r#""flushed":[0,2]"#), "{json}");
    assert_eq!(printed(&[], &[], false), ["", ""]);
    assert_eq!(printed(&[], &[], true)[0], "3 (transaction)\n");
}

#[test]
fn every_value_is_one_line() {
    let value = |bytes: &[u8]| {
        let mut out = Vec::new();
        put_value(&mut out, bytes);
        String::from_utf8(out).unwrap()
    };
    assert_eq!(value(b"plain text (really) \\ \"so\""), "plain text (really) \\ \"so\"");
    assert_eq!(value(b""), "\"\"");
    assert_eq!(value(b" x"), "\" x\"");
    assert_eq!(value(b"x "), "\"x \"");
    assert_eq!(value(b"(x"), "\"(x\"");
    assert_eq!(value(b"\"x\\"), "\"\\\"x\\\\\"");
    assert_eq!(value(b"a\xff\x00\tb"), "\"a\\xff\\x00\\tb\"");
    assert_eq!(value("a\u{85}b\u{2028}".as_bytes()), "\"a\\xc2\\x85b\\xe2\\x80\\xa8\"");
    let mut key = Vec::new();
    put_key(&mut key, b"a b");
    assert_eq!(key, b"\"a b\"");
}

#[test]
fn database_16_is_distinguished_from_the_scripts_database() {
    let [text, json] = printed(&[SCRIPTS_DB, 16, 255], &[], false);
    assert!(["(script)", "(db 16)", "(db 255)"].iter().all(|it| text.contains(it)), "{text}");
    assert!(json.contains(r#""flushed":[16,256,255]"#), "{json}");
}
