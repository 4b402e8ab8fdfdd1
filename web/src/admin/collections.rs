//! Paginates collections of any size for the dashboard's key browser, using the same commands as
//! clients.
//!
//! | type | format of the cursor | JSON fields of each element |
//! | --- | --- | --- |
//! | list | `list:RANK` | `rank`, `value`, `bytes` |
//! | sorted set | `zset:RANK` | `rank`, `value`, `bytes`, `score` |
//! | set | `set:SCAN_CURSOR` | `value`, `bytes` |
//! | hash | `hash:SCAN_CURSOR` | `name`, `value`, `bytes`, and `ttl_ms` if the field expires |
//! | stream | `stream:ID` | `id`, `fields` like those of a hash, `field_count` |
//!
//! Names and values are base64-encoded and truncated, and `bytes` is the length of the complete
//! value. A small collection is stored *packed*, as one value, and a scan returns it all at once.
//! A scan's cursor may therefore end with `+N`, the number of elements to skip.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use model::collections::types::{ElementKind, Paging, StreamId};
use model::item::ItemType;
use model::transaction::{Builder, Reply};
use serde_json::{Value, json};

use super::MAX_ITEM_BYTES;
use super::calls::{ApiError, call, invalid, run_each, unexpected};
use crate::node::Node;

/// The maximum number of elements in a page.
const MAX_ELEMENTS: usize = 1000;

/// The target size of a page. A page has fewer elements if, at their average length, they would
/// exceed this.
const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// The number of bytes shown of each name and value, and the number of fields shown of a stream
/// entry.
const MAX_SHOWN_BYTES: usize = 1024;
const SHOWN_FIELDS: usize = 50;

/// Returns the collection type with this name, or `None` for strings and unknown names.
pub(super) fn parse_collection_type(name: &[u8]) -> Option<ItemType> {
    ItemType::named(name).filter(|it| *it != ItemType::String)
}

/// Adds a `length` field to each row whose `type` is a collection type, unless the item's type has
/// changed since.
pub(super) async fn add_lengths(
    node: &Node,
    db: u8,
    rows: Vec<(&[u8], &mut Value)>,
) -> Result<(), ApiError> {
    let mut transactions = Vec::new();
    let mut collection_rows = Vec::new();
    for (key, row) in rows {
        if let Some(item_type) =
            row["type"].as_str().and_then(|name| parse_collection_type(name.as_bytes()))
        {
            let mut command = Builder::default();
            command.then(&[item_type.info().length_command.as_bytes(), key]);
            transactions.push(command);
            collection_rows.push(row);
        }
    }
    let replies = run_each(node, db, &transactions).await?;
    for (row, reply) in collection_rows.into_iter().zip(replies) {
        if let [Reply::Integer(length)] = reply[..] {
            row["length"] = length.into();
        }
    }
    Ok(())
}

/// The position at which a page begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PageStart<'a> {
    /// A rank, a scan cursor, or a stream id.
    at: &'a str,
    /// The number of elements at the start of a scan's reply that earlier pages have shown.
    skip: usize,
}

impl<'a> PageStart<'a> {
    const FIRST: PageStart<'static> = PageStart { at: "0", skip: 0 };

    /// Parses a cursor. A cursor for another type restarts at the first page, because the item must
    /// have been replaced.
    fn of(item_type: ItemType, cursor: &'a str) -> Result<Self, ApiError> {
        let malformed = || invalid("the cursor does not come from an earlier reply");
        let (name, rest) = cursor.split_once(':').ok_or_else(malformed)?;
        if name != item_type.name() {
            return Ok(PageStart::FIRST);
        }
        let (at, skip) = rest.split_once('+').unwrap_or((rest, "0"));
        let is_id = item_type == ItemType::Stream && StreamId::parse(at).is_some();
        let is_valid = is_id || at.parse::<i64>().is_ok_and(|at| at >= 0);
        let skip = skip.parse().ok().filter(|_| is_valid).ok_or_else(malformed)?;
        Ok(PageStart { at, skip })
    }

    fn rank(self) -> usize {
        self.at.parse().unwrap_or(0)
    }
}

/// A page of elements, and the position of the next page without the cursor's type prefix.
#[derive(Default, Debug)]
struct Page {
    elements: Vec<Value>,
    next: Option<String>,
    /// For a hash, the complete name of each field in `elements`.
    field_names: Vec<Bytes>,
}

/// A collection that is open in the key browser.
pub(super) struct CollectionView<'a> {
    pub(super) node: &'a Node,
    pub(super) db: u8,
    pub(super) key: &'a [u8],
    pub(super) item_type: ItemType,
}

impl CollectionView<'_> {
    /// Returns the collection's size and length, and one page of elements, as JSON. `packed` is the
    /// collection's packed value, or empty if the store did not return one. A cursor past the last
    /// element yields the first page.
    pub(super) async fn to_json(
        &self,
        packed: &[u8],
        cursor: Option<&str>,
        count: Option<usize>,
    ) -> Result<Value, ApiError> {
        let mut start =
            cursor.map_or(Ok(PageStart::FIRST), |it| PageStart::of(self.item_type, it))?;
        let length_command = self.item_type.info().length_command;
        let length = self.number(&[length_command.as_bytes(), self.key]).await?;
        let bytes = match packed.len() {
            0 => self.number(&[b"memory", b"usage", self.key]).await?,
            bytes => bytes,
        };

        // Limit the page to as many elements of average size as fit in `PAGE_BYTES`.
        let fitting = PAGE_BYTES.saturating_mul(length) / bytes.max(1);
        let count = count.unwrap_or(MAX_ELEMENTS);
        let count = if bytes > PAGE_BYTES { count.min(fitting) } else { count };
        let count = count.clamp(1, MAX_ELEMENTS);
        let mut page = self.page(start, count).await?;
        if page.elements.is_empty() && page.next.is_none() && start != PageStart::FIRST {
            start = PageStart::FIRST;
            page = self.page(start, count).await?;
        }
        let mut shown = json!({
            "bytes": bytes,
            "length": length,
            "is_first": start == PageStart::FIRST,
            "cursor": page.next.map(|next| format!("{}:{next}", self.item_type.name())),
        });
        if self.item_type == ItemType::Hash {
            shown["fields"] = page.elements.into();
            shown["field_count"] = length.into();
        } else {
            shown["elements"] = page.elements.into();
        }
        Ok(shown)
    }

    /// Runs a command that returns a count. Returns 0 if the item is gone.
    async fn number(&self, args: &[&[u8]]) -> Result<usize, ApiError> {
        match call(self.node, self.db, args).await? {
            Reply::Integer(number) => number.try_into().map_err(|_| unexpected()),
            _ => Ok(0),
        }
    }

    /// Fetches a page, and retries with a single element if that fails. `count` is based on the
    /// average length of the elements, so a run of unusually long ones may be too large for one
    /// reply.
    async fn page(&self, start: PageStart<'_>, count: usize) -> Result<Page, ApiError> {
        match self.fetch(start, count).await {
            Err(_) if count > 1 => self.fetch(start, 1).await,
            page => page,
        }
    }

    /// Fetches up to `count` elements. Range commands request one more, to find out whether another
    /// page follows.
    async fn fetch(&self, start: PageStart<'_>, count: usize) -> Result<Page, ApiError> {
        let last = start.rank().saturating_add(count).min(isize::MAX.cast_unsigned());
        let numbers = [count, count + 1, last].map(|number| number.to_string());
        let [scan_count, range_count, last] = numbers.each_ref().map(String::as_bytes);
        let key = self.key;
        let at = start.at.as_bytes();
        let args = match self.item_type.info().paging {
            Paging::Offsets => return Ok(Page::default()),
            Paging::Ranks(name, options) => [&[name.as_bytes(), key, at, last], options].concat(),
            Paging::Cursor { scan, .. } => vec![scan.as_bytes(), key, at, b"count", scan_count],
            Paging::Ids => vec![b"xrange", key, at, b"+", b"count", range_count],
        };
        let reply = call(self.node, self.db, &args).await?;
        let mut page = page_of(self.item_type, &reply, start, count).ok_or_else(unexpected)?;
        self.add_field_ttls(&mut page).await?;
        Ok(page)
    }

    /// Adds `ttl_ms` to each field of a hash that has an expiry time. Skips a field whose name is
    /// too long for this port's requests, so that the page can still be shown.
    async fn add_field_ttls(&self, page: &mut Page) -> Result<(), ApiError> {
        let fields = page.elements.iter_mut().zip(&page.field_names);
        let fields = Vec::from_iter(fields.filter(|(_, name)| name.len() <= MAX_ITEM_BYTES));
        if fields.is_empty() {
            return Ok(());
        }
        let count = fields.len().to_string();
        let mut args: Vec<&[u8]> = vec![b"hpttl", self.key, b"fields", count.as_bytes()];
        args.extend(fields.iter().map(|(_, name)| &name[..]));
        let reply = call(self.node, self.db, &args).await?;
        for ((field, _), ttl) in fields.into_iter().zip(as_array(&reply).unwrap_or_default()) {
            if let Reply::Integer(ttl_ms @ 0..) = ttl {
                field["ttl_ms"] = (*ttl_ms).into();
            }
        }
        Ok(())
    }
}

/// Converts the reply to a range or scan command into a page of at most `count` elements. Returns
/// `None` if the reply has an unexpected form.
fn page_of(item_type: ItemType, reply: &Reply, start: PageStart<'_>, count: usize) -> Option<Page> {
    let parts = as_array(reply)?;
    // The number of replies per element: two for a field and its value, or a member and its score.
    let width = 1 + usize::from(item_type.info().elements != ElementKind::Member);
    match item_type.info().paging {
        Paging::Offsets => None,
        Paging::Ranks(..) => {
            let ranked = |(rank, parts): (usize, &[Reply])| {
                let mut element = value(&parts[0])?;
                element["rank"] = rank.into();
                if let Some(score) = parts.get(1) {
                    element["score"] = reply_text(score)?.into();
                }
                Some(element)
            };
            let elements = (start.rank()..).zip(parts.chunks(width)).take(count).map(ranked);
            let next = (parts.len() > count * width).then(|| (start.rank() + count).to_string());
            Some(Page { elements: elements.collect::<Option<_>>()?, next, ..Page::default() })
        }
        Paging::Cursor { .. } => {
            let [cursor, found] = parts else { return None };
            let found = as_array(found)?.chunks(width).skip(start.skip);
            // If the scan returned more than a page, the next page repeats it and skips further.
            let next = match found.len() > count {
                true => Some(format!("{}+{}", start.at, start.skip + count)),
                false => Some(reply_text(cursor)?.to_owned()).filter(|cursor| cursor != "0"),
            };
            let element =
                |parts: &[Reply]| if width == 1 { value(&parts[0]) } else { field(parts) };
            let found = found.take(count);
            let field_names = found.clone().filter_map(|parts| match parts {
                [Reply::Bulk(name), _] => Some(name.clone()),
                _ => None,
            });
            let field_names = field_names.collect();
            Some(Page { elements: found.map(element).collect::<Option<_>>()?, next, field_names })
        }
        Paging::Ids => {
            let mut elements = parts.iter().map(entry).collect::<Option<Vec<_>>>()?;
            let next =
                elements.get(count).and_then(|entry| entry["id"].as_str()).map(str::to_owned);
            elements.truncate(count);
            Some(Page { elements, next, ..Page::default() })
        }
    }
}

fn entry(reply: &Reply) -> Option<Value> {
    let [id, fields] = as_array(reply)? else { return None };
    let fields = as_array(fields)?.chunks(2);
    let shown = fields.clone().take(SHOWN_FIELDS).map(field).collect::<Option<Vec<_>>>()?;
    Some(json!({ "id": reply_text(id)?, "fields": shown, "field_count": fields.len() }))
}

fn field(pair: &[Reply]) -> Option<Value> {
    let [name, whole] = pair else { return None };
    let mut field = value(whole)?;
    field["name"] = truncated_base64(reply_bytes(name)?).into();
    Some(field)
}

fn value(reply: &Reply) -> Option<Value> {
    reply_bytes(reply)
        .map(|bytes| json!({ "value": truncated_base64(bytes), "bytes": bytes.len() }))
}

fn truncated_base64(bytes: &[u8]) -> String {
    STANDARD.encode(&bytes[..bytes.len().min(MAX_SHOWN_BYTES)])
}

fn as_array(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(parts) = reply { Some(parts) } else { None }
}

fn reply_bytes(reply: &Reply) -> Option<&[u8]> {
    if let Reply::Bulk(bytes) | Reply::Double(bytes) = reply { Some(bytes) } else { None }
}

fn reply_text(reply: &Reply) -> Option<&str> {
    str::from_utf8(reply_bytes(reply)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_cursors_are_rejected() {
        let stream = PageStart::of(ItemType::Stream, "stream:5-1");
        assert_eq!(stream, Ok(PageStart { at: "5-1", skip: 0 }));
        assert_eq!(PageStart::of(ItemType::Set, "list:7"), Ok(PageStart::FIRST));
        for cursor in
            ["", "7", "list:", "list:-1", "list:5-1", "list:1+x", "list:9223372036854775808"]
        {
            assert!(PageStart::of(ItemType::List, cursor).is_err(), "{cursor}");
        }
    }

    #[test]
    fn browser_has_a_table_for_every_collection_type() {
        for item_type in &ItemType::ALL[1..] {
            let [one, many] = item_type.info().nouns;
            let row = format!("  {}: {{ one: {one:?}, many: {many:?},", item_type.name());
            assert!(include_str!("../../assets/elements.js").contains(&row), "{row}");
        }
    }

    #[test]
    fn oversized_scan_reply_is_split_into_pages() {
        let members = Reply::Array(["a", "b", "c"].map(Reply::bulk).into());
        let reply = Reply::Array(vec![Reply::bulk("0"), members]);
        let page = |skip| page_of(ItemType::Set, &reply, PageStart { at: "0", skip }, 2).unwrap();
        assert_eq!((page(0).elements.len(), page(0).next), (2, Some("0+2".to_owned())));
        assert_eq!(page(2).elements, [json!({ "value": "Yw==", "bytes": 1 })]);
        assert_eq!((page(2).next, page(usize::MAX).elements.len()), (None, 0));
    }
}
