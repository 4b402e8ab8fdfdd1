//! Internal commands for copying the parts of a stream that no Redis command can set: a consumer's
//! timestamps, and pending entries that were deleted from the stream.

use bytes::Bytes;

use super::helpers::{LOOKUP_BYTES, group_of, now_ms, open, parse_id};
use crate::commands::arguments::number;
use crate::commands::draft::{CommandResult, Draft, Reply};

/// Parses a Unix time in milliseconds, clamped to the present. Returns `None` if it is negative.
fn past_ms(draft: &Draft<'_>, arg: &[u8]) -> Result<Option<u64>, Reply> {
    Ok(u64::try_from(number(arg)?).ok().map(|ms| ms.min(now_ms(draft))))
}

/// `stream.consumer key group name seen active`. A negative `seen` means now, and a negative
/// `active` means never.
pub(super) fn consumer(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let seen_ms = past_ms(draft, &args[4])?.unwrap_or(now_ms(draft));
    let mut stream = open(draft, &args[1])?;
    let group = group_of(&stream, args)?;
    draft.check_elements(&args[3..4])?;
    let mut consumer = stream.touch_consumer(&group, &args[3], seen_ms);
    consumer.active_ms = past_ms(draft, &args[5])?;
    stream.store_consumer(&group, &args[3], &consumer);
    draft.save(stream).map(|()| Reply::OK)
}

/// `stream.pending key group consumer id delivered deliveries`. A negative `delivered` means now.
/// The consumer is created if it does not exist.
pub(super) fn pending(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let id = parse_id(&args[4])?;
    let delivered_ms = past_ms(draft, &args[5])?.unwrap_or(now_ms(draft));
    let deliveries = number(&args[6])?.cast_unsigned();
    let mut stream = open(draft, &args[1])?;
    let group = group_of(&stream, args)?;
    draft.check_elements(&args[3..4])?;
    draft.spend(3 * LOOKUP_BYTES)?;
    let consumer = stream.consumer(&group, &args[3]).unwrap_or_else(|| {
        let consumer = stream.touch_consumer(&group, &args[3], delivered_ms);
        stream.store_consumer(&group, &args[3], &consumer);
        consumer
    });
    stream.store_pending(&group, &consumer.pending(id, delivered_ms, deliveries));
    draft.save(stream).map(|()| Reply::OK)
}
