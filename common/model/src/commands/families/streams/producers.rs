//! Idempotent producers: `XADD` with `IDMP` or `IDMPAUTO`, `XCFGSET` and `XIDMPRECORD`.
//!
//! A producer that gets no reply cannot know whether its entry was added. If it names each message,
//! it can send the message again: the stream keeps a [`Receipt`] for it, and answers the duplicate
//! with the original entry's ID. A receipt is part of the stream's value and is written in the same
//! log entry as the stream entry, so no failure can separate the two.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use bytes::Bytes;
use collections::types::{Idempotency, Receipt, Stream, StreamId};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::helpers::{LOOKUP_BYTES, now_ms, open_existing, parse_id};
use crate::commands::arguments::{is_keyword, number};
use crate::commands::draft::{CommandResult, Draft, Reply, too_long_error};
use crate::commands::errors::SYNTAX_ERROR;
use crate::version::CHOSEN_RECEIPT_LIMITS;

/// The maximum number of expired receipts that one `XADD` removes. It adds at most one, so a
/// backlog shrinks quickly without delaying any single command.
pub(super) const RECEIPTS_REMOVED_PER_COMMAND: usize = 16;

/// The arguments of `IDMP` or `IDMPAUTO`.
#[derive(Clone, Copy)]
pub(super) struct Message<'a> {
    pub(super) producer: &'a [u8],
    /// The message's name, or `None` if it is derived from the fields.
    pub(super) name: Option<&'a [u8]>,
}

/// A message whose name is known.
pub(super) struct NamedMessage<'a> {
    producer: &'a [u8],
    name: Cow<'a, [u8]>,
}

impl<'a> Message<'a> {
    /// Determines the name of a message with these fields.
    pub(super) fn identify(
        self,
        draft: &mut Draft<'_>,
        fields: &[[Bytes; 2]],
    ) -> Result<NamedMessage<'a>, Reply> {
        draft.spend(2 * LOOKUP_BYTES)?;
        let name = self.name.map_or_else(|| content_digest(fields).to_vec().into(), Cow::from);
        check_names(draft, self.producer, &name)?;
        Ok(NamedMessage { producer: self.producer, name })
    }
}

impl NamedMessage<'_> {
    /// If the message has been added before, counts the duplicate and returns the entry's ID.
    pub(super) fn find_duplicate(
        &self,
        draft: &Draft<'_>,
        stream: &mut Stream,
    ) -> Option<StreamId> {
        let state = stream.idempotency()?;
        let id = stream.receipt(self.producer, &self.name, now_ms(draft))?;
        stream.set_idempotency(Idempotency {
            duplicates: state.duplicates.saturating_add(1),
            ..state
        });
        Some(id)
    }

    /// Records that the entry `id` was added for the message.
    pub(super) fn record(&self, draft: &Draft<'_>, stream: &mut Stream, id: StreamId) {
        let receipt = Receipt { producer: self.producer, message: &self.name, id };
        add_receipt(draft, stream, receipt);
    }
}

/// Returns the name that `IDMPAUTO` gives a message. As in Redis, it does not depend on the order
/// of the fields. The names are stored, so this function must never change.
pub(crate) fn content_digest(fields: &[[impl AsRef<[u8]>; 2]]) -> [u8; 16] {
    let sum = fields.iter().fold(0, |sum: u128, [name, value]| {
        let mut hasher = Xxh3Default::new();
        hasher.update(&(name.as_ref().len() as u64).to_le_bytes());
        hasher.update(name.as_ref());
        hasher.update(value.as_ref());
        sum.wrapping_add(hasher.digest128())
    });
    xxh3_128(&sum.to_le_bytes()).to_le_bytes()
}

/// Checks that the two names of a receipt, which are stored together, fit into one element.
pub(super) fn check_names(draft: &Draft<'_>, producer: &[u8], message: &[u8]) -> Result<(), Reply> {
    let limit = draft.max_element_bytes();
    if producer.len() + message.len() > limit { Err(too_long_error(limit)) } else { Ok(()) }
}

/// Returns the stream's limits and counters. A stream that has none gets the cluster's defaults.
pub(super) fn limits_of(draft: &Draft<'_>, stream: &Stream) -> Idempotency {
    stream.idempotency().unwrap_or_else(|| default_limits(draft))
}

/// By default, the number of receipts is at its maximum, so that only the duration limits them.
fn default_limits(draft: &Draft<'_>) -> Idempotency {
    let setting = |name, valid: RangeInclusive<u64>| {
        draft.settings().directive(name)?.parse().ok().filter(|value| valid.contains(value))
    };
    let unused = Idempotency::UNUSED;
    Idempotency {
        duration_s: setting("stream-idmp-duration", Idempotency::DURATIONS_S)
            .unwrap_or(unused.duration_s),
        max_receipts: setting("stream-idmp-maxsize", Idempotency::MAX_RECEIPTS)
            .unwrap_or(*Idempotency::MAX_RECEIPTS.end()),
        ..unused
    }
}

/// Adds a receipt within the stream's limits.
///
/// A stream that comes from Redis or from format 8 has Redis's default number of receipts without
/// anybody having chosen it. That number gives way to the cluster's default before it would cost a
/// receipt that has not expired.
pub(super) fn add_receipt(draft: &Draft<'_>, stream: &mut Stream, receipt: Receipt<'_>) {
    let mut limits = limits_of(draft, stream);
    if limits.max_receipts == Idempotency::UNUSED.max_receipts
        && !stream.has_chosen_max_receipts()
        && stream.receipt_count(receipt.producer, now_ms(draft)) as u64 >= limits.max_receipts
    {
        limits.max_receipts = limits.max_receipts.max(default_limits(draft).max_receipts);
    }
    stream.add_receipt(receipt, limits);
}

/// Returns the fields of `XINFO STREAM` for idempotent producers. A stream that has never had any
/// reports none, because clients written for Redis 7 may reject fields that they do not know.
pub(super) fn info_fields(
    draft: &mut Draft<'_>,
    stream: &Stream,
) -> Result<Vec<(&'static str, Reply)>, Reply> {
    let Some(state) = stream.idempotency() else { return Ok(Vec::new()) };
    let mut producers = 0;
    let mut receipts = 0;
    for (_, count) in stream.receipt_counts(now_ms(draft)) {
        draft.spend(3 * LOOKUP_BYTES)?;
        producers += u64::from(count > 0);
        receipts += count as u64;
    }
    let fields = [
        ("idmp-duration", state.duration_s),
        ("idmp-maxsize", state.max_receipts),
        ("pids-tracked", producers),
        ("iids-tracked", receipts),
        ("iids-added", state.added),
        ("iids-duplicates", state.duplicates),
    ];
    Ok(fields.map(|(name, value)| (name, Reply::Integer(value.cast_signed()))).into())
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`. As in Redis, changing a limit
/// discards all receipts.
pub(super) fn xcfgset(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut stream = open_existing(draft, &args[1])?;
    let mut duration_s = None;
    let mut max_receipts = None;
    for option in args[2..].chunks(2) {
        let (limit, name, valid, unit) = match option {
            [name, _] if is_keyword(name, "idmp-duration") => {
                (&mut duration_s, "IDMP-DURATION", Idempotency::DURATIONS_S, "seconds")
            }
            [name, _] if is_keyword(name, "idmp-maxsize") => {
                (&mut max_receipts, "IDMP-MAXSIZE", Idempotency::MAX_RECEIPTS, "entries")
            }
            _ => return Err(SYNTAX_ERROR),
        };
        if limit.is_some() {
            return Err(Reply::error(format!("ERR {name} specified multiple times")));
        }
        let value = number(&option[1])?.cast_unsigned();
        if !valid.contains(&value) {
            let (min, max) = valid.into_inner();
            return Err(Reply::error(format!("ERR {name} must be between {min} and {max} {unit}")));
        }
        *limit = Some(value);
    }
    if args.len() == 2 {
        return Err(Reply::static_error("ERR At least one parameter must be specified"));
    }
    let old = limits_of(draft, &stream);
    let new = Idempotency {
        duration_s: duration_s.unwrap_or(old.duration_s),
        max_receipts: max_receipts.unwrap_or(old.max_receipts),
        ..old
    };
    // The stream may have had this limit until `add_receipt` raised it. A program that sets its
    // limits at each start must not lose its receipts because of that.
    let undoes_raise = new.duration_s == old.duration_s
        && new.max_receipts == Idempotency::UNUSED.max_receipts
        && old.max_receipts == default_limits(draft).max_receipts.max(new.max_receipts);
    if stream.idempotency() != Some(new) {
        keep_newest_receipts(draft, &mut stream, if undoes_raise { new.max_receipts } else { 0 })?;
        stream.set_idempotency(new);
    }
    if max_receipts.is_some() && draft.version() >= CHOSEN_RECEIPT_LIMITS {
        stream.set_chosen_max_receipts(new.max_receipts == Idempotency::UNUSED.max_receipts);
    }
    draft.save(stream).map(|()| Reply::OK)
}

/// Discards all but the newest `count` receipts of each producer.
fn keep_newest_receipts(
    draft: &mut Draft<'_>,
    stream: &mut Stream,
    count: u64,
) -> Result<(), Reply> {
    let mut all = Vec::new();
    for receipt in stream.receipts(0).take_while(|_| count > 0) {
        draft.spend(LOOKUP_BYTES + receipt.producer.len() + receipt.message.len())?;
        all.push((receipt.producer.to_vec(), receipt.message.to_vec(), receipt.id));
    }
    stream.clear_receipts();
    for of_producer in all.chunk_by(|one, other| one.0 == other.0) {
        for (producer, message, id) in of_producer.iter().rev().take(count as usize) {
            stream.store_receipt(Receipt { producer, message, id: *id });
        }
    }
    Ok(())
}

/// `XIDMPRECORD key producer message id`, which adds the receipt for an existing entry. Redis
/// writes this command to its append-only file.
pub(super) fn xidmprecord(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let id = parse_id(&args[4])?;
    let message = NamedMessage { producer: &args[2], name: args[3][..].into() };
    if message.producer.is_empty() {
        return Err(Reply::static_error("ERR producer ID must be non-empty"));
    } else if message.name.is_empty() {
        return Err(Reply::static_error("ERR idempotent ID must be non-empty"));
    }
    check_names(draft, message.producer, &message.name)?;
    let mut stream = open_existing(draft, &args[1])?;
    if stream.get(id).is_none() {
        return Err(Reply::static_error("ERR No such message in stream"));
    }
    match stream.receipt(message.producer, &message.name, now_ms(draft)) {
        None => message.record(draft, &mut stream, id),
        Some(recorded) if recorded == id => {}
        Some(_) => {
            return Err(Reply::static_error(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
    }
    draft.save(stream).map(|()| Reply::OK)
}
