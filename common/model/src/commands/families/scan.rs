//! `SCAN` and `KEYS`, and the helpers that they share with `HSCAN` and similar commands.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::commands::arguments::{integer, is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{
    CURSOR_SLOT_SHIFT, CommandResult, Draft, POSITION_BITS, REPLY_TOO_LARGE, Reply, ReplyBuilder,
    ReplyPart, SPREAD_CURSOR, slot_of_cursor,
};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::glob;
use crate::commands::spec::{ANY_KEY, AT_LEADER, NO_KEY, READ_ONLY, Spec};
use crate::limits::{MAX_READ_REPLY_BYTES, REPLY_PART_BYTES};
use crate::shards::{Layout, SLOTS, SlotRange, slot_of};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read("scan", -2, NO_KEY, scan)
        .with(AT_LEADER | ANY_KEY | READ_ONLY)
        .acl(category::KEYSPACE),
    Spec::read("keys", 2, NO_KEY, keys)
        .with(ANY_KEY | READ_ONLY)
        .acl(category::KEYSPACE | category::DANGEROUS),
];

/// The lower bound on the number of items that one `SCAN` examines before it gives up on finding
/// enough matching keys. That number is ten items per requested key, clamped between this constant
/// and `MAX_EXAMINED`. With a lower number, a rare pattern would need many round trips. With a
/// higher one, other requests would have to wait.
const MIN_EXAMINED: usize = 1000;
const MAX_EXAMINED: usize = 20_000;

/// A `SCAN` also returns after this much work, so that an expensive pattern does not abort it.
const MAX_SCAN_WORK_BYTES: usize = 16 * 1024 * 1024;

const INVALID_SLOT: Reply = Reply::static_error("ERR Invalid or out of range slot");
const REPEATED_SLOT: Reply = Reply::static_error("ERR SLOT option can only be specified once");

/// What a command scans.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanTarget {
    Keys,
    /// The keys of all shards, for `CLUSTERSCAN`.
    Slots,
    Fields,
    Members,
    ScoredMembers,
}

/// The options of `SCAN`, `CLUSTERSCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.
pub(super) struct Options<'a> {
    pub(super) pattern: &'a [u8],
    pub(super) count: usize,
    type_name: Option<&'a [u8]>,
    /// The slots to which a scan of keys is limited.
    pub(super) slots: Option<SlotRange>,
    /// `false` after `NOVALUES` or `NOSCORES`.
    pub(super) has_values: bool,
}

impl<'a> Options<'a> {
    const DEFAULT: Self =
        Options { pattern: b"*", count: 10, type_name: None, slots: None, has_values: true };

    pub(super) fn parse(args: &'a [Bytes], target: ScanTarget) -> Result<Self, Reply> {
        let mut options = Options::DEFAULT;
        let mut args = args.iter();
        while let Some(name) = args.next() {
            if (target == ScanTarget::Fields && is_keyword(name, "novalues"))
                || (target == ScanTarget::ScoredMembers && is_keyword(name, "noscores"))
            {
                options.has_values = false;
                continue;
            }
            match args.next() {
                Some(pattern) if is_keyword(name, "match") => options.pattern = pattern,
                Some(count) if is_keyword(name, "count") => {
                    let count = Some(number(count)?).filter(|it| *it > 0).ok_or(SYNTAX_ERROR)?;
                    options.count = count.try_into().unwrap_or(usize::MAX);
                }
                Some(arg)
                    if is_keyword(name, "type")
                        && matches!(target, ScanTarget::Keys | ScanTarget::Slots) =>
                {
                    options.type_name = Some(arg);
                }
                Some(arg) if is_keyword(name, "slot") && target == ScanTarget::Slots => {
                    if options.slots.is_some() {
                        return Err(REPEATED_SLOT);
                    }
                    let slot = integer(arg).and_then(as_slot).ok_or(INVALID_SLOT)?;
                    options.slots = Some(SlotRange::single(slot));
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        glob::check(options.pattern).map(|()| options)
    }

    /// Returns whether the pattern matches an element of a collection.
    pub(super) fn matches(&self, draft: &mut Draft<'_>, element: &[u8]) -> Result<bool, Reply> {
        // Elements can be much longer than keys, so even a single match may exceed the budget.
        let max_work_bytes = draft.budget().work_bytes;
        let mut work_bytes = 16;
        let is_match = glob::matches_within(self.pattern, element, &mut work_bytes, max_work_bytes);
        draft.spend(work_bytes).map(|()| is_match)
    }
}

/// The keys found so far.
#[derive(Default)]
struct FoundKeys {
    keys: ReplyBuilder,
    examined: usize,
}

impl FoundKeys {
    /// Adds the matching keys from one part of the database, and returns the cursor of the next
    /// part.
    fn add_part(
        &mut self,
        draft: &mut Draft<'_>,
        cursor: u64,
        options: &Options<'_>,
    ) -> Result<u64, Reply> {
        let mut work_bytes = 0;
        let max_work_bytes = draft.budget().work_bytes;
        let (next, examined) = draft.scan(cursor, &mut |key, item_type| {
            // Skip matching once the budget is exceeded, because the transaction will be aborted
            // anyway.
            if work_bytes <= max_work_bytes
                && options.slots.is_none_or(|slots| slots.contains(slot_of(key)))
                && options.type_name.is_none_or(|name| is_keyword(name, item_type.name()))
                && (options.pattern == b"*"
                    || glob::matches_within(options.pattern, key, &mut work_bytes, max_work_bytes))
            {
                work_bytes += ReplyPart::Bulk(key).bytes();
                self.keys.push(ReplyPart::Bulk(key));
            }
        });
        self.examined += examined;
        draft.charge(work_bytes);
        draft.spend(0).map(|()| next)
    }
}

fn scan(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let cursor = parse_cursor(&args[1])?;
    let options = Options::parse(&args[2..], ScanTarget::Keys)?;
    let (next, keys) = match draft.is_spread() && draft.has_plain_client() {
        true => scan_spread(draft, cursor, options)?,
        false => scan_page(draft, cursor, &options)?,
    };
    Ok(page_reply(next, keys))
}

/// Scans one page of keys from `cursor`. Returns the next cursor and the matching keys.
pub(super) fn scan_page(
    draft: &mut Draft<'_>,
    mut cursor: u64,
    options: &Options<'_>,
) -> Result<(u64, ReplyBuilder), Reply> {
    let max_examined = options.count.saturating_mul(10).clamp(MIN_EXAMINED, MAX_EXAMINED);
    let max_work_bytes = draft.work_bytes() + MAX_SCAN_WORK_BYTES;
    let mut found = FoundKeys::default();
    loop {
        cursor = found.add_part(draft, cursor, options)?;
        let has_enough =
            found.keys.len() >= options.count || found.keys.bytes() >= REPLY_PART_BYTES;
        let is_at_work_limit =
            found.examined >= max_examined || draft.work_bytes() >= max_work_bytes;
        if cursor == 0 || has_enough || is_at_work_limit {
            return Ok((cursor, found.keys));
        }
    }
}

/// Scans one page of a spread database, in passes like those of `CLUSTERSCAN`. Returns the next
/// cursor and the keys.
///
/// The cursor must be a number that JavaScript can hold. It consists of the first slot of the pass,
/// a checksum, and the position. The checksum covers the server and the pass's
/// [fingerprint](fingerprint_of), and the pass starts again if either has changed.
fn scan_spread(
    draft: &mut Draft<'_>,
    cursor: u64,
    mut options: Options<'_>,
) -> Result<(u64, ReplyBuilder), Reply> {
    let (layout, first) = (draft.shard_layout(), slot_of_cursor(cursor));
    let range = SlotRange { first, last: last_held_slot(layout, first) };
    options.slots = Some(range);

    let origin = draft.first_cursor();
    let checksum = xxh3_64_with_seed(fingerprint_of(layout, range).as_bytes(), origin);
    let start_at = |slot: u16| (u64::from(slot) << CURSOR_SLOT_SHIFT) | SPREAD_CURSOR;
    let pass = start_at(first) | ((checksum << POSITION_BITS) % (1 << CURSOR_SLOT_SHIFT));
    let position = Some(cursor ^ pass).filter(|it| it >> POSITION_BITS == 0).unwrap_or(0);
    let (next, keys) = scan_page(draft, origin + position, &options)?;
    let next = match next {
        0 if range.last + 1 == SLOTS => 0,
        0 => start_at(range.last + 1),
        _ => pass | (next - origin),
    };
    Ok((next, keys))
}

/// Returns the last of the consecutive slots from `first` that the cluster holds.
pub(super) fn last_held_slot(layout: Option<&Layout>, first: u16) -> u16 {
    let Some(layout) = layout else { return SLOTS - 1 };
    let held = layout.held_slots();
    held.ranges().iter().find(|range| range.contains(first)).map_or(first, |range| range.last)
}

/// Returns a text that changes whenever a slot joins or leaves the range of a pass, even if the
/// slot has returned since. The pass must then start again, or it could miss that slot's keys.
pub(super) fn fingerprint_of(layout: Option<&Layout>, range: SlotRange) -> String {
    let grants = layout.iter().flat_map(|layout| layout.slots.grants());
    let in_range = grants.filter(|it| it.range.first <= range.last && range.first <= it.range.last);
    format!("{:x}.{:x}", range.last, in_range.map(|grant| grant.epoch).max().unwrap_or(0))
}

fn keys(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    glob::check(&args[1])?;
    let options = Options { pattern: &args[1], ..Options::DEFAULT };
    let mut cursor = 0;
    let mut found = FoundKeys::default();
    loop {
        cursor = found.add_part(draft, cursor, &options)?;
        if found.keys.bytes() > MAX_READ_REPLY_BYTES {
            return Err(REPLY_TOO_LARGE);
        } else if cursor == 0 {
            return Ok(found.keys.into_array());
        }
    }
}

/// Parses a cursor as Redis does with C's `strtoul`: it may be empty, and a negative value wraps
/// around.
pub(crate) fn parse_cursor(arg: &[u8]) -> Result<u64, Reply> {
    let parse = |digits| str::from_utf8(digits).ok()?.parse::<u64>().ok();
    let cursor = match arg {
        [] => Some(0),
        _ if arg.len() > 64 => None,
        [b'-', b'0'..=b'9', ..] => parse(&arg[1..]).map(u64::wrapping_neg),
        _ => parse(arg),
    };
    cursor.ok_or(Reply::static_error("ERR invalid cursor"))
}

pub(super) fn page_reply(cursor: u64, parts: ReplyBuilder) -> Reply {
    Reply::Array(vec![Reply::bulk(itoa::Buffer::new().format(cursor)), parts.into_array()])
}

/// Returns `number` if it is a slot.
pub(super) fn as_slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|slot| *slot < SLOTS)
}
