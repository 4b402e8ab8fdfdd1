//! Workload writes that span several keys, which a fault could leave partially applied.

use super::{Kind, Read, Request, Write, array, integer, multi};

/// The keys of [`Multi`] and [`Script`]. Each of them counts the writes.
fn counters(key: &str, done: usize) -> Vec<Read> {
    vec![
        (format!("GET {key}:count"), done.to_string()),
        (format!("HGETALL {key}:hash"), format!("[count, {done}]")),
        (format!("LRANGE {key}:list 0 -1"), array((1..=done).map(|n| n.to_string()))),
    ]
}

#[derive(Debug)]
pub(crate) struct Multi;

impl Kind for Multi {
    fn write(&self, key: &str, done: usize) -> Write {
        let count = done + 1;
        multi([
            (format!("INCR {key}:count"), integer(count)),
            (format!("HINCRBY {key}:hash count 1"), integer(count)),
            (format!("RPUSH {key}:list {count}"), integer(count)),
        ])
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        counters(key, done)
    }
}

#[derive(Debug)]
pub(crate) struct Script;

impl Kind for Script {
    fn write(&self, key: &str, done: usize) -> Write {
        const SOURCE: &str = "
            local count = redis.call('INCR', KEYS[1])
            local field = redis.call('HINCRBY', KEYS[2], 'count', 1)
            return {count, field, redis.call('RPUSH', KEYS[3], count)}";
        let keys = format!("3 {key}:count {key}:hash {key}:list");
        (Request::Script(SOURCE, keys), array([done + 1; 3].map(integer)))
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        counters(key, done)
    }
}

/// A script that replaces a string and the elements of a list, of 288 KiB each. That takes three
/// entries, and the changes of the list span two of them.
///
/// Only a transaction that exceeds the budget of a turn becomes a series. This one does so by
/// reading, as effects beyond that budget would make the tests write four times as much.
#[derive(Debug)]
pub(crate) struct Series;

impl Series {
    const ELEMENTS: usize = 36;

    /// An element is the number of its write, in eight digits, so many times.
    const REPEATS: usize = 1024;
}

impl Kind for Series {
    fn write(&self, key: &str, done: usize) -> Write {
        const SOURCE: &str = "
            local elements, repeats = tonumber(ARGV[1]), tonumber(ARGV[2])
            local function element(count) return string.format('%08d', count):rep(repeats) end
            local count = redis.call('INCR', KEYS[1])
            local old, new = element(count - 1), element(count)
            local blob = redis.call('SET', KEYS[2], new:rep(elements), 'GET')
            for _ = 1, elements do redis.call('RPUSH', KEYS[3], new) end
            local removed = redis.call('LREM', KEYS[3], 0, old)
            for _ = 1, 16 do redis.call('LRANGE', KEYS[3], 0, -1) end
            return {count, blob == old:rep(elements) and 1 or 0, removed}";
        let words =
            format!("3 {key}:count {key}:blob {key}:list {} {}", Self::ELEMENTS, Self::REPEATS);
        let reply = if done == 0 { [1, 0, 0] } else { [done + 1, 1, Self::ELEMENTS] };
        (Request::Script(SOURCE, words), array(reply.map(integer)))
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        let elements = vec![format!("{done:08}").repeat(Self::REPEATS); Self::ELEMENTS];
        vec![
            (format!("GET {key}:count"), done.to_string()),
            (format!("GET {key}:blob"), elements.concat()),
            (format!("LRANGE {key}:list 0 -1"), array(elements)),
        ]
    }

    fn is_series(&self) -> bool {
        true
    }
}
