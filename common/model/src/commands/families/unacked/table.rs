//! Changes the hash of unacknowledged pops: notes one, forgets some, or puts their elements back.

use std::cmp::Reverse;
use std::ops::Range;

use bytes::Bytes;
use collections::packing::put_bytes;
use collections::types::{End, Hash, List, SortedSet};

use super::pop::{Origin, UNACKED, UnackedPop};
use crate::commands::double;
use crate::commands::draft::{Draft, Open, Reply, WRONG_TYPE};
use crate::operation::CHANNELS_DB;
use crate::version::DELIVERY_TAGS;

pub(super) fn open(draft: &mut Draft<'_>) -> Result<Open<Hash>, Reply> {
    draft.within(CHANNELS_DB, |draft| draft.open(&UNACKED))
}

fn save(draft: &mut Draft<'_>, unacked: Open<Hash>) -> Result<(), Reply> {
    draft.within(CHANNELS_DB, |draft| draft.save(unacked))
}

/// Keeps the elements in `reply`, which these words have just got.
pub(crate) fn keep(
    draft: &mut Draft<'_>,
    tag: u64,
    words: &[Bytes],
    reply: &Reply,
) -> Result<(), Reply> {
    let origin = Origin::of(words).filter(|_| draft.version() >= DELIVERY_TAGS);
    let (Some(origin), Reply::Array(parts)) = (origin, reply) else { return Ok(()) };
    let [Reply::Bulk(key), elements @ ..] = &parts[..] else { return Ok(()) };
    let mut packed = Vec::new();
    pack(elements, &mut packed);
    let pop = UnackedPop {
        tag,
        revision: draft.revision(),
        popped_ms: draft.now_ms().cast_unsigned(),
        expires_ms: draft.stored_expiry_ms(key).map_or(0, i64::cast_unsigned),
        db: draft.db(),
        origin,
        key,
        packed: &packed,
    };
    let mut unacked = open(draft)?;
    unacked.insert(&tag.to_be_bytes(), &pop.encode());
    save(draft, unacked)
}

fn pack(parts: &[Reply], out: &mut Vec<u8>) {
    for part in parts {
        match part {
            Reply::Bulk(bytes) | Reply::Double(bytes) => put_bytes(bytes, out),
            Reply::Array(inner) => pack(inner, out),
            _ => {}
        }
    }
}

/// Forgets the pops with the tags `acked`, and puts back the elements of those with the tags
/// `requeued`. Returns the number of those that were there, and are gone now.
///
/// A pop whose key has another type meanwhile stays.
pub(super) fn settle(
    draft: &mut Draft<'_>,
    acked: &[u64],
    requeued: &[u64],
) -> Result<usize, Reply> {
    let mut unacked = open(draft)?;
    let mut settled = Vec::from(acked);
    let find = |tag: &u64| UnackedPop::decode(*tag, unacked.get(&tag.to_be_bytes())?);
    let mut pops = Vec::from_iter(requeued.iter().filter_map(find));
    // The last one first, so that a list gets its order back.
    pops.sort_unstable_by_key(|pop| Reverse((pop.revision, pop.tag)));
    pops.dedup_by_key(|pop| pop.tag);
    for pop in pops {
        draft.spend(pop.bytes())?;
        match draft.within(pop.db, |draft| put_back(draft, &pop)) {
            Ok(()) => settled.push(pop.tag),
            Err(error) if error == WRONG_TYPE => {}
            Err(error) => return Err(error),
        }
    }
    let mut count = 0;
    for tag in settled {
        draft.step()?;
        count += usize::from(unacked.remove(&tag.to_be_bytes()));
    }
    save(draft, unacked).map(|()| count)
}

/// A member that was added again meanwhile keeps its new score. A key that the pop has emptied gets
/// its expiry back.
fn put_back(draft: &mut Draft<'_>, pop: &UnackedPop<'_>) -> Result<(), Reply> {
    let key = Bytes::copy_from_slice(pop.key);
    let mut parts = Vec::from_iter(pop.parts());
    let is_new = draft.peek(&key).is_none();
    if pop.origin == Origin::SortedSet {
        let mut set = draft.open::<SortedSet>(&key)?;
        for [member, score] in parts.as_chunks().0 {
            draft.spend(set.lookup_bytes(member))?;
            if let (None, Some(score)) = (set.score(member), double::parse(score)) {
                set.insert(member, score);
            }
        }
        draft.save_as("zadd", set)?;
    } else {
        let mut list = draft.open::<List>(&key)?;
        let is_left = pop.origin == Origin::Left;
        parts.reverse();
        list.push(if is_left { End::Left } else { End::Right }, &parts);
        draft.save_as(if is_left { "lpush" } else { "rpush" }, list)?;
    }
    if is_new && pop.expires_ms != 0 {
        draft.set_expiry(&key, Some(pop.expires_ms.cast_signed()));
    }
    Ok(())
}

/// The tags of the pops that `is_wanted` chooses.
pub(super) fn tags(
    draft: &mut Draft<'_>,
    is_wanted: impl Fn(&UnackedPop<'_>, &mut usize) -> bool,
) -> Result<Vec<u64>, Reply> {
    let unacked = open(draft)?;
    let mut tags = Vec::new();
    for pop in UnackedPop::all(&unacked) {
        let mut work_bytes = 64;
        tags.extend(is_wanted(&pop, &mut work_bytes).then_some(pop.tag));
        draft.spend(work_bytes)?;
    }
    Ok(tags)
}

/// Forgets the pops of databases that are flushed.
pub(crate) fn forget(draft: &mut Draft<'_>, databases: &Range<u8>) -> Result<(), Reply> {
    let tags = tags(draft, |pop, _| databases.contains(&pop.db))?;
    settle(draft, &tags, &[]).map(drop)
}

/// Lets the pops of two databases that are swapped follow their keys.
pub(crate) fn swap(draft: &mut Draft<'_>, [one, other]: [u8; 2]) -> Result<(), Reply> {
    let before = open(draft)?;
    let mut unacked = open(draft)?;
    for pop in UnackedPop::all(&before) {
        draft.spend(before.lookup_bytes() + pop.bytes())?;
        if [one, other].contains(&pop.db) {
            let db = if pop.db == one { other } else { one };
            unacked.insert(&pop.tag.to_be_bytes(), &UnackedPop { db, ..pop }.encode());
        }
    }
    save(draft, unacked)
}
