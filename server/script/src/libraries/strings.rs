//! Replacements for the Lua functions that search strings or build long ones. Lua's own versions
//! cannot be interrupted, whereas these check the script's time and memory limits as they work.

use std::ops::Range;

use mlua::{MultiValue, Result, Value};

use super::pattern::Matcher;
use crate::native::{Library, Native, type_name};

/// The characters that are special in patterns. A pattern without any of them is a plain string.
const SPECIALS: &[u8] = b"^$*+?.([%-";

pub(super) fn add(string: &Library<'_>, table: &Library<'_>, helpers: &Library<'_>) -> Result<()> {
    string.add("find", find)?;
    string.add("match", first_match)?;
    string.add("gsub", gsub)?;
    string.add("rep", rep)?;
    // Lua's own versions of these functions create garbage many times the size of a long string.
    string.add("lower", |native| transform_bytes(native, <[u8]>::make_ascii_lowercase))?;
    string.add("upper", |native| transform_bytes(native, <[u8]>::make_ascii_uppercase))?;
    string.add("reverse", |native| transform_bytes(native, <[u8]>::reverse))?;
    table.add("concat", concat)?;
    // These two helpers only validate and convert the arguments.
    helpers.add("gmatch", |native| Ok((native.string(1)?, native.string(2)?)))?;
    helpers.add("gsub", |native| {
        Ok((native.string(1)?, native.string(2)?, native.integer_or(4, i64::MAX)?))
    })?;
    helpers.add("next_match", next_match)
}

/// Returns the offset at which a search starts, from the third argument. A negative position counts
/// from the end.
fn start_offset(native: &Native<'_>, length: usize) -> Result<usize> {
    let position = native.integer_or(3, 1)?;
    let length = length as i64;
    Ok(if position < 0 { length + position } else { position - 1 }.clamp(0, length) as usize)
}

/// Returns the first and last positions of a match, counted from 1 as in Lua.
fn positions(found: &Range<usize>) -> MultiValue {
    [found.start + 1, found.end].into_iter().map(|at| Value::Number(at as f64)).collect()
}

fn no_match() -> MultiValue {
    vec![Value::Nil].into()
}

fn find(native: &Native<'_>) -> Result<MultiValue> {
    let text = native.string(1)?.as_bytes();
    let pattern = native.string(2)?.as_bytes();
    let from = start_offset(native, text.len())?;
    let is_plain = !matches!(native.value(4), Value::Nil | Value::Boolean(false));
    native.spend_bytes(pattern.len())?;
    if is_plain || !pattern.iter().take_while(|it| **it != 0).any(|it| SPECIALS.contains(it)) {
        let found = memchr::memmem::find(&text[from..], &pattern);
        native.spend_bytes(found.unwrap_or(text.len() - from))?;
        let found = found.map(|offset| from + offset..from + offset + pattern.len());
        return Ok(found.as_ref().map_or_else(no_match, positions));
    }
    let mut matcher = Matcher::new(native, &text, &pattern, true);
    let Some(found) = matcher.find(from)? else { return Ok(no_match()) };
    let mut results = positions(&found);
    matcher.add_captures(&found, 0, &mut results)?;
    Ok(results)
}

fn first_match(native: &Native<'_>) -> Result<MultiValue> {
    let text = native.string(1)?.as_bytes();
    let pattern = native.string(2)?.as_bytes();
    let mut matcher = Matcher::new(native, &text, &pattern, true);
    let Some(found) = matcher.find(start_offset(native, text.len())?)? else {
        return Ok(no_match());
    };
    let mut results = MultiValue::new();
    matcher.add_captures(&found, 1, &mut results)?;
    Ok(results)
}

/// Finds the next match for the loops in `sandbox.lua`. The fourth argument says whether `^` is an
/// anchor.
fn next_match(native: &Native<'_>) -> Result<MultiValue> {
    let text = native.string(1)?.as_bytes();
    let pattern = native.string(2)?.as_bytes();
    let may_anchor = matches!(native.value(4), Value::Boolean(true));
    let mut matcher = Matcher::new(native, &text, &pattern, may_anchor);
    let Some(found) = matcher.find(native.integer(3)? as usize - 1)? else { return Ok(no_match()) };
    let mut results = positions(&found);
    matcher.add_captures(&found, 1, &mut results)?;
    Ok(results)
}

/// Implements `string.gsub` with a string as the replacement. `sandbox.lua` handles tables and
/// functions.
fn gsub(native: &Native<'_>) -> Result<(Value, i64)> {
    let text = native.string(1)?.as_bytes();
    let pattern = native.string(2)?.as_bytes();
    let max_matches = native.integer_or(4, i64::MAX)?;
    let Some(replacement) = native.coerce_to_string(native.value(3))?.map(|it| it.as_bytes())
    else {
        return Err(native.bad_argument(3, "string/function/table expected"));
    };
    let mut matcher = Matcher::new(native, &text, &pattern, true);
    let mut out = Vec::new();
    let mut matches = 0;
    let mut copied = 0;
    let mut from = 0;
    while matches < max_matches
        && let Some(found) = matcher.find(from)?
    {
        native.append(&mut out, &text[copied..found.start])?;

        // Expand the replacement. `%0` is the entire match, `%1` to `%9` are captures, and `%`
        // before any other character stands for that character.
        let mut rest = &*replacement;
        while let Some(percent) = memchr::memchr(b'%', rest) {
            native.append(&mut out, &rest[..percent])?;
            match rest.get(percent + 1).copied().unwrap_or(0) {
                b'0' => native.append(&mut out, &text[found.clone()])?,
                digit @ b'1'..=b'9' => {
                    let capture = matcher.capture(usize::from(digit - b'1'), &found)?;
                    let capture = native.coerce_to_string(&capture)?.map(|it| it.as_bytes());
                    native.append(&mut out, capture.as_deref().unwrap_or_default())?;
                }
                other => native.append(&mut out, &[other])?,
            }
            rest = rest.get(percent + 2..).unwrap_or_default();
        }
        native.append(&mut out, rest)?;

        // Advance by at least one byte, so that an empty match is not found again.
        (matches, copied, from) = (matches + 1, found.end, found.end.max(found.start + 1));
        if matcher.is_anchored {
            break;
        }
        matcher.clear();
    }
    native.append(&mut out, &text[copied..])?;
    Ok((native.new_string(out)?, matches))
}

fn rep(native: &Native<'_>) -> Result<Value> {
    let text = native.string(1)?.as_bytes();
    let count = if text.is_empty() { native.integer(2).map(|_| 0) } else { native.integer(2) }?;
    let count = usize::try_from(count).unwrap_or(0);
    native.check_string_size(text.len().saturating_mul(count))?;
    native.new_string(text.repeat(count))
}

/// Returns a copy of the first argument, a string, with `change` applied to its bytes.
fn transform_bytes(native: &Native<'_>, change: fn(&mut [u8])) -> Result<Value> {
    let mut bytes = native.string(1)?.as_bytes().to_vec();
    change(&mut bytes);
    native.new_string(bytes)
}

fn concat(native: &Native<'_>) -> Result<Value> {
    let separator = (!native.value(2).is_nil()).then(|| native.string(2)).transpose()?;
    let table = native.table(1)?;
    let separator = separator.map(|it| it.as_bytes());
    let last = native.integer_or(4, table.raw_len() as i64)?;
    let mut out = Vec::new();
    for index in native.integer_or(3, 1)?..=last {
        let value = table.raw_get(index)?;
        let Some(text) = native.coerce_to_string(&value)? else {
            let found = type_name(&value);
            return Err(native.error(format_args!(
                "invalid value ({found}) at index {index} in table for 'concat'"
            )));
        };
        native.append(&mut out, &text.as_bytes())?;
        if let Some(separator) = separator.as_ref().filter(|_| index < last) {
            native.append(&mut out, separator)?;
        }
    }
    native.new_string(out)
}
