//! The commands for HyperLogLogs: strings that estimate how many distinct elements were added.
//!
//! In Redis, `PFCOUNT` writes its result into the string, as a cache. Here it only reads, so any
//! server answers it without the log. That shows in the eight bytes of the cache, and nowhere else.

mod cache;
mod estimate;
mod sketch;

use bytes::Bytes;
use collections::types::StringView;

use super::overlay::Overlay;
use super::strings::{changed, string, value_of};
use crate::commands::draft::{Answer, BYTES_PER_ITEM, Draft, Item, Reply};
use crate::commands::keys::{ALL_KEYS, ONE_KEY};
use crate::commands::spec::{DENY_OOM, FAST, Spec, WRITES_IN_REDIS};
use estimate::{REGISTERS, Registers};
use sketch::Sketch;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("pfadd", -2, ONE_KEY, pfadd).with(DENY_OOM | FAST),
    Spec::read("pfcount", -2, ALL_KEYS, pfcount).with(WRITES_IN_REDIS),
    Spec::write("pfmerge", -2, ALL_KEYS, pfmerge).with(DENY_OOM),
];

/// A pass over all registers takes about as long as copying so many bytes.
const PASS_BYTES: usize = 4 * REGISTERS;

/// For so many elements, a copy of a dense sketch costs less than finding each register in its chunks.
const MANY_ELEMENTS: usize = 256;

/// The sketch in an item, or an empty one.
fn sketch_of(draft: &mut Draft<'_>, item: &Option<Item>) -> Result<Sketch, Reply> {
    let Some(item) = item else { return Ok(Sketch::default()) };
    draft.spend(item.string().len())?;
    Sketch::of(item.string().whole().into_owned())
}

fn pfadd(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let old = string(draft.get(&words[1]))?;
    if sketch::is_dense(value_of(&old)) && words.len() < MANY_ELEMENTS {
        return add_to_dense(draft, words, Overlay::of(old));
    }
    let mut sketch = sketch_of(draft, &old)?;
    let mut has_changed = old.is_none();
    for element in &words[2..] {
        draft.spend(element.len() + sketch.raise_bytes())?;
        let (register, rank) = estimate::observe(element);
        has_changed |= sketch.raise(register, rank)?;
    }
    if has_changed {
        draft.put_as("pfadd", &words[1], changed(old, sketch.into_changed()))?;
    }
    Ok(Reply::count(has_changed))
}

fn add_to_dense(draft: &mut Draft<'_>, words: &[Bytes], mut dense: Overlay) -> Answer {
    let mut has_changed = false;
    for element in &words[2..] {
        draft.spend(element.len() + BYTES_PER_ITEM / 2)?;
        let (register, rank) = estimate::observe(element);
        has_changed |= sketch::raise_dense(&mut dense, register, rank);
    }
    dense.save_as(draft, "pfadd", &words[1]).map(|()| Reply::count(has_changed))
}

/// The number of distinct elements in the sketch that this string holds.
fn count(string: StringView<'_>) -> Result<i64, Reply> {
    let sketch = Sketch::of(string.whole().into_owned())?;
    if let Some(count) = sketch.cached_count() {
        return Ok(count);
    }
    let mut registers = [0; REGISTERS];
    sketch.merge_into(&mut registers)?;
    Ok(i64::try_from(estimate::count(&registers)).unwrap_or(i64::MAX))
}

fn pfcount(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    if let [_, key] = words {
        let item = string(draft.read(key))?;
        if item.is_none() {
            return Ok(Reply::Integer(0));
        }
        // The work is counted as without the cache, which differs from thread to thread.
        let string = value_of(&item);
        draft.spend(string.len() + PASS_BYTES)?;
        return cache::count_of(string, || count(string)).map(Reply::Integer);
    }
    let mut union = [0; REGISTERS];
    for key in &words[1..] {
        let item = string(draft.read(key))?;
        let sketch = sketch_of(draft, &item)?;
        draft.spend(PASS_BYTES)?;
        sketch.merge_into(&mut union)?;
    }
    Ok(Reply::count(estimate::count(&union)))
}

/// The target is one of the sources. It becomes dense if any of them is.
fn pfmerge(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let old = string(draft.get(&words[1]))?;
    let mut target = sketch_of(draft, &old)?;
    let mut own: Registers = [0; REGISTERS];
    draft.spend(2 * PASS_BYTES)?;
    target.merge_into(&mut own)?;
    let mut union = own;
    let mut is_dense = target.is_dense();
    for key in &words[2..] {
        let item = string(draft.read(key))?;
        let source = sketch_of(draft, &item)?;
        draft.spend(PASS_BYTES)?;
        source.merge_into(&mut union)?;
        is_dense |= source.is_dense();
    }
    if is_dense {
        target.set_dense(&union);
    } else {
        for register in (0..REGISTERS).filter(|register| union[*register] > own[*register]) {
            draft.spend(target.raise_bytes())?;
            target.raise(register, union[register])?;
        }
    }
    draft.put_as("pfadd", &words[1], changed(old, target.into_changed())).map(|()| Reply::OK)
}
