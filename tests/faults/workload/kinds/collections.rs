//! Workload writes for each collection type. Each collection holds a [`window`] of numbered
//! elements.

use std::ops::Range;

use super::Request::Command;
use super::{Change, Kind, Read, Write, array, change, integer, multi, window, words};

/// The number of elements.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Size {
    /// Packed into its item, and logged whole.
    Small = 3,
    /// A tree of several leaves, whose changes are logged as splices.
    Large = 80,
}

/// Elements sort like their numbers. They are long, so that few of them make a tree.
fn element(number: usize) -> String {
    format!("e{number:071}")
}

#[derive(Debug)]
pub(crate) struct List(pub(crate) Size);

impl Kind for List {
    fn write(&self, key: &str, done: usize) -> Write {
        match change(self.0 as usize, done) {
            Change::Add(new) => {
                let length = window(self.0 as usize, done + 1).len();
                (Command(format!("RPUSH {key} {}", words(new.map(element)))), integer(length))
            }
            Change::Remove(old) => (Command(format!("LPOP {key}")), element(old)),
        }
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        vec![(format!("LRANGE {key} 0 -1"), array(window(self.0 as usize, done).map(element)))]
    }
}

#[derive(Debug)]
pub(crate) struct Set(pub(crate) Size);

impl Kind for Set {
    fn write(&self, key: &str, done: usize) -> Write {
        match change(self.0 as usize, done) {
            Change::Add(new) => {
                let added = integer(new.len());
                (Command(format!("SADD {key} {}", words(new.map(element)))), added)
            }
            Change::Remove(old) => (Command(format!("SREM {key} {}", element(old))), integer(1)),
        }
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        vec![(format!("SORT_RO {key} ALPHA"), array(window(self.0 as usize, done).map(element)))]
    }
}

#[derive(Debug)]
pub(crate) struct SortedSet(pub(crate) Size);

fn with_number(number: usize) -> [String; 2] {
    [element(number), number.to_string()]
}

impl Kind for SortedSet {
    fn write(&self, key: &str, done: usize) -> Write {
        match change(self.0 as usize, done) {
            Change::Add(new) => {
                let added = integer(new.len());
                let members = words(new.map(|n| format!("{n} {}", element(n))));
                (Command(format!("ZADD {key} {members}")), added)
            }
            Change::Remove(old) => (Command(format!("ZPOPMIN {key}")), array(with_number(old))),
        }
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        let members = || window(self.0 as usize, done);
        let scores = array(members().map(|n| n.to_string()));
        vec![
            (format!("ZRANGE {key} 0 -1 WITHSCORES"), array(members().flat_map(with_number))),
            (format!("ZMSCORE {key} {}", words(members().map(element))), scores),
        ]
    }
}

#[derive(Debug)]
pub(crate) struct Hash(pub(crate) Size);

impl Kind for Hash {
    fn write(&self, key: &str, done: usize) -> Write {
        match change(self.0 as usize, done) {
            Change::Add(new) => {
                let added = integer(new.len());
                (Command(format!("HSET {key} {}", words(new.flat_map(with_number)))), added)
            }
            Change::Remove(old) => (Command(format!("HDEL {key} {}", element(old))), integer(1)),
        }
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        let fields = || window(self.0 as usize, done);
        let values = array(fields().map(|n| n.to_string()));
        vec![
            (format!("HLEN {key}"), integer(fields().len())),
            (format!("HMGET {key} {}", words(fields().map(element))), values),
        ]
    }
}

/// A stream with a consumer group. The first write fills it and delivers all entries. The others in
/// turn add an entry, deliver it, acknowledge the oldest one, and trim that.
#[derive(Debug)]
pub(crate) struct Stream(pub(crate) Size);

impl Stream {
    fn entries(numbers: Range<usize>) -> String {
        array(numbers.map(|n| format!("[1-{n}, [job, {}]]", element(n))))
    }
}

impl Kind for Stream {
    fn write(&self, key: &str, done: usize) -> Write {
        let size = self.0 as usize;
        let add = |n| (format!("XADD {key} 1-* job {}", element(n)), format!("1-{n}"));
        let deliver = |numbers| {
            let reply = format!("[[{key}, {}]]", Self::entries(numbers));
            (format!("XREADGROUP GROUP workers ada STREAMS {key} >"), reply)
        };
        let Some(step) = done.checked_sub(1) else {
            let create = (format!("XGROUP CREATE {key} workers 0"), "+OK".to_owned());
            return multi((0..size).map(add).chain([create, deliver(0..size)]));
        };
        let oldest = step / 4;
        let newest = oldest + size;
        let (command, reply) = match step % 4 {
            0 => add(newest),
            1 => deliver(newest..newest + 1),
            2 => (format!("XACK {key} workers 1-{oldest}"), integer(1)),
            _ => (format!("XTRIM {key} MAXLEN {size}"), integer(1)),
        };
        (Command(command), reply)
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        let size = self.0 as usize;
        let [added, delivered, acknowledged, trimmed] =
            [0, 1, 2, 3].map(|step| (step..done - 1).step_by(4).len());
        let last = size + delivered - 1;
        let count = size + delivered - acknowledged;
        let pending = format!("[:{count}, 1-{acknowledged}, 1-{last}, [[ada, {count}]]]");
        vec![
            (format!("XRANGE {key} - +"), Self::entries(trimmed..size + added)),
            (format!("XPENDING {key} workers"), pending),
        ]
    }
}
