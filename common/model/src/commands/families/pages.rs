//! `item.page KEY BYTES [CURSOR]`: reads a collection in pages, for the tools that copy it.
//!
//! The reply is nil, or type, elements, flags, cas token, expiry as Unix ms or -1, and the next
//! cursor or nil. A page ends once its elements have `BYTES`. Pages fit together only if their
//! tokens are equal. Each element is an array:
//!
//! | type | element |
//! | --- | --- |
//! | list, set | value |
//! | sorted set | member, score |
//! | hash | field, value, expiry as Unix ms or -1 |
//! | stream | `entry`, id, then its names and values |
//! | | `group`, name, last delivered id, entries read or -1 |
//! | | `consumer`, group, name, when it was seen, when it was active or -1 |
//! | | `pending`, group, id, consumer, when it was delivered, deliveries |
//! | | at the end: `past`, last id, highest deleted id, entries added |

use bytes::Bytes;
use collections::Collection;
use collections::packing::{put_number, take_number};
use collections::types::{Group, Hash, List, Set, SortedSet, Stream, StreamId, Type};

use crate::commands::arguments::count_from;
use crate::commands::double;
use crate::commands::draft::{Answer, Draft, Reply, WRONG_TYPE};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{INTERNAL, ONE_KEY, Spec};
use crate::operation::ItemType;

pub(crate) const COMMANDS: &[Spec] = &[Spec::read("item.page", -3, ONE_KEY, page).with(INTERNAL)];

/// What each part of an element counts for besides its bytes.
const PART_BYTES: usize = 8;

/// Where a page begins. Only streams have sections and ids.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// 0 for the entries. Then two for each group: itself with its consumers, and what is pending.
    section: u64,
    at: u64,
    id: StreamId,
}

impl Cursor {
    fn decode(mut bytes: &[u8]) -> Option<Cursor> {
        let [section, at, ms, sequence] = [(); 4].map(|()| take_number(&mut bytes));
        Some(Cursor { section: section?, at: at?, id: StreamId { ms: ms?, sequence: sequence? } })
    }

    fn encode(self) -> Reply {
        let mut bytes = Vec::new();
        for number in [self.section, self.at, self.id.ms, self.id.sequence] {
            put_number(number, &mut bytes);
        }
        Reply::Bulk(bytes.into())
    }

    fn rank(self) -> usize {
        self.at.try_into().unwrap_or(usize::MAX)
    }
}

/// The next cursor, unless the collection has ended.
type Next = Result<Option<Cursor>, Reply>;

struct Page<'d, 'a> {
    draft: &'d mut Draft<'a>,
    elements: Vec<Reply>,
    /// The bytes that are still wanted.
    room: usize,
}

fn page(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let room = count_from(0, &words[2], "ERR the size of a page must not be negative")?;
    let from = match &words[3..] {
        [] => Cursor::default(),
        [cursor] => Cursor::decode(cursor).ok_or(Reply::fixed_error("ERR invalid cursor"))?,
        _ => return Err(SYNTAX_ERROR),
    };
    let Some((item, cas)) = draft.with_token(&words[1]) else { return Ok(Reply::Nil) };
    let (item_type, flags, expires_ms) = (item.item_type, item.flags, item.expires_ms);
    let mut page = Page { draft, elements: Vec::new(), room };
    let next = match item_type {
        ItemType::String => return Err(WRONG_TYPE),
        ItemType::Hash => page.of_hash(item.into_collection(), from),
        ItemType::List => {
            let list = List::of(item.into_collection());
            page.of_ranks(list.range(from.rank()..list.len()).map(|it| (it, None)), from)
        }
        ItemType::Set => {
            let set = Set::of(item.into_collection());
            page.of_ranks(set.range(from.rank()..set.len()).map(|it| (it, None)), from)
        }
        ItemType::SortedSet => {
            let set = SortedSet::of(item.into_collection());
            page.of_ranks(set.range(from.rank()..set.len()).map(|it| (it.0, Some(it.1))), from)
        }
        ItemType::Stream => page.of_stream(&Stream::of(item.into_collection()), from),
    }?;
    Ok(Reply::Array(vec![
        Reply::bulk(item_type.name()),
        Reply::Array(page.elements),
        Reply::Integer(flags.into()),
        Reply::Integer(cas.cast_signed()),
        Reply::Integer(expires_ms.unwrap_or(-1)),
        next.map_or(Reply::Nil, Cursor::encode),
    ]))
}

fn known(number: Option<u64>) -> i64 {
    number.map_or(-1, u64::cast_signed)
}

impl Page<'_, '_> {
    fn is_full(&self) -> bool {
        self.room == 0
    }

    /// Adds an element of these values, followed by these numbers.
    fn push<'v>(
        &mut self,
        values: impl IntoIterator<Item = &'v [u8]>,
        numbers: &[i64],
    ) -> Result<(), Reply> {
        let mut parts = Vec::new();
        for value in values {
            self.room = self.room.saturating_sub(PART_BYTES + value.len());
            parts.push(self.draft.bulk(value)?);
        }
        parts.extend(numbers.iter().copied().map(Reply::Integer));
        self.elements.push(Reply::Array(parts));
        self.draft.step()
    }

    fn of_ranks<'v>(
        &mut self,
        elements: impl Iterator<Item = (&'v [u8], Option<f64>)>,
        from: Cursor,
    ) -> Next {
        for (passed, (value, score)) in elements.enumerate() {
            if self.is_full() {
                return Ok(Some(Cursor { at: from.at + passed as u64, ..from }));
            }
            let score = score.map(double::text);
            self.push([value].into_iter().chain(score.as_ref().map(String::as_bytes)), &[])?;
        }
        Ok(None)
    }

    /// Ranks would shift when a field expires, which leaves the token as it is.
    fn of_hash(&mut self, collection: Collection, mut from: Cursor) -> Next {
        let mut hash = Hash::of(collection);
        hash.hide_expired(self.draft.passed_ms());
        while !self.is_full() {
            self.draft.spend(hash.lookup_bytes())?;
            let (fields, next) = hash.page(from.at, 1);
            for (field, value) in fields {
                let last_ms = hash.deadline_ms(field).and_then(|at| self.draft.last_ms_before(at));
                self.push([field, value], &[last_ms.unwrap_or(-1)])?;
            }
            if next == 0 {
                return Ok(None);
            }
            from.at = next;
        }
        Ok(Some(from))
    }

    fn of_stream(&mut self, stream: &Stream, from: Cursor) -> Next {
        for entry in stream.range(from.id..=StreamId::MAX).take_while(|_| from.section == 0) {
            if self.is_full() {
                return Ok(Some(Cursor { id: entry.id, ..from }));
            }
            let id = entry.id.to_string();
            let mut values = vec![b"entry", id.as_bytes()];
            values.extend(entry.fields().flat_map(<[_; 2]>::from));
            self.push(values, &[])?;
        }
        let resumed = |section| match section == from.section {
            true => from,
            false => Cursor { section, ..Cursor::default() },
        };
        for ((name, group), section) in stream.groups().zip((1..).step_by(2)) {
            self.draft.spend(PART_BYTES)?;
            let mut next = None;
            if section >= from.section {
                next = self.of_group(stream, (name, &group), resumed(section))?;
            }
            if next.is_none() && section + 1 >= from.section {
                next = self.of_pending(stream, (name, &group), resumed(section + 1))?;
            }
            if next.is_some() {
                return Ok(next);
            }
        }
        let [last, deleted] = [stream.last_id(), stream.max_deleted_id()].map(|id| id.to_string());
        let added = stream.entries_added().cast_signed();
        self.push([b"past", last.as_bytes(), deleted.as_bytes()], &[added])?;
        Ok(None)
    }

    /// The group itself is at 0, and its consumers follow.
    fn of_group(&mut self, stream: &Stream, (name, group): (&[u8], &Group), from: Cursor) -> Next {
        if self.is_full() {
            return Ok(Some(from));
        }
        if from.at == 0 {
            let id = group.last_id.to_string();
            self.push([b"group", name, id.as_bytes()], &[known(group.entries_read)])?;
        }
        for ((own_name, consumer), at) in stream.consumers(group).zip(1..) {
            if at < from.at {
                self.draft.spend(PART_BYTES)?;
            } else if self.is_full() {
                return Ok(Some(Cursor { at, ..from }));
            } else {
                let times = [consumer.seen_ms.cast_signed(), known(consumer.active_ms)];
                self.push([b"consumer", name, own_name], &times)?;
            }
        }
        Ok(None)
    }

    fn of_pending(
        &mut self,
        stream: &Stream,
        (name, group): (&[u8], &Group),
        from: Cursor,
    ) -> Next {
        for pending in stream.pending_range(group, None, from.id..=StreamId::MAX) {
            if self.is_full() {
                return Ok(Some(Cursor { id: pending.id, ..from }));
            }
            let id = pending.id.to_string();
            let numbers = [pending.delivered_ms, pending.deliveries].map(u64::cast_signed);
            self.push([b"pending", name, id.as_bytes(), stream.owner(group, &pending)], &numbers)?;
        }
        Ok(None)
    }
}
