//! Defines the kinds of writes. Each kind is an endless sequence whose keys stay small enough to be
//! read in full.
//!
//! No two states of a sequence are equal. When a write removes or replaces something, its reply
//! proves that the old value was present, so later writes cannot hide a lost write.

pub(super) mod collections;
pub(super) mod strings;
pub(super) mod transactions;

use std::fmt::Debug;
use std::ops::Range;

use super::client::Request;
use collections::Size::{Large, Small};
use collections::{Hash, List, Set, SortedSet, Stream};

/// A request with its right reply.
pub(super) type Write = (Request, String);

/// A Redis command with its right reply.
pub(super) type Read = (String, String);

/// A sequence of writes to keys that begin with `key`.
pub(super) trait Kind: Debug + Sync {
    /// The write that follows `done` earlier ones.
    fn write(&self, key: &str, done: usize) -> Write;

    /// Reads that show the whole content after `done` writes, which is at least one.
    fn reads(&self, key: &str, done: usize) -> Vec<Read>;

    /// Whether each write takes several log entries.
    fn is_series(&self) -> bool {
        false
    }
}

pub(super) const KINDS: [&dyn Kind; 18] = [
    &strings::MemcachedItems,
    &strings::MemcachedText,
    &strings::MemcachedCounter,
    &strings::RedisText,
    &strings::RedisCounter,
    &List(Small),
    &List(Large),
    &Set(Small),
    &Set(Large),
    &SortedSet(Small),
    &SortedSet(Large),
    &Hash(Small),
    &Hash(Large),
    &Stream(Small),
    &Stream(Large),
    &transactions::Multi,
    &transactions::Script,
    &transactions::Series,
];

/// Every sequence has used all its commands after so many writes.
pub(crate) const ROUNDS_FOR_ALL_COMMANDS: usize = 5;

/// The numbers of the elements after `done` writes, if the first write adds `size` of them, and the
/// others in turn add the next one and remove the oldest.
fn window(size: usize, done: usize) -> Range<usize> {
    if done == 0 { 0..0 } else { (done - 1) / 2..size + done / 2 }
}

/// What a write does to a [`window`].
enum Change {
    Add(Range<usize>),
    Remove(usize),
}

fn change(size: usize, done: usize) -> Change {
    let before = window(size, done);
    let added = before.end..window(size, done + 1).end;
    if added.is_empty() { Change::Remove(before.start) } else { Change::Add(added) }
}

fn words(words: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(words).join(" ")
}

pub(super) fn array(replies: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(replies).join(", "))
}

fn integer(number: usize) -> String {
    format!(":{number}")
}

fn multi(commands: impl IntoIterator<Item = (String, String)>) -> Write {
    let (commands, replies): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
    (Request::Multi(commands), array(replies))
}
