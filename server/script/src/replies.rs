//! Converts command replies to Lua values, and a script's result to a reply.
//!
//! | reply | in Lua | after `redis.setresp(3)` |
//! | --- | --- | --- |
//! | status, error | `{ok = text}`, `{err = text}` | the same |
//! | nil | `false` | `nil` |
//! | map, set | an array | `{map = {name = value}}`, `{set = {member = true}}` |

use mlua::{Either, Result, Table, Value};
use model::limits::MAX_REPLY_DEPTH;
use model::transaction::{Reply, ReplyPart, ReplyParts};

use crate::limits::Limit;
use crate::native::{Element, Native, as_number};
use crate::numbers;

/// The maximum number of elements for which an array reply is allocated in advance.
const MAX_RESERVED_PARTS: usize = 32;

pub(crate) fn to_lua(native: &Native<'_>, reply: &Reply, is_resp3: bool) -> Result<Value> {
    let convert = |part: &Reply| to_lua(native, part, is_resp3);
    let element = |part| element_of(native, part, is_resp3);
    native.spend(1)?;
    match reply {
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Status(text) => native.new_record("ok", native.new_element(text)?),
        Reply::Error(text) => native.new_record("err", native.new_element(text)?),
        Reply::Nil | Reply::NilArray if is_resp3 => Ok(Value::Nil),
        Reply::Nil | Reply::NilArray => Ok(Value::Boolean(false)),
        Reply::Boolean(is_true) if is_resp3 => Ok(Value::Boolean(*is_true)),
        Reply::Boolean(is_true) => Ok(Value::Integer((*is_true).into())),
        Reply::Double(text) if is_resp3 => {
            let number = String::from_utf8_lossy(text).parse().unwrap_or(f64::NAN);
            native.new_record("double", Value::Number(number))
        }
        Reply::Text(text) if is_resp3 => {
            let fields =
                [("format", native.new_string("txt")?), ("string", native.new_string(text)?)];
            let table = native.lua.create_table_from(fields)?;
            native.new_record("verbatim_string", Value::Table(table))
        }
        Reply::Bulk(bytes) | Reply::Double(bytes) | Reply::Text(bytes) => native.new_string(bytes),
        Reply::Set(members) if is_resp3 => {
            let table = native.lua.create_table()?;
            members.iter().try_for_each(|member| table.raw_set(convert(member)?, true))?;
            native.new_record("set", Value::Table(table))
        }
        Reply::Map(pairs) if is_resp3 => {
            let table = native.lua.create_table()?;
            pairs.iter().try_for_each(|(name, it)| table.raw_set(convert(name)?, convert(it)?))?;
            native.new_record("map", Value::Table(table))
        }
        Reply::Packed(packed) => part_to_lua(native, packed.head(), &mut packed.parts(), is_resp3),
        Reply::Array(parts) | Reply::Set(parts) => native.new_array(parts.iter().map(element)),
        Reply::Map(pairs) => {
            native.new_array(pairs.iter().flat_map(|(name, value)| [name, value]).map(element))
        }
    }
}

/// Like [`to_lua`], but for an element of an array.
#[inline]
fn element_of<'r>(native: &Native<'_>, reply: &'r Reply, is_resp3: bool) -> Result<Element<'r>> {
    match reply {
        Reply::Bulk(bytes) => native.new_element(bytes),
        other => to_lua(native, other, is_resp3).map(Either::Right),
    }
}

/// Like [`to_lua`], but for a packed reply, or an element of one, whose first part is `head`. If
/// that is an array, a set or a map, its elements are consumed from `rest`.
///
/// A *packed* reply is stored in encoded form, and is read as a flat sequence of parts. Strings and
/// anything that becomes a Lua array are converted directly. Other parts are first decoded to a
/// [`Reply`].
fn part_to_lua(
    native: &Native<'_>,
    head: ReplyPart<'_>,
    rest: &mut ReplyParts<'_>,
    is_resp3: bool,
) -> Result<Value> {
    match head {
        ReplyPart::Array(_) | ReplyPart::Set(_) | ReplyPart::Map(_)
            if !is_resp3 || matches!(head, ReplyPart::Array(_)) =>
        {
            native.spend(1)?;
            native.new_array((0..head.elements()).map(|_| {
                match rest.next().expect("a packed reply has all its elements") {
                    ReplyPart::Bulk(bytes) => native.new_element(bytes),
                    part => part_to_lua(native, part, rest, is_resp3).map(Either::Right),
                }
            }))
        }
        _ => to_lua(native, &Reply::from_parts(head, rest), is_resp3),
    }
}

/// Converts a script's result to a reply. No metamethods are called, so no more script code can
/// run.
pub(crate) fn from_lua(native: &Native<'_>, value: &Value, is_resp3: bool) -> Result<Reply> {
    Conversion { native, is_resp3, bytes: 0 }.value(value, 0)
}

struct Conversion<'a> {
    native: &'a Native<'a>,
    is_resp3: bool,
    /// The size of the reply so far. It must be tracked because a small table such as `t = {t, t}`
    /// can expand to a huge reply.
    bytes: usize,
}

impl Conversion<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        let reply = match value {
            Value::Boolean(is_true) if self.is_resp3 => Reply::Boolean(*is_true),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(numbers::truncated(*number)),
            Value::String(string) => Reply::bulk(string.as_bytes()),
            Value::Table(table) if self.is_short_array(table)? => {
                return self.collection(table, depth + 1, false);
            }
            Value::Table(table) => match scalar(table)? {
                Some(reply) => reply,
                None => return self.collection(table, depth + 1, true),
            },
            _ => Reply::Nil,
        };
        self.add_reply_bytes(reply.bytes())?;
        Ok(reply)
    }

    /// Returns whether `table` is short and has only positive integer keys. For a short table,
    /// checking that is faster than looking up each field with a special meaning, such as `ok`,
    /// `err` or `map`.
    fn is_short_array(&self, table: &Table) -> Result<bool> {
        const MAX_SHORT_LEN: usize = 12;
        let is_short = (1..=MAX_SHORT_LEN).contains(&table.raw_len());
        Ok(is_short && self.native.len_and_max_index(table)?.is_some())
    }

    fn add_reply_bytes(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes > self.native.meter.limits.reply_bytes {
            return Err(self.native.meter.abort(Limit::ReplySize));
        }
        self.native.spend_bytes(bytes)
    }

    /// Converts `{map = ...}` to a map and `{set = ...}` to a set. Any other table becomes an array
    /// of its elements up to the first nil. `has_names` is false if the table is known to have no
    /// named fields.
    fn collection(&mut self, table: &Table, depth: usize, has_names: bool) -> Result<Reply> {
        if depth > MAX_REPLY_DEPTH {
            return Err(self.native.meter.abort(Limit::ReplyDepth));
        }
        // Charge a fixed number of steps and bytes for the table itself, so that empty tables also
        // count toward the limits.
        self.native.spend(8)?;
        self.add_reply_bytes(Reply::Nil.bytes())?;
        if has_names && let Value::Table(map) = table.raw_get("map")? {
            let mut pairs = Vec::new();
            self.native.for_each(&map, |name, value| {
                pairs.push((self.value(&name, depth)?, self.value(&value, depth)?));
                Ok(())
            })?;
            return Ok(Reply::Map(pairs));
        }
        // The length of a table with holes can be far greater than its number of elements.
        let mut parts = Vec::with_capacity(table.raw_len().min(MAX_RESERVED_PARTS));
        if has_names && let Value::Table(set) = table.raw_get("set")? {
            self.native.for_each(&set, |member, _: bool| {
                parts.push(self.value(&member, depth)?);
                Ok(())
            })?;
            return Ok(Reply::Set(parts));
        }
        table.for_each_value(|part: Value| {
            parts.push(self.value(&part, depth)?);
            Ok(())
        })?;
        Ok(Reply::Array(parts))
    }
}

/// Returns the reply for a table that represents a single value, such as `{ok = text}`.
fn scalar(table: &Table) -> Result<Option<Reply>> {
    if let Value::String(text) = table.raw_get("err")? {
        return Ok(Some(Reply::error(&*text.as_bytes())));
    }
    if let Value::String(text) = table.raw_get("ok")? {
        let blank = |byte: &u8| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte };
        return Ok(Some(Reply::Status(text.as_bytes().iter().map(blank).collect())));
    }
    if let Some(number) = as_number(&table.raw_get("double")?) {
        return Ok(Some(Reply::Double(model::commands::double_text(number).into())));
    }
    if let Value::String(digits) = table.raw_get("big_number")? {
        return Ok(Some(Reply::bulk(digits.as_bytes())));
    }
    if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && let Value::String(text) = verbatim.raw_get("string")?
    {
        return Ok(Some(Reply::Text(text.as_bytes().to_vec().into())));
    }
    Ok(None)
}
