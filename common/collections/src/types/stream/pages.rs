//! Reads a stream page by page: its entries, its groups and its receipts.

use super::groups::{Group, Pending};
use super::id::StreamId;
use super::log::Stream;
use crate::types::element::Element;
use crate::types::pager::{PageCursor, PageResult, PageSink, read_ranked_page};

/// The cost of skipping a group or consumer, as the number of bytes that could be copied in the
/// same time.
const SKIP_BYTES: usize = 8;

/// Pages through a stream's sections in order: its entries, its groups, and its receipts.
pub(super) fn read_stream_page<S: PageSink>(
    sink: &mut S,
    stream: &Stream,
    from: PageCursor,
) -> PageResult<S> {
    for entry in stream.range(from.id..=StreamId::MAX).take_while(|_| from.section == 0) {
        if sink.is_full() {
            return Ok(Some(PageCursor { id: entry.id, ..from }));
        }
        sink.push(Element::Entry(entry.id, &Vec::from_iter(entry.fields().map(<[_; 2]>::from))))?;
    }

    // Resume in the cursor's own section, start later sections from their beginning, and skip
    // earlier ones.
    let cursor_for = |section| match section == from.section {
        true => from,
        false => PageCursor { section, ..PageCursor::default() },
    };
    for ((name, group), section) in stream.groups().zip((1..).step_by(2)) {
        sink.spend(SKIP_BYTES)?;
        let mut next = None;
        if section >= from.section {
            next = read_group_page(sink, stream, (name, &group), cursor_for(section))?;
        }
        if next.is_none() && section + 1 >= from.section {
            next = read_pending_page(sink, stream, (name, &group), cursor_for(section + 1))?;
        }
        if next.is_some() {
            return Ok(next);
        }
    }

    let from = cursor_for(1 + 2 * stream.groups().len() as u64);
    let receipts = stream.receipts(from.rank()).map(Element::Receipt);
    if let Some(next) = read_ranked_page(sink, receipts, from)? {
        return Ok(Some(next));
    }

    // The last page ends with the stream's counters.
    if let Some(state) = stream.idempotency() {
        sink.push(Element::Idempotency(state))?;
    }
    sink.push(stream.history())?;
    Ok(None)
}

/// Pages through a group and its consumers. Position 0 is the group itself.
fn read_group_page<S: PageSink>(
    sink: &mut S,
    stream: &Stream,
    (name, group): (&[u8], &Group),
    from: PageCursor,
) -> PageResult<S> {
    if sink.is_full() {
        return Ok(Some(from));
    }
    if from.position == 0 {
        sink.push(Element::Group {
            name,
            last_id: group.last_id,
            entries_read: group.entries_read,
        })?;
    }
    for ((consumer_name, consumer), position) in stream.consumers(group).zip(1..) {
        if position < from.position {
            sink.spend(SKIP_BYTES)?;
        } else if sink.is_full() {
            return Ok(Some(PageCursor { position, ..from }));
        } else {
            sink.push(Element::Consumer {
                group: name,
                name: consumer_name,
                seen_ms: consumer.seen_ms,
                active_ms: consumer.active_ms,
            })?;
        }
    }
    Ok(None)
}

/// Pages through a group's pending entries, which were delivered but not acknowledged.
fn read_pending_page<S: PageSink>(
    sink: &mut S,
    stream: &Stream,
    (name, group): (&[u8], &Group),
    from: PageCursor,
) -> PageResult<S> {
    for pending in stream.pending_range(group, None, from.id..=StreamId::MAX) {
        if sink.is_full() {
            return Ok(Some(PageCursor { id: pending.id, ..from }));
        }
        let Pending { id, delivered_ms, deliveries, .. } = pending;
        sink.push(match pending.release_order() {
            Some(order) => Element::Released { group: name, id, deliveries, order },
            None => {
                let consumer = stream.owner(group, &pending);
                Element::Pending { group: name, consumer, id, delivered_ms, deliveries }
            }
        })?;
    }
    Ok(None)
}
