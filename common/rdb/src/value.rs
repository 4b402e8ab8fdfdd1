//! Reads the value of one key from RDB data, for both snapshots and `DUMP` payloads.
//!
//! A one-byte type code identifies the value's encoding. The elements of a collection are stored
//! either one after another, as *rows*, or in packed *nodes* (see `packed.rs`).

use std::io::BufRead;

use collections::types::ItemType;

use crate::error::{Error, Result, require};
use crate::input::{Input, ValueReader};
use crate::packed::Packing::{Intset, Listpack, Ziplist};
use crate::packed::{Node, Packing};
use crate::template::{self, Names};
use crate::visitor::{Element, ValueType, Visitor};
use crate::{bitmap, stream};

const BAD_SCORE: &str = "a score is not a number";

/// The flavor of the format. Redis and Valkey agree up to version 11, but assign different meanings
/// to later codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Dialect {
    Redis,
    Valkey,
}

/// How the elements of a value are arranged.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Layout {
    String,
    /// A count, followed by that many rows.
    Rows(Row),
    /// A single packed node that contains all rows.
    Packed(Packing, Row),
    /// A count, followed by that many ziplists.
    Quicklist,
    /// A count, followed by that many listpacks or large elements.
    Quicklist2,
    /// A stream, with the version of its encoding.
    Stream(u8),
    /// A hash with a template, whose values are in one packed node.
    TemplatePacked(Names),
    /// A hash with a template, whose values are separate strings.
    TemplateRows(Names),
    Bitmap,
    /// A packed set that once had expiring members. Each member is followed by a 0.
    SetWithoutExpiry,
    // The remaining layouts belong to types that the store lacks, and are only skipped.
    Module,
    Array,
    /// A count, followed by that many expiry times and members.
    ExpiringSet,
    /// A single packed node of members and expiry times.
    PackedExpiringSet,
    PathHash,
    RateLimiter,
}

/// The data stored for one element.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Row {
    Member,
    TextScore,
    BinaryScore,
    Field,
    /// A field with an expiry time, in Redis's encoding. The earliest expiry time precedes all
    /// rows.
    RedisField,
    /// A field with an expiry time, in Valkey's encoding.
    ValkeyField,
}

/// Maps a type code to the value's type and layout. This also reads the start of the value if the
/// type depends on it: the name of a module type, or the earliest expiry time in a set.
pub(crate) fn read_type(
    code: u8,
    dialect: Dialect,
    input: &mut Input<impl BufRead>,
) -> Result<(ValueType, Layout)> {
    use ItemType::{Hash, List, Set, SortedSet, Stream};
    const EXPIRING_SET: &str = "set with expiring members";
    let other = |name: &str, layout| Ok((ValueType::Other(name.to_owned()), layout));
    let (item_type, layout) = match (code, dialect) {
        (0, _) => (ItemType::String, Layout::String),
        (1, _) => (List, Layout::Rows(Row::Member)),
        (2, _) => (Set, Layout::Rows(Row::Member)),
        (3, _) => (SortedSet, Layout::Rows(Row::TextScore)),
        (4, _) => (Hash, Layout::Rows(Row::Field)),
        (5, _) => (SortedSet, Layout::Rows(Row::BinaryScore)),
        (7, _) => return other(&module_name(input.number()?), Layout::Module),
        (10, _) => (List, Layout::Packed(Ziplist, Row::Member)),
        (11, _) => (Set, Layout::Packed(Intset, Row::Member)),
        (12, _) => (SortedSet, Layout::Packed(Ziplist, Row::TextScore)),
        (13, _) => (Hash, Layout::Packed(Ziplist, Row::Field)),
        (14, _) => (List, Layout::Quicklist),
        (15, _) => (Stream, Layout::Stream(1)),
        (16, _) => (Hash, Layout::Packed(Listpack, Row::Field)),
        (17, _) => (SortedSet, Layout::Packed(Listpack, Row::TextScore)),
        (18, _) => (List, Layout::Quicklist2),
        (19, _) => (Stream, Layout::Stream(2)),
        (20, _) => (Set, Layout::Packed(Listpack, Row::Member)),
        (21, _) => (Stream, Layout::Stream(3)),
        (22, Dialect::Valkey) => (Hash, Layout::Rows(Row::ValkeyField)),
        (23, Dialect::Valkey) => return other("pathhash", Layout::PathHash),
        (24, Dialect::Redis) => (Hash, Layout::Rows(Row::RedisField)),
        (25, Dialect::Redis) => (Hash, Layout::Packed(Listpack, Row::RedisField)),
        (26, Dialect::Redis) => (Stream, Layout::Stream(4)),
        (27, Dialect::Redis) => (Stream, Layout::Stream(5)),
        (28, Dialect::Redis) => return other("array", Layout::Array),
        (29, Dialect::Redis) => (Hash, Layout::TemplatePacked(Names::Included)),
        (30, Dialect::Redis) => (Hash, Layout::TemplatePacked(Names::Shared)),
        (31, Dialect::Redis) => (Hash, Layout::TemplateRows(Names::Included)),
        (32, Dialect::Redis) => (Hash, Layout::TemplateRows(Names::Shared)),
        (33, Dialect::Redis) => (ItemType::String, Layout::Bitmap),
        (34, Dialect::Redis) => match input.time()? {
            Some(0) => (Set, Layout::SetWithoutExpiry),
            _ => return other(EXPIRING_SET, Layout::PackedExpiringSet),
        },
        (35, Dialect::Redis) => return input.time().and(other(EXPIRING_SET, Layout::ExpiringSet)),
        (36, Dialect::Redis) => return other("gcra", Layout::RateLimiter),
        _ => return Err(Error::Unsupported(format!("damage, or a value with the code {code}"))),
    };
    Ok((ValueType::Known(item_type), layout))
}

/// Decodes the name from a module type's id, which consists of nine 6-bit characters followed by a
/// version.
pub(crate) fn module_name(id: u64) -> String {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (1..=9).map(|place| char::from(LETTERS[(id >> (64 - 6 * place)) as usize % 64])).collect()
}

/// Reads a value. Returns whether no element was longer than `limit`.
pub(crate) fn read(
    layout: Layout,
    input: &mut Input<impl BufRead>,
    limit: usize,
    visitor: &mut dyn Visitor,
) -> Result<bool> {
    let value = &mut ValueReader { input, visitor, limit, is_within_limit: true };
    let earliest_ms = match layout {
        Layout::Rows(Row::RedisField) | Layout::Packed(_, Row::RedisField) => value.input.time()?,
        _ => None,
    };
    match layout {
        Layout::String => read_row(value, Row::Member, None),
        Layout::Rows(of) => {
            (0..value.input.number()?).try_for_each(|_| read_row(value, of, earliest_ms))
        }
        Layout::Packed(packing, of) => read_node(value, packing, of),
        Layout::Quicklist => {
            (0..value.input.number()?).try_for_each(|_| read_node(value, Ziplist, Row::Member))
        }
        Layout::Quicklist2 => {
            (0..value.input.number()?).try_for_each(|_| match value.input.number()? {
                1 => read_row(value, Row::Member, None),
                2 => read_node(value, Listpack, Row::Member),
                _ => Err(Error::Damaged("a node of a list has an unknown form")),
            })
        }
        Layout::Stream(version) => stream::read(value, version),
        Layout::TemplatePacked(names) => template::read_packed(value, names),
        Layout::TemplateRows(names) => template::read_rows(value, names),
        Layout::Bitmap => bitmap::read(value),
        Layout::SetWithoutExpiry => read_set_without_expiry(value),
        Layout::Module => value.input.skip_module_data().map(drop),
        Layout::Array => skip_array(value.input),
        Layout::ExpiringSet => (0..value.input.number()?)
            .try_for_each(|_| value.input.number().and_then(|_| value.input.skip_string())),
        Layout::PackedExpiringSet => value.input.skip_string(),
        Layout::PathHash => skip_path_hash(value.input),
        Layout::RateLimiter => value.input.skip_numbers(1),
    }?;
    Ok(value.is_within_limit)
}

/// Reads and visits one element that is not in a packed node.
fn read_row(
    value: &mut ValueReader<'_, impl BufRead>,
    row: Row,
    earliest_ms: Option<u64>,
) -> Result {
    // Redis stores a field's expiry as its offset from `earliest_ms` plus 1, or 0 if it has none.
    let later_ms = if row == Row::RedisField { value.input.number()?.checked_sub(1) } else { None };
    let name = value.element()?;
    match row {
        Row::Member => value.visit(Element::Member(&name)),
        Row::TextScore => {
            let score = match value.input.byte()? {
                253 => return Err(Error::Damaged(BAD_SCORE)),
                254 => f64::INFINITY,
                255 => f64::NEG_INFINITY,
                length => parse_score(&value.input.raw(length.into(), true)?.unwrap_or_default())?,
            };
            value.visit(Element::Scored(&name, score))
        }
        Row::BinaryScore => {
            let score = f64::from_le_bytes(value.input.array()?);
            require(!score.is_nan(), BAD_SCORE)?;
            value.visit(Element::Scored(&name, score))
        }
        Row::Field | Row::RedisField | Row::ValkeyField => {
            let content = value.element()?;
            let expires_ms = match row {
                Row::ValkeyField => value.input.time()?,
                _ => later_ms.map(|ms| ms.saturating_add(earliest_ms.unwrap_or(0))),
            };
            value.visit(Element::Field(&name, &content, expires_ms))
        }
    }
}

/// Reads one packed node and visits its elements.
fn read_node(value: &mut ValueReader<'_, impl BufRead>, packing: Packing, row: Row) -> Result {
    let Some(bytes) = value.node()? else { return Ok(()) };
    let mut node = Node::new(packing, &bytes)?;
    while node.has_more()? {
        let name = node.text()?;
        match row {
            Row::Member => value.visit(Element::Member(&name)),
            Row::TextScore | Row::BinaryScore => {
                value.visit(Element::Scored(&name, parse_score(&node.text()?)?))
            }
            Row::Field => value.visit(Element::Field(&name, &node.text()?, None)),
            Row::RedisField | Row::ValkeyField => {
                let content = node.text()?;
                value.visit(Element::Field(
                    &name,
                    &content,
                    Some(node.count()?).filter(|ms| *ms > 0),
                ))
            }
        }?;
    }
    Ok(())
}

fn read_set_without_expiry(value: &mut ValueReader<'_, impl BufRead>) -> Result {
    let Some(bytes) = value.node()? else { return Ok(()) };
    let mut node = Node::new(Listpack, &bytes)?;
    while node.has_more()? {
        let member = node.text()?;
        require(node.count()? == 0, "the expiry times of a set do not fit together")?;
        value.visit(Element::Member(&member))?;
    }
    Ok(())
}

fn parse_score(text: &[u8]) -> Result<f64> {
    let score = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    score.filter(|score| !score.is_nan()).ok_or(Error::Damaged(BAD_SCORE))
}

/// Skips an array from Redis 8.8, which consists of a count, an optional cursor, and each element
/// with its index and type.
fn skip_array(input: &mut Input<impl BufRead>) -> Result {
    let count = input.number()?;
    let has_cursor = input.number()? == 1;
    input.skip_numbers(has_cursor.into())?;
    (0..count).try_for_each(|_| match input.number().and_then(|_| input.number())? {
        0 | 3 => input.skip_string(),
        1 | 2 => input.array::<8>().map(drop),
        _ => Err(Error::Damaged("an element of an array has an unknown form")),
    })
}

/// Skips a path hash from Valkey 9.2, which consists of a count and each path with its fields.
fn skip_path_hash(input: &mut Input<impl BufRead>) -> Result {
    (0..input.number()?).try_for_each(|_| {
        input.skip_string()?;
        (0..input.number()?)
            .try_for_each(|_| input.skip_string().and_then(|()| input.skip_string()))
    })
}
