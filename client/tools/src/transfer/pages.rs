//! Reads items of any type from a cluster with `item.get` and `item.page`.
//!
//! A large item is read in several requests, each of which returns one *page* of its contents.
//! The pages of an item are consistent if they have the same cas token. Tokens and cursors are
//! valid on every server, so a failover only causes a pause.

use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Op, Output, Reply, Transaction, TransactionError};
use model::collections::Entries;
use model::collections::types::ElementKind;
use model::item::ItemType;

use super::assemble::{CompleteItem, ItemBuilder, PART_BYTES, Purpose, STRING_PART_BYTES};
use super::digest::{CLOCK_SKEW_MS, Digest};
use super::element::{
    Consumer, DumpedElement, Group, Idempotency, Pending, Receipt, StreamEntry, StreamMetadata,
};
use super::record::{Contents, ExtendedItem};
use super::text::{Pairs, Text};

/// The page size for each successive attempt to read a collection. An attempt fails if the
/// collection changes between two pages. Later attempts use larger pages, because fewer pages make
/// that less likely.
const PAGE_BYTES: [usize; 4] = [2 * PART_BYTES, 2 * PART_BYTES, 8 * PART_BYTES, 32 * PART_BYTES];

/// The maximum combined size of the first pages of the collections read in one request.
const FIRST_PAGES_BYTES: usize = 8 * PART_BYTES;

/// Values longer than this are read individually.
const SMALL_BYTES: usize = 4 * PART_BYTES;

/// The reason reported for an item that changed during every attempt to read it.
pub(super) const KEEPS_CHANGING: &str = "clients keep changing it; stop them";

/// The result of reading a key.
pub(super) enum FoundItem {
    Missing,
    /// An item with its cas token.
    Item(Box<CompleteItem>, u64),
    /// An item that has not been read completely.
    Unfinished(ItemType),
}

/// A reply to `item.get` or `item.page`.
pub(crate) struct Page {
    pub(crate) item_type: ItemType,
    /// The contents, or `None` if the reply includes only their size.
    pub(crate) contents: Option<Contents>,
    /// The item without its contents.
    head: ExtendedItem,
    pub(crate) token: u64,
    pub(crate) next: Option<Vec<u8>>,
}

impl Page {
    /// Returns the operation that reads one page of a collection.
    pub(crate) fn request(key: &[u8], bytes: usize, cursor: Option<&[u8]>) -> Op {
        let bytes = bytes.to_string();
        Op::command([b"item.page", key, bytes.as_bytes()].into_iter().chain(cursor))
    }

    /// Returns the item's expiry time in Unix milliseconds.
    pub(super) fn expires_ms(&self) -> Option<u64> {
        self.head.expires_ms
    }

    /// Decodes a reply. Returns `None` if the item does not exist.
    pub(crate) fn of(db: u8, key: &[u8], output: Output) -> Result<Option<Page>, TransactionError> {
        let read = |mut parts: Vec<Reply>| {
            let next = parts.drain(parts.len().min(5)..).next().and_then(text).map(|it| it.0);
            let [name, value, flags, token, expires_ms] = parts.try_into().ok()?;
            let item_type = ItemType::named(&text(name)?)?;
            let Reply::Integer(token) = token else { return None };
            let head = ExtendedItem {
                flags: number(&flags)?.try_into().ok()?,
                expires_ms: number(&expires_ms),
                ..ExtendedItem::new(db, key.to_vec())
            };
            let contents = match value {
                Reply::Integer(_) => None,
                value => Some(decode_contents(item_type, value)?),
            };
            Some(Page { item_type, contents, head, token: token.cast_unsigned(), next })
        };
        match output {
            Output::Reply(Reply::Nil) => Ok(None),
            Output::Reply(Reply::Array(parts)) => {
                read(parts).map(Some).ok_or_else(TransactionError::misfit)
            }
            _ => Err(TransactionError::misfit()),
        }
    }
}

/// Reads the items of one database.
#[derive(Clone, Copy)]
pub(super) struct ItemReader<'a> {
    pub(super) store: &'a Cluster,
    pub(super) db: u8,
    pub(super) purpose: Purpose,
}

impl ItemReader<'_> {
    /// Reads the items under `keys`, including the contents of strings and hashes of up to `bytes`
    /// bytes.
    pub(super) async fn heads(
        self,
        keys: &[Vec<u8>],
        bytes: usize,
    ) -> Result<Vec<Option<Page>>, TransactionError> {
        let results = self.run_for_each(keys, |key| get(key, bytes)).await?;
        keys.iter().zip(results).map(|(key, output)| Page::of(self.db, key, output)).collect()
    }

    /// Reads the items under `keys`. Large items are returned as `Unfinished`.
    pub(super) async fn read_small(
        self,
        keys: &[Vec<u8>],
    ) -> Result<Vec<FoundItem>, TransactionError> {
        let mut found = self.heads(keys, SMALL_BYTES).await?;

        // Request the first page of each collection whose contents were not included.
        let needs_page = |it: &Page| it.contents.is_none() && it.item_type != ItemType::String;
        let unread = Vec::from_iter(
            (0..found.len()).filter(|at| found[*at].as_ref().is_some_and(needs_page)),
        );
        if let Some(bytes) = FIRST_PAGES_BYTES.checked_div(unread.len()) {
            let page = |at: &usize| Page::request(&keys[*at], bytes.min(PART_BYTES), None);
            for (output, at) in self.run_for_each(&unread, page).await?.into_iter().zip(unread) {
                found[at] = Page::of(self.db, &keys[at], output)?;
            }
        }

        // An item is complete if its contents are present and no further page follows.
        let to_found_item = |page| match page {
            None => Ok(FoundItem::Missing),
            Some(Page { item_type, contents: Some(contents), head, token, next: None }) => {
                let mut gathered = ItemBuilder::new(item_type, self.purpose);
                gathered.add(contents)?;
                Ok(gathered
                    .finish(head)?
                    .map_or(FoundItem::Missing, |it| FoundItem::Item(it.into(), token)))
            }
            Some(page) => Ok(FoundItem::Unfinished(page.item_type)),
        };
        found.into_iter().map(to_found_item).collect()
    }

    /// Reads the rest of an [unfinished](FoundItem::Unfinished) item. The item remains unfinished
    /// if it keeps changing.
    ///
    /// Normally, all pages must have the same cas token. However, a hash also gets a new token when
    /// the server removes expired fields from it. A hash whose token changed is therefore accepted
    /// if two consecutive reads differ only in expired fields.
    pub(super) async fn finish(
        self,
        key: &[u8],
        seen: FoundItem,
    ) -> Result<FoundItem, TransactionError> {
        let FoundItem::Unfinished(item_type) = seen else { return Ok(seen) };
        let mut previous_digest: Option<Digest> = None;
        'attempts: for bytes in PAGE_BYTES {
            let mut gathered = ItemBuilder::new(item_type, self.purpose);
            let mut first_token = None;
            let mut cursor = None;
            for number in 0.. {
                let page = match item_type {
                    ItemType::String => self.page_of_string(key, number).await?,
                    _ => {
                        let read = vec![Page::request(key, bytes, cursor.as_deref())];
                        Page::of(self.db, key, self.run(read).await?.swap_remove(0))?
                    }
                };
                let Some(page) = page else { return Ok(FoundItem::Missing) };

                // Start over if the item has changed. A hash is read to its end regardless.
                let token = *first_token.get_or_insert(page.token);
                if page.item_type != item_type || token != page.token && item_type != ItemType::Hash
                {
                    continue 'attempts;
                }
                gathered.add(page.contents.ok_or_else(TransactionError::misfit)?)?;
                cursor = page.next;
                if cursor.is_some() {
                    continue;
                }

                // This was the last page. If the hash's token has changed, accept the contents
                // only if they match those of the previous complete read.
                let is_same =
                    |it: &Digest| it.equals_at(&gathered.digest, unix_ms() + CLOCK_SKEW_MS);
                if token != page.token && !previous_digest.as_ref().is_some_and(is_same) {
                    break;
                }
                let whole = gathered.finish(page.head)?;
                return Ok(whole.map_or(FoundItem::Missing, |it| FoundItem::Item(it.into(), token)));
            }
            previous_digest = Some(gathered.digest).filter(|it| !it.expiring.is_empty());
        }
        Ok(seen)
    }

    /// Reads page `number` of a long string, counting from 0, with `GETRANGE`. Strings have no
    /// cursors, so `next` is an empty placeholder if the page is full and more may follow.
    async fn page_of_string(
        self,
        key: &[u8],
        number: usize,
    ) -> Result<Option<Page>, TransactionError> {
        let first = number * STRING_PART_BYTES;
        let [first, last] = [first, first + STRING_PART_BYTES - 1].map(|at| at.to_string());
        let range = Op::command([b"getrange", key, first.as_bytes(), last.as_bytes()]);
        let results = <[_; 2]>::try_from(self.run(vec![get(key, 0), range]).await?);
        let Ok([head, Output::Reply(Reply::Bytes(bytes))]) = results else {
            return Err(TransactionError::misfit());
        };
        let next = (bytes.len() == STRING_PART_BYTES).then(Vec::new);
        let contents = Some(Contents::String(bytes));
        Ok(Page::of(self.db, key, head)?.map(|page| Page { contents, next, ..page }))
    }

    /// Runs one read for each of `keys`, which may be on different shards.
    async fn run_for_each<K>(
        self,
        keys: &[K],
        read: impl Fn(&K) -> Op,
    ) -> Result<Vec<Output>, TransactionError> {
        self.store.transact_parts(self.db, keys, |all, key| all.then([read(key)])).await
    }

    /// Runs reads of one key atomically.
    async fn run(self, operations: Vec<Op>) -> Result<Vec<Output>, TransactionError> {
        Ok(self.store.transact(&Transaction::in_database(self.db).then(operations)).await?.results)
    }
}

fn get(key: &[u8], max_bytes: usize) -> Op {
    Op::command([b"item.get", key, max_bytes.to_string().as_bytes()])
}

fn decode_contents(item_type: ItemType, value: Reply) -> Option<Contents> {
    let field = |(name, value): (&[u8], &[u8])| {
        DumpedElement::Field(Text(name.into()), Text(value.into()), None)
    };
    let elements = match value {
        Reply::Bytes(value) if item_type == ItemType::String => {
            return Some(Contents::String(value));
        }
        Reply::Bytes(packed) => Entries(&packed).pairs().map(field).collect(),
        Reply::Array(all) => {
            all.into_iter().map(|it| decode_element(item_type, it)).collect::<Option<_>>()?
        }
        _ => return None,
    };
    Some(Contents::Collection(item_type, elements))
}

/// Decodes one element of a page, which is an array of strings followed by numbers. In a stream,
/// the first string names the kind of element.
fn decode_element(item_type: ItemType, parts: Reply) -> Option<DumpedElement> {
    let Reply::Array(mut parts) = parts else { return None };
    let numbers = parts.split_off(parts.partition_point(|it| matches!(it, Reply::Bytes(_))));
    let nth = |at: usize| number(numbers.get(at)?);
    let mut texts = parts.into_iter().filter_map(text);
    let word = |text: Option<Text>| String::from_utf8(text?.0).ok();
    let first = texts.next()?;
    Some(match (item_type.info().elements, &*first) {
        (ElementKind::Member, _) => DumpedElement::Member(first),
        (ElementKind::Scored, _) => DumpedElement::Scored(first, word(texts.next())?),
        (ElementKind::Field, _) => DumpedElement::Field(first, texts.next()?, nth(0)),
        (_, b"entry") => {
            DumpedElement::Entry(StreamEntry { id: word(texts.next())?, fields: Pairs::of(texts) })
        }
        (_, b"group") => DumpedElement::Group(Group {
            name: texts.next()?,
            last_id: word(texts.next())?,
            entries_read: nth(0),
        }),
        (_, b"consumer") => DumpedElement::Consumer(Consumer {
            group: texts.next()?,
            name: texts.next()?,
            seen_ms: nth(0),
            active_ms: nth(1),
        }),
        (_, b"pending") => DumpedElement::Pending(Pending {
            group: texts.next()?,
            id: word(texts.next())?,
            consumer: texts.next()?,
            delivered_ms: nth(0),
            deliveries: nth(1)?,
            released: nth(2),
        }),
        (_, b"receipt") => DumpedElement::Receipt(Receipt {
            producer: texts.next()?,
            message: texts.next()?,
            id: word(texts.next())?,
        }),
        (_, b"idempotency") => DumpedElement::Idempotency(Idempotency {
            duration_s: nth(0)?,
            max_receipts: nth(1)?,
            added: nth(2)?,
            duplicates: nth(3)?,
        }),
        (_, b"past") => DumpedElement::Past(StreamMetadata {
            last_id: word(texts.next())?,
            max_deleted_id: word(texts.next()),
            entries_added: nth(0),
        }),
        _ => return None,
    })
}

fn text(reply: Reply) -> Option<Text> {
    if let Reply::Bytes(bytes) = reply { Some(Text(bytes)) } else { None }
}

/// Returns the reply's integer if it has one that is not negative.
fn number(reply: &Reply) -> Option<u64> {
    if let Reply::Integer(number) = reply { (*number).try_into().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use client_core::routing::router::Options;
    use fake_server::{Act, Fake, clock, commands_of, met};
    use model::transaction::Reply as Raw;

    use super::*;

    /// Returns a reply with one page of a list, holding one element.
    fn page(element: &str, token: i64, is_last: bool) -> Act {
        page_of("list", vec![Raw::bulk(element)], token, is_last)
    }

    fn page_of(name: &str, element: Vec<Raw>, token: i64, is_last: bool) -> Act {
        let mut parts = vec![Raw::bulk(name), Raw::Array(vec![Raw::Array(element)])];
        parts.extend([0, token, -1].map(Raw::Integer));
        parts.push(if is_last { Raw::Nil } else { Raw::bulk("next") });
        met([Raw::Array(parts)])
    }

    async fn read(item_type: ItemType, acts: Vec<Act>) -> FoundItem {
        let mut acts = acts.into_iter();
        let store = Fake::start(move |_, body| match commands_of(body).is_empty() {
            true => met([]),
            false => acts.next().unwrap(),
        });
        let cluster = Cluster::with_servers(vec![store.address], Options::default());
        let items = ItemReader { store: &cluster, db: 0, purpose: Purpose::Copy };
        items.finish(b"k", FoundItem::Unfinished(item_type)).await.unwrap()
    }

    #[tokio::test]
    async fn only_pages_with_equal_tokens_are_joined() {
        clock::start();
        let torn = || [page("old", 1, false), page("new", 2, true)];
        let whole = [page("a", 2, false), Act::Close, page("b", 2, true)];
        let FoundItem::Item(item, 2) =
            read(ItemType::List, torn().into_iter().chain(whole).collect()).await
        else {
            panic!("the second attempt has not counted");
        };
        let elements = ["a", "b"].map(|it| DumpedElement::Member(Text(it.into())));
        assert_eq!(item.last.contents, Contents::Collection(ItemType::List, elements.into()));
        let always = PAGE_BYTES.iter().flat_map(|_| torn());
        assert!(matches!(read(ItemType::List, always.collect()).await, FoundItem::Unfinished(_)));
    }

    #[tokio::test]
    async fn passes_over_a_hash_may_differ_only_by_expired_fields() {
        clock::start();
        let field = |name: &str, at_ms| vec![Raw::bulk(name), Raw::bulk("v"), Raw::Integer(at_ms)];
        for (at_ms, counts) in [(5, true), (1 << 50, false), (-1, false)] {
            let pass = |name| {
                [
                    page_of("hash", field(name, at_ms), 1, false),
                    page_of("hash", field("z", -1), 2, true),
                ]
            };
            let seen =
                read(ItemType::Hash, ["a", "b", "c", "d"].into_iter().flat_map(pass).collect());
            assert_eq!(matches!(seen.await, FoundItem::Item(_, 1)), counts, "{at_ms}");
        }
    }
}
