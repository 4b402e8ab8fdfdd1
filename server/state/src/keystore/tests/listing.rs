//! Tests of listing keys in sorted pages.

use bytes::Bytes;
use model::operation::{Delete, Operation, Store, StoreVerb};
use model::request::{List, ListFormat};
use model::response::Response;
use proptest::prelude::*;

use super::prefixes::{delete_prefix, flush};
use super::set;
use crate::command::Command;
use crate::keystore::index_key;
use crate::keystore::{Keystore, KeystoreLimits, Listing, Page};

/// Lists all keys under `prefix` in pages of `count` keys. `between` runs between the steps of each
/// page.
fn pages(
    keystore: &mut Keystore,
    prefix: &'static [u8],
    count: u32,
    mut between: impl FnMut(&mut Keystore),
) -> Vec<Vec<String>> {
    let mut pages = Vec::new();
    let mut after = Bytes::new();
    loop {
        let mut listing = Listing::new(keystore, list(prefix, after, count));
        let mut page = Keys::default();
        while !listing.advance(keystore, 1000, &mut page) {
            between(keystore);
        }
        pages.push(page.lines);
        match page.end.expect("an end") {
            None => return pages,
            Some(cursor) => after = cursor,
        }
    }
}

fn list(prefix: &'static [u8], after: Bytes, count: u32) -> List {
    List { prefix: prefix.into(), after, count, may_end_early: true, form: ListFormat::Mgdump }
}

/// A page with a line for each key.
#[derive(Default, PartialEq, Debug)]
struct Keys {
    lines: Vec<String>,
    end: Option<Option<Bytes>>,
}

impl Page for Keys {
    fn bytes_for(&self, key: &[u8]) -> usize {
        14 + key.len() * 4 / 3
    }

    fn send(&mut self, response: Response<'_>) {
        assert_eq!(self.end, None, "nothing follows the end");
        match response {
            Response::Listed { found, .. } => {
                self.lines.push(format!("mg {}", String::from_utf8_lossy(found.item.key)));
            }
            Response::PageEnd(cursor) => self.end = Some(cursor.map(Bytes::copy_from_slice)),
            _ => panic!("no part of a page"),
        }
    }

    fn clear(&mut self) {
        *self = Keys::default();
    }
}

fn index(keystore: &mut Keystore, prefix: &[u8]) {
    keystore.index_keys(&index_key(0, prefix));
    while keystore.work_on_index(1000) {}
    assert!(keystore.is_indexed(&index_key(0, prefix)));
}

fn delete(keystore: &mut Keystore, key: &[u8]) {
    let operation = Operation::Delete(Delete { key });
    keystore.apply(keystore.applied() + 1, &Command::write(5, None, operation));
}

#[test]
fn pages_have_all_keys_in_their_order() {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for number in 0..5000 {
        set(&mut keystore, format!("a/{number:04}").as_bytes(), b"x");
        set(&mut keystore, format!("b/{number:04}").as_bytes(), b"x");
    }
    delete_prefix(&mut keystore, b"a/3");
    let counts = [1, 700, 4000, u32::MAX];
    for (is_indexed, count) in [false, true].into_iter().flat_map(|is| counts.map(|n| (is, n))) {
        if is_indexed {
            index(&mut keystore, b"");
        }
        let prefix: &[u8] = if count == 1 { b"a/000" } else { b"a/" };
        let pages = pages(&mut keystore, prefix, count, |_| {});
        let most = pages.iter().map(Vec::len).max().unwrap();
        assert!(most <= count as usize);
        let expected = (0..5000).filter(|number| number / 1000 != 3);
        let expected: Vec<_> = expected
            .map(|number| format!("mg a/{number:04}"))
            .filter(|line| line.as_bytes()[3..].starts_with(prefix))
            .collect();
        assert_eq!(pages.concat(), expected, "{count}");
        assert_eq!(pages.len(), expected.len().div_ceil(count as usize), "{count}");
    }
}

fn numbered(keys: usize) -> Keystore {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for number in 0..keys {
        set(&mut keystore, format!("{number:04}").as_bytes(), b"x");
    }
    keystore
}

#[test]
fn page_reflects_a_single_snapshot() {
    for is_indexed in [false, true] {
        let mut keystore = numbered(5000);
        if is_indexed {
            index(&mut keystore, b"");
        }
        let mut number = 5000;
        let pages = pages(&mut keystore, b"", u32::MAX, |keystore| {
            number += 1;
            set(keystore, format!("{number:04}").as_bytes(), b"x");
            delete(keystore, format!("{:04}", 10_000 - number).as_bytes());
            delete_prefix(keystore, b"3");
            keystore.settle();
        });
        assert!(number > 5001, "it took one piece");
        let expected: Vec<_> = (0..5000).map(|number| format!("mg {number:04}")).collect();
        assert_eq!(pages, [expected]);
    }
}

#[test]
fn page_restarts_when_a_snapshot_replaces_the_keystore() {
    let mut keystore = numbered(5000);
    index(&mut keystore, b"");
    let mut snapshot = Some(numbered(2));
    let pages = pages(&mut keystore, b"", u32::MAX, |keystore| {
        if let Some(snapshot) = snapshot.take() {
            *keystore = snapshot;
        }
    });
    assert_eq!(pages, [["mg 0000", "mg 0001"]]);
}

#[test]
fn key_churn_does_not_grow_the_index_without_bound() {
    let mut keystore = numbered(1);
    index(&mut keystore, b"");
    for number in 0..66_000u32 {
        set(&mut keystore, &number.to_be_bytes(), b"x");
        delete(&mut keystore, &number.to_be_bytes());
    }
    set(&mut keystore, b"new", b"x");
    assert!(!keystore.is_indexed(&[0]) && keystore.data.indexes.keys.len() <= 1 + 64 * 1024);
    index(&mut keystore, b"");
    assert_eq!(keystore.data.indexes.keys.len(), 2);
    assert_eq!(pages(&mut keystore, b"", 9, |_| {}), [["mg 0000", "mg new"]]);
}

#[test]
fn page_ends_early_among_deleted_keys_and_prunes_them() {
    let mut keystore = numbered(66_000);
    index(&mut keystore, b"");
    flush(&mut keystore);
    keystore.sweep(usize::MAX);
    set(&mut keystore, b"new", b"x");
    assert_eq!(pages(&mut keystore, b"", 9, |_| {}), [&[][..], &["mg new"]]);
    assert_eq!(keystore.data.indexes.keys.len(), 1);
}

#[derive(Clone, Debug)]
enum Step {
    /// Stores 300 consecutive keys starting at this number, which expire immediately if the flag is
    /// set and otherwise never.
    Set(u16, bool),
    Delete(u16),
    DeletePrefix(u8),
    Flush,
    Sweep,
    Index(&'static [u8]),
    Discard,
    Work(usize),
    List(&'static [u8], u32),
}

fn step() -> impl Strategy<Value = Step> {
    let prefix = || prop::sample::select(vec![&b""[..], b"1", b"12", b"2", b"9x"]);
    prop_oneof![
        6 => (0..2000u16, any::<bool>()).prop_map(|(key, expires)| Step::Set(key, expires)),
        2 => (0..2000u16).prop_map(Step::Delete),
        1 => (0..20u8).prop_map(Step::DeletePrefix),
        1 => Just(Step::Flush),
        2 => Just(Step::Sweep),
        4 => prefix().prop_map(Step::Index),
        1 => Just(Step::Discard),
        6 => (1..8000usize).prop_map(Step::Work),
        6 => (prefix(), 50..600u32).prop_map(|(prefix, count)| Step::List(prefix, count)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn the_index_lists_what_the_table_has(steps in prop::collection::vec(step(), 40)) {
        let mut keystore = numbered(0);
        let keys = |first: u16| (first..first + 300).map(|key| key.to_string().into_bytes());
        for step in steps {
            match step {
                Step::Set(first, expires) => keys(first).for_each(|key| {
                    let verb = StoreVerb::Set;
                    let exptime = -i64::from(expires);
                    let key = &key[..];
                    let store = Operation::Store(Store { verb, key, flags: 0, exptime, value: key });
                    keystore.apply(keystore.applied() + 1, &Command::write(5, None, store));
                }),
                Step::Delete(first) => keys(first).for_each(|key| delete(&mut keystore, &key)),
                Step::DeletePrefix(key) => delete_prefix(&mut keystore, key.to_string().as_bytes()),
                Step::Flush => flush(&mut keystore),
                Step::Sweep => keystore.sweep(usize::MAX),
                Step::Index(prefix) => keystore.index_keys(&index_key(0, prefix)),
                Step::Discard => keystore.discard_index(),
                Step::Work(slots) => drop(keystore.work_on_index(slots)),
                Step::List(prefix, count) => {
                    index(&mut keystore, prefix);
                    let frozen = keystore.freeze();
                    let all = frozen.items().filter(|item| item.key.starts_with(prefix));
                    let mut all: Vec<_> =
                        all.map(|item| format!("mg {}", item.key.escape_ascii())).collect();
                    all.sort();
                    prop_assert!(keystore.data.indexes.keys.len() >= all.len());
                    prop_assert_eq!(pages(&mut keystore, prefix, count, |_| {}).concat(), all);
                }
            }
        }
    }
}
