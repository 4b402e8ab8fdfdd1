//! Measures a queue, and tells from two measurements whether anybody has drained it in between. So
//! a pop costs nothing.
//!
//! | type | waits | was drained if |
//! | --- | --- | --- |
//! | list | every element | it is shorter, or both ends have changed: pushes change only one |
//! | sorted set | every member; if the scores are times, those that are due | it is smaller, or has another first member |
//! | group of a stream | its lag and its pending entries | it has fewer pending entries, or has read on |

use bytes::Bytes;
use collections::Collection;
use collections::types::{List, SortedSet, Stream, Type};
use model::operation::ItemType;
use model::transaction::{Backlog, Measured};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keystore::items::Item;

/// Only so many groups of a stream are measured.
const MAX_GROUPS: usize = 100;

/// Only so many bytes at each end of an element are compared. A group's name is cut there, too.
const COMPARED_BYTES: usize = 200;

/// A millisecond in the units of scores: seconds, milliseconds, microseconds, BullMQ's, nanoseconds.
const TIME_SCALES: [f64; 5] = [1e-3, 1.0, 1e3, 4096.0, 1e6];

/// Where the consumers of a list, a sorted set or a group stood while something waited for them.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    /// The fingerprint of the group's name.
    group: u64,
    /// A number that only consumers lower.
    count: usize,
    /// Fingerprints, of which only consumers change both.
    ends: [u64; 2],
    /// When the consumers were first seen to stand here, in Unix milliseconds.
    since_ms: u64,
}

/// Measures a queue. `marks` are those of its last measurement, and are replaced.
pub(super) fn measure(db: u8, item: &Item, marks: &mut Vec<Mark>, now_ms: u64) -> Measured {
    let old = std::mem::take(marks);
    let mut undrained_secs = |new: Mark| {
        let has_stood = |old: &&Mark| {
            let keeps_an_end = old.ends[0] == new.ends[0] || old.ends[1] == new.ends[1];
            old.group == new.group && old.count <= new.count && keeps_an_end
        };
        let since_ms = old.iter().find(has_stood).map_or(now_ms, |old| old.since_ms.min(now_ms));
        marks.push(Mark { since_ms, ..new });
        (now_ms - since_ms) / 1000
    };
    let entries = Collection::of_item(item.view().value, item.tree());
    let (length, backlog) = match item.item_type() {
        ItemType::Stream => of_stream(&Stream::of(entries), &mut undrained_secs),
        ItemType::SortedSet => of_sorted_set(&SortedSet::of(entries), now_ms, &mut undrained_secs),
        _ => of_list(&List::of(entries), &mut undrained_secs),
    };
    let key = Bytes::copy_from_slice(item.key());
    Measured { item_type: item.item_type(), db, key, length, backlog }
}

fn of_list(list: &List, undrained_secs: impl FnOnce(Mark) -> u64) -> (usize, Backlog) {
    let count = list.len();
    let end = |rank| fingerprint(list.at(rank).unwrap_or_default());
    let ends = [end(0), end(count.saturating_sub(1))];
    let undrained_secs = undrained_secs(Mark { count, ends, ..Mark::default() });
    (count, Backlog { waiting: count as u64, undrained_secs, ..Backlog::default() })
}

fn of_sorted_set(
    set: &SortedSet,
    now_ms: u64,
    undrained_secs: impl FnOnce(Mark) -> u64,
) -> (usize, Backlog) {
    let count = set.len();
    let (first, score) = set.at(0).unwrap_or_default();
    let mut times = TIME_SCALES.iter().map(|scale| now_ms as f64 * scale);
    let now = times.find(|now| (now / 2.0..now * 2.0).contains(&score));
    let waiting = now.map_or(count, |now| set.count_below_score(now, true)) as u64;
    let mark = Mark { count, ends: [fingerprint(first) ^ score.to_bits(); 2], ..Mark::default() };
    let undrained_secs = if waiting == 0 { 0 } else { undrained_secs(mark) };
    (count, Backlog { waiting, undrained_secs, ..Backlog::default() })
}

/// The figures are those of the slowest group: the one that has stood longest, or is furthest behind.
fn of_stream(stream: &Stream, mut undrained_secs: impl FnMut(Mark) -> u64) -> (usize, Backlog) {
    let groups = stream.groups().len() as u64;
    let each = stream.groups().take(MAX_GROUPS).map(|(name, group)| {
        let lag = group.last_id.next().map_or(0, |next| stream.len() - stream.count_below(next));
        let count = stream.pending_count(&group, None);
        let place = group.last_id.ms ^ group.last_id.sequence.reverse_bits();
        let mark = Mark { group: fingerprint(name), count, ends: [place; 2], since_ms: 0 };
        let waiting = (lag + count) as u64;
        (if waiting == 0 { 0 } else { undrained_secs(mark) }, waiting, count as u64, name)
    });
    let slowest = each.max().map(|(undrained_secs, waiting, pending, name)| {
        let group = Some(String::from_utf8_lossy(&name[..name.len().min(COMPARED_BYTES)]).into());
        Backlog { waiting, undrained_secs, groups, pending, group }
    });
    (stream.len(), slowest.unwrap_or_default())
}

fn fingerprint(bytes: &[u8]) -> u64 {
    let compared = bytes.len().min(COMPARED_BYTES);
    let start = xxh3_64_with_seed(&bytes[..compared], bytes.len() as u64);
    xxh3_64_with_seed(&bytes[bytes.len() - compared..], start)
}
