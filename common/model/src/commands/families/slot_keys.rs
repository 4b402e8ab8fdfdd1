//! The commands that find keys by their hash slots: `CLUSTER COUNTKEYSINSLOT`,
//! `CLUSTER GETKEYSINSLOT` and `CLUSTERSCAN`. Keys are not indexed by slot, so each of them scans the
//! database.

use std::sync::LazyLock;

use bytes::Bytes;

use super::scan::{Options, ScanTarget, as_slot, fingerprint_of, last_held_slot, scan_page};
use crate::commands::arguments::number;
use crate::commands::category;
use crate::commands::draft::{
    CommandResult, Draft, REPLY_TOO_LARGE, Reply, ReplyBuilder, ReplyPart,
};
use crate::commands::errors::CLUSTER_DISABLED;
use crate::commands::spec::{ANY_KEY, AT_LEADER, ONE_KEY, ROUTED_BY_CURSOR, Spec, since};
use crate::limits::MAX_READ_REPLY_BYTES;
use crate::shards::{SLOTS, SlotRange, slot_of, slot_of_prefix};

pub(crate) const COMMANDS: &[Spec] = &[Spec::read("clusterscan", -2, ONE_KEY, clusterscan)
    .with(AT_LEADER | ANY_KEY | ROUTED_BY_CURSOR | since(9))
    .acl(category::KEYSPACE)];

/// For each slot, the lowest number whose decimal digits hash to that slot.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![0; SLOTS.into()];
    let mut missing = tags.len();
    let mut number = 0;
    while missing > 0 {
        number += 1;
        let tag = &mut tags[usize::from(slot_of(itoa::Buffer::new().format(number).as_bytes()))];
        if *tag == 0 {
            *tag = number;
            missing -= 1;
        }
    }
    tags
});

fn require_cluster(draft: &Draft<'_>) -> Result<(), Reply> {
    if draft.is_cluster_enabled() { Ok(()) } else { Err(CLUSTER_DISABLED) }
}

pub(super) fn count_keys_in_slot(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    require_cluster(draft)?;
    let slot = as_slot(number(&args[2])?).ok_or(Reply::static_error("ERR Invalid slot"))?;
    let mut count = 0_u64;
    visit_slot(draft, slot, |_| {
        count += 1;
        true
    })?;
    Ok(Reply::count(count))
}

pub(super) fn get_keys_in_slot(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    require_cluster(draft)?;
    let (slot, max_keys) = as_slot(number(&args[2])?)
        .zip(usize::try_from(number(&args[3])?).ok())
        .ok_or(Reply::static_error("ERR Invalid slot or number of keys"))?;
    let mut keys = ReplyBuilder::default();
    if max_keys > 0 {
        visit_slot(draft, slot, |key| {
            keys.push(ReplyPart::Bulk(key));
            keys.len() < max_keys && keys.bytes() <= MAX_READ_REPLY_BYTES
        })?;
    }
    draft.spend(keys.bytes())?;
    if keys.bytes() > MAX_READ_REPLY_BYTES { Err(REPLY_TOO_LARGE) } else { Ok(keys.into_array()) }
}

/// Calls `visit` with each key of `slot` until it returns false.
fn visit_slot(
    draft: &mut Draft<'_>,
    slot: u16,
    mut visit: impl FnMut(&[u8]) -> bool,
) -> Result<(), Reply> {
    let mut continues = draft.shard_layout().is_none_or(|layout| layout.holds(slot));
    let mut cursor = 0;
    while continues {
        (cursor, _) = draft.scan(cursor, &mut |key, _| {
            continues = continues && (slot_of(key) != slot || visit(key));
        });
        draft.spend(0)?;
        continues &= cursor != 0;
    }
    Ok(())
}

/// Scans all shards with one cursor, which has the form `FINGERPRINT-{TAG}-POSITION` as in Valkey.
///
/// The scan proceeds in *passes*. Each pass scans one shard for the keys in a range of consecutive
/// slots. The hash tag belongs to the first slot of the range, so the cursor is routed to that
/// slot's shard like a key. The position is a cursor of `SCAN`, and is valid only while the
/// [fingerprint](fingerprint_of) matches.
fn clusterscan(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    require_cluster(draft)?;
    let mut options = Options::parse(&args[2..], ScanTarget::Slots)?;
    let chosen = options.slots.map(|range| range.first);
    let matched = slot_of_pattern(options.pattern);
    let is_possible = chosen.zip(matched).is_none_or(|(chosen, matched)| chosen == matched);
    let reply = |cursor: String, keys: ReplyBuilder| {
        Ok(Reply::Array(vec![Reply::bulk(cursor), keys.into_array()]))
    };
    if args[1] == "0" {
        let first = chosen.or(matched).unwrap_or(0);
        return reply(start_of_pass(is_possible.then_some(first)), ReplyBuilder::default());
    }

    let (fingerprint, position) =
        parse_cursor(&args[1]).ok_or(Reply::static_error("ERR Invalid cursor"))?;
    let first = slot_of(&args[1]);
    if chosen.is_some_and(|slot| slot != first) {
        return Err(Reply::static_error("ERR Cursor slot mismatch with SLOT argument"));
    }
    if let Some(slot) = matched.filter(|slot| *slot != first) {
        let next = (is_possible && slot > first).then_some(slot);
        return reply(start_of_pass(next), ReplyBuilder::default());
    }

    let layout = draft.shard_layout();
    let is_single = chosen.or(matched).is_some();
    let last = if is_single { first } else { last_held_slot(layout, first) };
    let range = SlotRange { first, last };
    let current = fingerprint_of(layout, range);
    options.slots = Some(range);
    let start = if fingerprint == current { position } else { 0 };
    let (position, keys) = scan_page(draft, start, &options)?;
    let next = match position {
        0 => start_of_pass(Some(last + 1).filter(|next| !is_single && *next < SLOTS)),
        _ => format_cursor(&current, first, position),
    };
    reply(next, keys)
}

/// Returns the cursor that begins a pass at `slot`, or the one that ends the scan for `None`.
fn start_of_pass(slot: Option<u16>) -> String {
    slot.map_or_else(|| "0".to_owned(), |slot| format_cursor("0", slot, 0))
}

fn format_cursor(fingerprint: &str, slot: u16, position: u64) -> String {
    format!("{fingerprint}-{{{}}}-{position}", TAGS[usize::from(slot)])
}

/// Returns a cursor's fingerprint and position.
fn parse_cursor(cursor: &[u8]) -> Option<(&str, u64)> {
    let (fingerprint, rest) = str::from_utf8(cursor).ok()?.split_once('-')?;
    Some((fingerprint, rest.split_once('-')?.1.parse().ok()?))
}

/// Returns the slot of all keys that match `pattern`, or `None` if their slots can differ.
fn slot_of_pattern(pattern: &[u8]) -> Option<u16> {
    match pattern.iter().position(|byte| b"*?[\\".contains(byte)) {
        Some(end) => slot_of_prefix(&pattern[..end]),
        None => Some(slot_of(pattern)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_hashes_to_its_slot() {
        for slot in 0..SLOTS {
            let cursor = format_cursor("3fff.7", slot, 9);
            assert_eq!(slot_of(cursor.as_bytes()), slot);
            assert_eq!(parse_cursor(cursor.as_bytes()), Some(("3fff.7", 9)));
        }
    }

    #[test]
    fn a_pattern_has_a_slot_if_no_wildcard_precedes_the_end_of_its_tag() {
        for pattern in ["foo", "{foo}*", "a{foo}?"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), Some(12182), "{pattern}");
        }
        for pattern in ["*", "*{foo}", "{fo?}", "{}*", "\\{foo}"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), None, "{pattern}");
        }
    }
}
