//! `item.page KEY BYTES [CURSOR]` reads a collection page by page, for tools that copy it.
//!
//! The reply is nil if the key does not exist. Otherwise it holds the type, the elements, the
//! flags, the CAS token, the expiry time in Unix milliseconds or -1, and the next cursor or nil. A
//! page ends once its elements reach `BYTES` bytes. Pages are consistent with each other only if
//! their CAS tokens are equal. Each element is an array:
//!
//! | type | element |
//! | --- | --- |
//! | list, set | value |
//! | sorted set | member, score |
//! | hash | field, value, expiry as Unix ms or -1 |
//! | stream | `entry`, id, then the entry's field names and values |
//! | | `group`, name, last delivered id, entries read or -1 |
//! | | `consumer`, group, name, last-seen time, last-active time or -1 |
//! | | `pending`, group, id, consumer, delivery time, delivery count |
//! | | `pending`, group, id, an empty name, 0, delivery count, order of release |
//! | | `receipt`, producer, message, id |
//! | | `idempotency`, duration, maximum receipts, added, duplicates |
//! | | at the end: `past`, last id, highest deleted id, entries added |

use bytes::Bytes;
use collections::types::{Element, Idempotency, PageCursor, PageSink, Receipt, TypedCollection};

use crate::commands::arguments::count_at_least;
use crate::commands::double;
use crate::commands::draft::{CommandResult, Draft, Reply, WRONG_TYPE};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{INTERNAL, ONE_KEY, Spec};
use crate::item::ItemType;

pub(crate) const COMMANDS: &[Spec] = &[Spec::read("item.page", -3, ONE_KEY, page).with(INTERNAL)];

/// The overhead counted for each part of an element, in addition to its bytes.
const PART_BYTES: usize = 8;

struct Page<'d, 'a> {
    draft: &'d mut Draft<'a>,
    elements: Vec<Reply>,
    /// The number of bytes left before the page is full.
    remaining_bytes: usize,
}

fn page(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let remaining_bytes =
        count_at_least(0, &args[2], "ERR the size of a page must not be negative")?;
    let from = match &args[3..] {
        [] => PageCursor::default(),
        [cursor] => PageCursor::decode(cursor).ok_or(Reply::static_error("ERR invalid cursor"))?,
        _ => return Err(SYNTAX_ERROR),
    };
    let Some((item, cas)) = draft.get_with_token(&args[1]) else { return Ok(Reply::Nil) };
    let item_type = item.item_type;
    let flags = item.flags;
    let expires_ms = item.expires_ms;
    let mut page = Page { draft, elements: Vec::new(), remaining_bytes };
    if item_type == ItemType::String {
        return Err(WRONG_TYPE);
    }
    let collection = TypedCollection::of(item_type, item.into_collection(), page.draft.passed_ms());
    let next = collection.read_page(from, &mut page)?;
    Ok(Reply::Array(vec![
        Reply::bulk(item_type.name()),
        Reply::Array(page.elements),
        Reply::Integer(flags.into()),
        Reply::Integer(cas.cast_signed()),
        Reply::Integer(expires_ms.unwrap_or(-1)),
        next.map_or(Reply::Nil, |next| Reply::Bulk(next.encode().into())),
    ]))
}

fn or_minus_one(number: Option<u64>) -> i64 {
    number.map_or(-1, u64::cast_signed)
}

impl Page<'_, '_> {
    /// Appends an element that consists of `values` followed by `numbers`.
    fn put<'v>(
        &mut self,
        values: impl IntoIterator<Item = &'v [u8]>,
        numbers: &[i64],
    ) -> Result<(), Reply> {
        let mut parts = Vec::new();
        for value in values {
            self.remaining_bytes = self.remaining_bytes.saturating_sub(PART_BYTES + value.len());
            parts.push(self.draft.bulk(value)?);
        }
        parts.extend(numbers.iter().copied().map(Reply::Integer));
        self.elements.push(Reply::Array(parts));
        self.draft.step()
    }
}

impl PageSink for Page<'_, '_> {
    type Error = Reply;

    fn push(&mut self, element: Element<'_>) -> Result<(), Reply> {
        match element {
            Element::Member(value) => self.put([value], &[]),
            Element::Scored(member, score) => {
                self.put([member, double::text(score).as_bytes()], &[])
            }
            Element::Field(field, value, deadline_ms) => {
                let last_ms = deadline_ms.and_then(|at| self.draft.last_ms_before(at));
                self.put([field, value], &[last_ms.unwrap_or(-1)])
            }
            Element::Entry(id, fields) => self.put(
                [b"entry", id.to_string().as_bytes()].iter().chain(fields.as_flattened()).copied(),
                &[],
            ),
            Element::Group { name, last_id, entries_read } => self.put(
                [b"group", name, last_id.to_string().as_bytes()],
                &[or_minus_one(entries_read)],
            ),
            Element::Consumer { group, name, seen_ms, active_ms } => self
                .put([b"consumer", group, name], &[seen_ms.cast_signed(), or_minus_one(active_ms)]),
            Element::Pending { group, consumer, id, delivered_ms, deliveries } => {
                let numbers = [delivered_ms, deliveries].map(u64::cast_signed);
                self.put([b"pending", group, id.to_string().as_bytes(), consumer], &numbers)
            }
            Element::Released { group, id, deliveries, order } => {
                let numbers = [0, deliveries, order].map(u64::cast_signed);
                self.put([b"pending", group, id.to_string().as_bytes(), b""], &numbers)
            }
            Element::Receipt(Receipt { producer, message, id }) => {
                self.put([b"receipt", producer, message, id.to_string().as_bytes()], &[])
            }
            Element::Idempotency(Idempotency { duration_s, max_receipts, added, duplicates }) => {
                let numbers = [duration_s, max_receipts, added, duplicates].map(u64::cast_signed);
                self.put([&b"idempotency"[..]], &numbers)
            }
            Element::Past { last_id, entries_added, max_deleted_id } => {
                let [last, deleted] = [last_id, max_deleted_id].map(|id| id.to_string());
                self.put(
                    [b"past", last.as_bytes(), deleted.as_bytes()],
                    &[entries_added.cast_signed()],
                )
            }
        }
    }

    fn is_full(&self) -> bool {
        self.remaining_bytes == 0
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Reply> {
        self.draft.spend(bytes)
    }
}
