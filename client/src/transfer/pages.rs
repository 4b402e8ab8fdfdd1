//! Reads items of any type from a cluster, by `item.get` and `item.page`.
//!
//! The pages of a collection fit together if they have the same cas token. Tokens and cursors are
//! valid at every server, so a failover is only a pause.

use model::collections::Entries;
use model::operation::ItemType;

use super::element::{Consumer, Element, Group, Past, Pending, StreamEntry};
use super::record::{Contents, Extended};
use super::text::{Pairs, Text};
use super::whole::{Gathered, PART_BYTES, Whole};
use crate::api::cluster::Cluster;
use crate::api::transaction::{Op, Output, Reply, Transaction, TransactionError};

/// The size of the pages in each attempt. A collection that fits into one page cannot be torn.
const PAGE_BYTES: [usize; 4] = [2 * PART_BYTES, 2 * PART_BYTES, 8 * PART_BYTES, 32 * PART_BYTES];

/// Most bytes of the first pages of several collections together.
const FIRST_PAGES_BYTES: usize = 8 * PART_BYTES;

/// Why a collection is not copied.
pub(super) const KEEPS_CHANGING: &str = "clients keep changing it; stop them";

/// What a read has found under a key.
pub(super) enum Seen {
    Missing,
    /// An item with its cas token.
    Item(Box<Whole>, u64),
    /// A collection that has not come whole.
    Unfinished,
}

/// A reply to `item.get` or `item.page`.
struct Page {
    item_type: ItemType,
    /// Bytes, the number of elements, or some of the elements.
    value: Reply,
    /// The item without its contents.
    head: Extended,
    token: u64,
    next: Option<Vec<u8>>,
}

impl Page {
    /// `None` if there is no item.
    fn of(db: u8, key: &[u8], output: Output) -> Result<Option<Page>, TransactionError> {
        let read = |mut parts: Vec<Reply>| {
            let next = parts.drain(parts.len().min(5)..).next().and_then(text).map(|it| it.0);
            let [name, value, flags, token, expires_ms] = parts.try_into().ok()?;
            let name = text(name)?;
            let item_type = ItemType::ALL.into_iter().find(|it| it.name().as_bytes() == &*name)?;
            let Reply::Integer(token) = token else { return None };
            let head = Extended {
                flags: number(&flags)?.try_into().ok()?,
                expires_ms: number(&expires_ms),
                ..Extended::new(db, key.to_vec())
            };
            Some(Page { item_type, value, head, token: token.cast_unsigned(), next })
        };
        match output {
            Output::Reply(Reply::Nil) => Ok(None),
            Output::Reply(Reply::Array(parts)) => {
                read(parts).map(Some).ok_or_else(TransactionError::misfit)
            }
            _ => Err(TransactionError::misfit()),
        }
    }

    /// The item, if this reply has all of it.
    fn into_seen(self) -> Result<Seen, TransactionError> {
        let contents = match self.value {
            Reply::Bytes(value) if self.item_type == ItemType::String => Contents::String(value),
            Reply::Bytes(packed) => {
                let field = |(name, value): (&[u8], &[u8])| {
                    Element::Field(Text(name.to_vec()), Text(value.to_vec()), None)
                };
                Contents::Collection(ItemType::Hash, Entries(&packed).pairs().map(field).collect())
            }
            Reply::Array(_) if self.next.is_none() => {
                let mut gathered = Gathered::new(self.item_type);
                gathered.extend(elements(self.item_type, self.value)?)?;
                return Ok(Seen::Item(gathered.finish(self.head)?.into(), self.token));
            }
            _ => return Ok(Seen::Unfinished),
        };
        Ok(Seen::Item(Whole::of(Extended { contents, ..self.head }).into(), self.token))
    }
}

/// Reads the items under these keys, except for large collections.
pub(super) async fn read_small(
    store: &Cluster,
    db: u8,
    keys: &[Vec<u8>],
) -> Result<Vec<Seen>, TransactionError> {
    let seen =
        |key: &[u8], output| Page::of(db, key, output)?.map_or(Ok(Seen::Missing), Page::into_seen);
    // Strings and small hashes come first, and only by `item.get`, which format 3 has, too.
    let gets = keys.iter().map(|key| Op::command([b"item.get", &key[..]]));
    let results = store.transact(&Transaction::in_database(db).then(gets)).await?.results;
    let all = keys.iter().zip(results).map(|(key, output)| seen(key, output));
    let mut all = all.collect::<Result<Vec<_>, _>>()?;
    let open: Vec<_> = (0..all.len()).filter(|at| matches!(all[*at], Seen::Unfinished)).collect();
    if let Some(bytes) = FIRST_PAGES_BYTES.checked_div(open.len()) {
        let pages = open.iter().map(|at| page(&keys[*at], bytes.min(PART_BYTES), None));
        let results = store.transact(&Transaction::in_database(db).then(pages)).await?.results;
        for (at, output) in open.into_iter().zip(results) {
            all[at] = seen(&keys[at], output)?;
        }
    }
    Ok(all)
}

/// Reads a collection of any size. It stays [unfinished](Seen::Unfinished) if it keeps changing.
pub(super) async fn read_large(
    store: &Cluster,
    db: u8,
    key: &[u8],
) -> Result<Seen, TransactionError> {
    'attempts: for bytes in PAGE_BYTES {
        let (mut so_far, mut cursor) = (None, None);
        loop {
            let read = Transaction::in_database(db).then([page(key, bytes, cursor.as_deref())]);
            let output = store.transact(&read).await?.results.pop();
            let output = output.ok_or_else(TransactionError::misfit)?;
            let Some(page) = Page::of(db, key, output)? else { return Ok(Seen::Missing) };
            let (token, mut gathered) =
                so_far.take().unwrap_or_else(|| (page.token, Gathered::new(page.item_type)));
            if token != page.token {
                continue 'attempts;
            }
            gathered.extend(elements(page.item_type, page.value)?)?;
            match page.next {
                // Its last fields have expired.
                None if gathered.is_empty() => return Ok(Seen::Missing),
                None => return Ok(Seen::Item(gathered.finish(page.head)?.into(), token)),
                next => cursor = next,
            }
            so_far = Some((token, gathered));
        }
    }
    Ok(Seen::Unfinished)
}

/// An operation whose result has the [token](token_in) of a collection.
pub(super) fn ask_token(key: &[u8]) -> Op {
    page(key, 0, None)
}

/// The cas token in the result of [`ask_token`], or of storing a value.
pub(super) fn token_in(output: Output) -> Option<u64> {
    match output {
        Output::Stored { token } => Some(token),
        other => Some(Page::of(0, b"", other).ok()??.token),
    }
}

fn page(key: &[u8], bytes: usize, cursor: Option<&[u8]>) -> Op {
    let bytes = bytes.to_string();
    Op::command([b"item.page", key, bytes.as_bytes()].into_iter().chain(cursor))
}

fn elements(item_type: ItemType, page: Reply) -> Result<Vec<Element>, TransactionError> {
    let Reply::Array(all) = page else { return Err(TransactionError::misfit()) };
    let all: Option<_> = all.into_iter().map(|parts| element(item_type, parts)).collect();
    all.ok_or_else(TransactionError::misfit)
}

fn element(item_type: ItemType, parts: Reply) -> Option<Element> {
    let Reply::Array(mut parts) = parts else { return None };
    let numbers = parts.split_off(parts.partition_point(|it| matches!(it, Reply::Bytes(_))));
    let nth = |at: usize| number(numbers.get(at)?);
    let mut texts = parts.into_iter().filter_map(text);
    let word = |text: Option<Text>| String::from_utf8(text?.0).ok();
    let first = texts.next()?;
    Some(match (item_type, &*first) {
        (ItemType::List | ItemType::Set, _) => Element::Member(first),
        (ItemType::SortedSet, _) => Element::Scored(first, word(texts.next())?),
        (ItemType::Hash, _) => Element::Field(first, texts.next()?, nth(0)),
        (_, b"entry") => {
            Element::Entry(StreamEntry { id: word(texts.next())?, fields: Pairs::of(texts) })
        }
        (_, b"group") => Element::Group(Group {
            name: texts.next()?,
            last_id: word(texts.next())?,
            entries_read: nth(0),
        }),
        (_, b"consumer") => Element::Consumer(Consumer {
            group: texts.next()?,
            name: texts.next()?,
            seen_ms: nth(0),
            active_ms: nth(1),
        }),
        (_, b"pending") => Element::Pending(Pending {
            group: texts.next()?,
            id: word(texts.next())?,
            consumer: texts.next()?,
            delivered_ms: nth(0),
            deliveries: nth(1)?,
        }),
        (_, b"past") => Element::Past(Past {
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

/// `None` also for a negative number.
fn number(reply: &Reply) -> Option<u64> {
    if let Reply::Integer(number) = reply { (*number).try_into().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use model::transaction::Reply as Raw;

    use super::*;
    use crate::routing::router::Options;
    use crate::tests::{Act, Fake, commands_of, met};

    /// A page of a list with one element.
    fn page(element: &str, token: i64, is_last: bool) -> Act {
        let mut parts =
            vec![Raw::bulk("list"), Raw::Array(vec![Raw::Array(vec![Raw::bulk(element)])])];
        parts.extend([0, token, -1].map(Raw::Integer));
        parts.push(if is_last { Raw::Nil } else { Raw::bulk("next") });
        met([Raw::Array(parts)])
    }

    async fn read(acts: Vec<Act>) -> Seen {
        let mut acts = acts.into_iter();
        let store = Fake::start(move |_, body| match commands_of(body).is_empty() {
            true => met([]),
            false => acts.next().unwrap(),
        });
        let cluster = Cluster::with_servers(vec![store.address], Options::default());
        read_large(&cluster, 0, b"k").await.unwrap()
    }

    #[tokio::test]
    async fn only_pages_with_equal_tokens_are_joined() {
        let torn = || [page("old", 1, false), page("new", 2, true)];
        let whole = [page("a", 2, false), Act::Close, page("b", 2, true)];
        let Seen::Item(item, 2) = read(torn().into_iter().chain(whole).collect()).await else {
            panic!("the second attempt has not counted");
        };
        let elements = ["a", "b"].map(|it| Element::Member(Text(it.into())));
        assert_eq!(item.last.contents, Contents::Collection(ItemType::List, elements.into()));
        let always = PAGE_BYTES.iter().flat_map(|_| torn());
        assert!(matches!(read(always.collect()).await, Seen::Unfinished));
    }
}
