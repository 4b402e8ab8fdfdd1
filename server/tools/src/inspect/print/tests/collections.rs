//! Tests of printing collections, both packed and as trees.

use model::collections::types::{
    CollectionType, End, Hash, List, Set, SortedSet, Stream, StreamId,
};
use model::collections::{Contents, Splice, Splices};
use model::transaction::{Base, Spliced};
use serde_json::{Value, json};

use super::*;

const STAMP: Stamp = Stamp { clock_ms: 1500, offset_ms: 500, version: 4 };

/// Returns a string that is too long for the packed form of any type.
fn long() -> String {
    "x".repeat(3000)
}

/// Prints a collection as text and as JSON. `long()` is shortened to `…`.
fn item(item_type: ItemType, collection: impl CollectionType) -> (String, Value) {
    let contents = collection.into_collection().into_contents();
    let item = ItemView { key: b"k", item_type, ..ItemView::default() };
    let item = match &contents {
        Contents::Packed(value) => ItemView { value, ..item },
        Contents::Tree(it) => ItemView { tree: Some(it.tree()), ..item },
    };
    let mut lines = [Vec::new(), Vec::new()];
    text::item_line(&mut lines[0], &mut Vec::new(), item, STAMP).unwrap();
    json::item_line(&mut lines[1], item, STAMP).unwrap();
    let [text, json] = lines.map(|line| String::from_utf8(line).unwrap().replace(&long(), "…"));
    (text["k ".len()..].trim_end().to_owned(), serde_json::from_str(&json).unwrap())
}

/// Applies `change` to a stored tree, and returns the text and the JSON `splices` of the resulting
/// log entry.
fn edited<T: CollectionType>(
    item_type: ItemType,
    old: T,
    change: impl FnOnce(&mut T),
) -> (String, Value) {
    let Contents::Tree(mut tree) = old.into_collection().into_contents() else { panic!("packed") };
    tree.origin = Some((0, "k".into()));
    let mut collection = T::of(Contents::Tree(tree).into());
    change(&mut collection);
    let Contents::Tree(tree) = collection.into_collection().into_contents() else {
        panic!("packed")
    };
    let splices = encoded(tree.splices());
    let [text, json] = printed(&[], &[edit("k", item_type, Base::Own, &splices)], false);
    let json: Value = serde_json::from_str(&json).unwrap();
    (text["3 k ".len()..].trim_end().to_owned(), json["changes"][0]["splices"].clone())
}

fn encoded<'a>(splices: impl Iterator<Item = Splice<'a>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    splices.for_each(|splice| splice.encode(&mut bytes));
    bytes
}

fn edit<'a>(key: &'a str, item_type: ItemType, base: Base, splices: &'a [u8]) -> Effect<'a> {
    let splices = Splices(splices);
    let spliced = Spliced {
        deadline_ms: 0,
        item_type,
        flags: 0,
        token: 1,
        base,
        is_last: true,
        tree_bytes: 1,
        splices,
    };
    Effect { db: 0, key: key.as_bytes(), edit: Edit::Splice(spliced) }
}

fn id(ms: u64) -> StreamId {
    StreamId { ms, sequence: 0 }
}

#[test]
fn lists_show_their_elements() {
    let mut list = List::default();
    list.push(End::Right, &[&b"a b"[..], b"\xff"]);
    let (text, json) = item(ItemType::List, list.clone());
    assert_eq!(text, r#"(list "a b" "\xff")"#);
    assert_eq!(json["elements"], json!([{ "value": "a b" }, { "value_hex": "ff" }]));
    list.push(End::Left, &[long()]);
    assert_eq!(item(ItemType::List, list.clone()).0, r#"(list "…" "a b" "\xff")"#);
    let (text, json) = edited(ItemType::List, list, |list| {
        list.remove_from_end(End::Left, 2);
        list.push(End::Right, &["c", "d"]);
    });
    assert_eq!(text, r#"(edit list (at 0 remove 2) (at 1 insert 2 "c" "d"))"#);
    let elements = json!([{ "value": "c" }, { "value": "d" }]);
    assert_eq!(json[0], json!({ "at": 0, "removed": 2, "inserted": 0, "elements": [] }));
    assert_eq!(json[1], json!({ "at": 1, "removed": 0, "inserted": 2, "elements": elements }));
}

#[test]
fn sets_and_sorted_sets_show_their_members() {
    assert_eq!(item(ItemType::Set, Set::from_distinct(vec![b"a", b")"])).0, r#"(set "a" ")")"#);
    let set = Set::from_distinct(vec![long().as_bytes()]);
    assert_eq!(item(ItemType::Set, set.clone()).1["elements"], json!([{ "member": "…" }]));
    let (_, json) = edited(ItemType::Set, set, |set| _ = set.insert(b"b"));
    assert_eq!(json[0]["elements"], json!([{ "member": "b" }]));

    let mut set = SortedSet::from_members(vec![(b"b", f64::INFINITY), (b"a", 1.5)]);
    let (text, json) = item(ItemType::SortedSet, set.clone());
    assert_eq!(text, r#"(zset "a" 1.5 "b" inf)"#);
    assert_eq!(json["elements"][1], json!({ "member": "b", "score": "inf" }));
    set.insert(long().as_bytes(), -2.0);
    assert_eq!(item(ItemType::SortedSet, set.clone()).0, r#"(zset "…" -2 "a" 1.5 "b" inf)"#);
    let (text, json) = edited(ItemType::SortedSet, set, |set| _ = set.insert(b"c", 3.0));
    assert!(text.ends_with(r#") (at 2 insert 1 "c" 3))"#), "{text}");
    assert_eq!([&json[0]["inserted"], &json[0]["elements"]], [&json!(1), &json!([])], "the index");
}

#[test]
fn hashes_show_deadlines_and_hide_expired_fields() {
    let mut hash = Hash::default();
    for (field, deadline_ms) in [(b"old", 1500), (b"new", 2000)] {
        hash.insert(field, b"v");
        hash.set_deadline(field, Some(deadline_ms));
    }
    let (text, json) = item(ItemType::Hash, hash.clone());
    assert_eq!(text, r#"(hash new "v" (expire 1500))"#);
    assert_eq!(json["fields"], json!([{ "name": "new", "value": "v", "deadline_ms": 1500 }]));
    let all = hash.clone().into_collection();
    let stored = ItemView { item_type: ItemType::Hash, tree: all.tree(), ..ItemView::default() };
    assert_eq!(with_own_deadline(ItemView { deadline_ms: 1500, ..stored }, STAMP).deadline_ms, 0);
    let (text, _) = edited(ItemType::Hash, hash, |hash| {
        hash.insert(b"f", b"1");
        hash.set_deadline(b"f", Some(9));
    });
    assert!(text.contains(r#"insert 1 f "1")"#) && text.contains("1 (expire f 9))"), "{text}");
}

fn stream_with_group(value: &str) -> Stream {
    let mut stream = Stream::default();
    stream.add(id(1), &[["n", value], ["m", "2"]]);
    stream.add_group(b"g", id(1), Some(1));
    let group = stream.group(b"g").unwrap();
    let consumer = stream.touch_consumer(&group, b"c", 7);
    stream.store_consumer(&group, b"c", &consumer);
    stream.append_pending(&group, &consumer, &[id(1)]);
    stream
}

#[test]
fn streams_show_their_entries_and_groups() {
    for (value, shown) in [("1", "1"), (&*long(), "…")] {
        let (text, json) = item(ItemType::Stream, stream_with_group(value));
        let group = "(group g last-id 1-0 read 1) (consumer c seen 7)";
        let pending = "(pending 1-0 for c delivered 7 times 1)";
        assert_eq!(
            text,
            format!(r#"(stream (entry 1-0 n "{shown}" m "2") (last-id 1-0) {group} {pending})"#)
        );
        let fields = json!([{ "name": "n", "value": shown }, { "name": "m", "value": "2" }]);
        let elements = json!([
            { "kind": "entry", "id": "1-0", "fields": fields },
            { "kind": "last-id", "id": "1-0" },
            { "kind": "group", "name": "g", "last_id": "1-0", "entries_read": 1 },
            { "kind": "consumer", "name": "c", "group": "g", "seen_ms": 7 },
            { "kind": "pending", "id": "1-0", "group": "g", "consumer": "c",
              "delivered_ms": 7, "deliveries": 1 },
        ]);
        assert_eq!(json["elements"], elements);
    }
    let (text, _) = edited(ItemType::Stream, stream_with_group(&long()), |stream| {
        stream.add(id(2), &[["n", "a"], ["m", "b"]]);
        stream.add(id(3), &[["other", "c"]]);
    });
    let packed = r#"(at 8 insert 1 (entry 2-0 (packed "\x01ab")))"#;
    assert_eq!(text, format!(r#"(edit stream {packed} (at 9 insert 1 (entry 3-0 other "c")))"#));
}

#[test]
fn an_edit_tells_where_its_tree_comes_from() {
    let all = stream_with_group(&long()).into_collection();
    let whole = |inserted| Splice { at: usize::MAX, removed: 0, inserted };
    let splices = encoded(all.tree().unwrap().pieces().map(whole));
    let effects = [
        Effect { db: 3, key: b"old", edit: Edit::Hold },
        edit("moved", ItemType::List, Base::Held(0), &[]),
        edit("new", ItemType::Stream, Base::Empty, &splices),
    ];
    let [text, json] = printed(&[], &effects, false).map(|line| line.replace(&long(), "…"));
    let start = "3 moved (edit list from (db 3) old)\n3 new (edit stream new (at end insert ";
    assert!(text.starts_with(start), "{text}");
    let group =
        "(group g last-id 1-0 read 1) (consumer c seen 7) (pending 1-0 delivered 7 times 1)";
    assert!(text.contains(group) && text.contains(r#"(entry 1-0 n "…" m "2")"#), "{text}");
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["changes"][0]["from"], json!({ "db": 3, "key": "old" }));
    assert_eq!(json["changes"][1]["new"], true);
}

/// A writer that records the length of each write.
struct Lengths(Vec<usize>);

impl Write for Lengths {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.push(bytes.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_line_of_a_large_collection_is_never_whole_in_memory() {
    let mut list = List::default();
    list.push(End::Right, &vec![long(); 500]);
    let all = list.into_collection();
    let item = ItemView { item_type: ItemType::List, tree: all.tree(), ..ItemView::default() };
    let mut outs = [Lengths(Vec::new()), Lengths(Vec::new())];
    text::item_line(&mut outs[0], &mut Vec::new(), item, STAMP).unwrap();
    json::item_line(&mut outs[1], item, STAMP).unwrap();
    for Lengths(lengths) in outs {
        assert!(lengths.iter().sum::<usize>() > 1_500_000);
        assert!(lengths.iter().all(|length| *length < 100_000));
    }
}
