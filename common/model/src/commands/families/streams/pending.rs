//! Commands that list, acknowledge and claim the pending entries of a consumer group.
//!
//! An entry is *pending* from its delivery to a consumer until it is acknowledged. *Claiming*
//! transfers a pending entry to another consumer.

use std::ops::RangeInclusive;

use bytes::Bytes;
use collections::types::{Consumer, Group, Pending, Stream, StreamId};

use super::helpers::{
    ALL_IDS, LOOKUP_BYTES, elapsed_reply, entry_reply, group_of, id_reply, now_ms, one_more, open,
    open_to_read, parse_id, parse_ids, parse_interval, parse_start, touch_consumer,
};
use crate::commands::arguments::{integer, is_keyword, number};
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;

/// The maximum number of pending entries that `XAUTOCLAIM` examines per entry that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;

pub(super) fn xack(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut stream = open(draft, &args[1])?;
    let Some(group) = stream.group(&args[2]) else { return Ok(Reply::Integer(0)) };
    let mut acknowledged = 0;
    for id in parse_ids(&args[3..])? {
        draft.spend(LOOKUP_BYTES)?;
        acknowledged += usize::from(stream.acknowledge(&group, id));
    }
    draft.save(stream).map(|()| Reply::count(acknowledged))
}

fn is_idle(pending: &Pending, min_idle_ms: i64, now_ms: u64) -> bool {
    pending.is_released()
        || now_ms.saturating_sub(pending.delivered_ms) >= min_idle_ms.try_into().unwrap_or(0)
}

/// `XPENDING key group [[IDLE ms] start end count [consumer]]`
pub(super) fn xpending(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let (min_idle_ms, rest) = match &args[3..] {
        [] => return summary(draft, args),
        rest if !(3..=6).contains(&rest.len()) => return Err(SYNTAX_ERROR),
        [name, ms, rest @ ..] if is_keyword(name, "idle") => (number(ms)?, rest),
        rest => (0, rest),
    };
    let [first, last, count, rest @ ..] = rest else { return Err(SYNTAX_ERROR) };
    let count = usize::try_from(number(count)?).unwrap_or(0);
    let ids = parse_interval(first, last)?;
    let stream = open_to_read(draft, &args[1])?;
    let group = group_of(&stream, args)?;
    let consumer = rest.first().map(|name| stream.consumer(&group, name));
    let mut found = Vec::new();
    for pending in stream.pending_range(&group, consumer.flatten().as_ref(), ids) {
        if found.len() == count || consumer == Some(None) {
            break;
        }
        draft.step()?;
        if is_idle(&pending, min_idle_ms, now_ms(draft)) {
            found.push(Reply::Array(vec![
                id_reply(draft, pending.id)?,
                draft.bulk(stream.owner(&group, &pending))?,
                match pending.is_released() {
                    true => Reply::Integer(-1),
                    false => elapsed_reply(pending.delivered_ms, now_ms(draft)),
                },
                Reply::Integer(pending.deliveries.cast_signed()),
            ]));
        }
    }
    Ok(Reply::Array(found))
}

/// Returns the summary form of `XPENDING`: the number of pending entries, their first and last IDs,
/// and the count for each consumer.
fn summary(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let stream = open_to_read(draft, &args[1])?;
    let group = group_of(&stream, args)?;
    let mut pending = stream.pending_range(&group, None, ALL_IDS);
    let count = Reply::count(pending.len());
    let Some(first) = pending.next() else {
        return Ok(Reply::Array(vec![count, Reply::Nil, Reply::Nil, Reply::NilArray]));
    };
    let last = pending.next_back().unwrap_or(first);
    let mut owners = Vec::new();
    for (name, _, owned) in consumers_with_pending_counts(draft, &stream, &group)? {
        if owned > 0 {
            owners.push(Reply::Array(vec![
                draft.bulk(name)?,
                Reply::bulk(itoa::Buffer::new().format(owned)),
            ]));
        }
    }
    let [first, last] = [id_reply(draft, first.id)?, id_reply(draft, last.id)?];
    Ok(Reply::Array(vec![count, first, last, Reply::Array(owners)]))
}

/// Returns the consumers of a group, each with its number of pending entries.
pub(super) fn consumers_with_pending_counts<'s>(
    draft: &mut Draft<'_>,
    stream: &'s Stream,
    group: &'s Group,
) -> Result<impl ExactSizeIterator<Item = (&'s [u8], Consumer, usize)> + use<'s>, Reply> {
    const STEP_BYTES: usize = 64;
    let consumers = stream.consumers(group).len();
    let counting =
        (stream.pending_count(group, None) * STEP_BYTES).min(consumers * 2 * LOOKUP_BYTES);
    draft.spend(consumers * STEP_BYTES + counting).map(|()| stream.consumers_with_counts(group))
}

/// The parameters of a claim: which pending entries a consumer takes over, and how they are
/// updated.
#[derive(Default)]
struct Claim {
    min_idle_ms: i64,
    delivered_ms: u64,
    deliveries: Option<u64>,
    /// Whether entries that are not pending are also claimed (`FORCE`).
    is_forced: bool,
    is_just_id: bool,
    /// The group's last delivered ID is raised to at least this value (`LASTID`).
    last_id: StreamId,
}

enum ClaimOutcome {
    Claimed(Reply),
    /// The entry is not pending, or has not been idle for long enough.
    Skipped,
    /// The entry was deleted from the stream, so it has been removed from the pending entries.
    Deleted,
}

impl Claim {
    fn new(draft: &Draft<'_>, args: &[Bytes], command: &str) -> Result<Claim, Reply> {
        let invalid = || Reply::error(format!("ERR Invalid min-idle-time argument for {command}"));
        let min_idle_ms = integer(&args[4]).ok_or_else(invalid)?;
        Ok(Claim { min_idle_ms, delivered_ms: now_ms(draft), ..Claim::default() })
    }

    /// Parses the options of `XCLAIM`.
    fn set_options(&mut self, mut args: &[Bytes], now_ms: i64) -> Result<(), Reply> {
        let number = |arg: &[u8], name| {
            let invalid = || Reply::error(format!("ERR Invalid {name} option argument for XCLAIM"));
            integer(arg).ok_or_else(invalid)
        };
        let clamp_to_past =
            |ms| if (0..=now_ms).contains(&ms) { ms } else { now_ms }.cast_unsigned();
        while let Some(name) = args.split_off_first() {
            if is_keyword(name, "force") || is_keyword(name, "justid") {
                *if is_keyword(name, "force") {
                    &mut self.is_forced
                } else {
                    &mut self.is_just_id
                } = true;
                continue;
            }
            match args.split_off_first() {
                Some(ms) if is_keyword(name, "idle") => {
                    self.delivered_ms = clamp_to_past(now_ms.saturating_sub(number(ms, "IDLE")?));
                }
                Some(ms) if is_keyword(name, "time") => {
                    self.delivered_ms = clamp_to_past(number(ms, "TIME")?);
                }
                Some(count) if is_keyword(name, "retrycount") => {
                    self.deliveries = number(count, "RETRYCOUNT")?.try_into().ok();
                }
                Some(arg) if is_keyword(name, "lastid") => self.last_id = parse_id(arg)?,
                _ => {
                    let begin = &b"ERR Unrecognized XCLAIM option '"[..];
                    return Err(Reply::error([begin, name, b"'"].concat()));
                }
            }
        }
        Ok(())
    }

    /// Tries to transfer the entry `id` to `consumer`.
    fn claim_entry(
        &self,
        draft: &mut Draft<'_>,
        stream: &mut Stream,
        group: &Group,
        consumer: &mut Consumer,
        id: StreamId,
    ) -> Result<ClaimOutcome, Reply> {
        draft.spend(3 * LOOKUP_BYTES)?;
        let Some(entry) = stream.get(id) else {
            stream.acknowledge(group, id);
            return Ok(ClaimOutcome::Deleted);
        };
        let old_deliveries = match stream.pending(group, id) {
            Some(old) if is_idle(&old, self.min_idle_ms, now_ms(draft)) => old.deliveries,
            None if self.is_forced => 1,
            _ => return Ok(ClaimOutcome::Skipped),
        };
        let reply = if self.is_just_id { id_reply(draft, id) } else { entry_reply(draft, entry) }?;

        // `RETRYCOUNT` overrides the delivery count, and `JUSTID` does not count as a delivery.
        let counted = if self.is_just_id { old_deliveries } else { one_more(old_deliveries) };
        let deliveries = self.deliveries.unwrap_or(counted);
        stream.store_pending(group, &consumer.pending(id, self.delivered_ms, deliveries));
        consumer.active_ms = Some(consumer.seen_ms);
        Ok(ClaimOutcome::Claimed(reply))
    }
}

/// `XCLAIM key group consumer min-idle id... [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID]
/// [LASTID id]`
pub(super) fn xclaim(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut stream = open(draft, &args[1])?;
    let mut group = group_of(&stream, args)?;
    let mut claim = Claim::new(draft, args, "XCLAIM")?;
    let ids: Vec<_> = args[5..].iter().map_while(|arg| parse_id(arg).ok()).collect();
    claim.set_options(&args[5 + ids.len()..], draft.now_ms())?;
    draft.check_elements(&args[3..4])?;
    if claim.last_id > group.last_id {
        group.last_id = claim.last_id;
        stream.store_group(&args[2], &group);
    }
    let mut consumer = touch_consumer(draft, (&args[1], &mut stream), &group, &args[3]);
    let mut taken = Vec::new();
    for id in ids {
        if let ClaimOutcome::Claimed(reply) =
            claim.claim_entry(draft, &mut stream, &group, &mut consumer, id)?
        {
            taken.push(reply);
        }
    }
    draft.record_consumer_seen((&args[1], &mut stream), &group, &args[3], &consumer);
    draft.save(stream).map(|()| Reply::Array(taken))
}

/// Parses the options of `XAUTOCLAIM`, and returns the count.
fn parse_autoclaim_options(claim: &mut Claim, mut args: &[Bytes]) -> Result<usize, Reply> {
    /// The range of counts that Redis accepts.
    const COUNTS: RangeInclusive<i64> = 1..=i64::MAX / 16;
    let mut count = 100;
    loop {
        args = match args {
            [] => return Ok(usize::try_from(count).unwrap_or(usize::MAX)),
            [name, arg, rest @ ..] if is_keyword(name, "count") => {
                let valid = integer(arg).filter(|count| COUNTS.contains(count));
                count = valid.ok_or(Reply::static_error("ERR COUNT must be > 0"))?;
                rest
            }
            [name, rest @ ..] if is_keyword(name, "justid") => {
                claim.is_just_id = true;
                rest
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
}

/// `XAUTOCLAIM key group consumer min-idle start [COUNT n] [JUSTID]`
pub(super) fn xautoclaim(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut claim = Claim::new(draft, args, "XAUTOCLAIM")?;
    let first = parse_start(&args[5])?;
    let count = parse_autoclaim_options(&mut claim, &args[6..])?;
    let mut stream = open(draft, &args[1])?;
    let group = group_of(&stream, args)?;
    draft.check_elements(&args[3..4])?;
    let mut consumer = touch_consumer(draft, (&args[1], &mut stream), &group, &args[3]);

    // Iterate over a copy, because claiming modifies the stream.
    let snapshot = stream.clone();
    let mut ids = snapshot.pending_range(&group, None, first..=StreamId::MAX).map(|it| it.id);
    let [mut taken, mut deleted] = [Vec::new(), Vec::new()];
    for id in ids.by_ref().take(count.saturating_mul(ATTEMPTS_PER_CLAIM)) {
        match claim.claim_entry(draft, &mut stream, &group, &mut consumer, id)? {
            ClaimOutcome::Claimed(reply) => taken.push(reply),
            ClaimOutcome::Deleted => deleted.push(id_reply(draft, id)?),
            ClaimOutcome::Skipped => {}
        }
        if taken.len() + deleted.len() == count {
            break;
        }
    }

    // The cursor is the next pending ID, or `0-0` if the scan is complete.
    let next = id_reply(draft, ids.next().unwrap_or_default())?;
    draft.record_consumer_seen((&args[1], &mut stream), &group, &args[3], &consumer);
    draft
        .save(stream)
        .map(|()| Reply::Array(vec![next, Reply::Array(taken), Reply::Array(deleted)]))
}
