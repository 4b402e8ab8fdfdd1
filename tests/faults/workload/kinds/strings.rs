//! Workload writes for strings and counters, in both protocols.

use super::Request::{Command, Memcached};
use super::{Change, Kind, Read, Write, change, integer, window};

fn store(verb: &str, key: &str, value: &str) -> Write {
    (Memcached(format!("{verb} {key} 0 0 {}\r\n{value}", value.len())), "STORED".to_owned())
}

fn get(key: &str, value: String) -> Read {
    (format!("GET {key}"), value)
}

/// `set` and `delete`, each key once.
#[derive(Debug)]
pub(crate) struct MemcachedItems;

impl Kind for MemcachedItems {
    fn write(&self, key: &str, done: usize) -> Write {
        match change(1, done) {
            Change::Add(new) => {
                store("set", &format!("{key}:{}", new.start), &new.start.to_string())
            }
            Change::Remove(old) => (Memcached(format!("delete {key}:{old}")), "DELETED".to_owned()),
        }
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        let present = window(1, done);
        let value = |n: usize| if present.contains(&n) { n.to_string() } else { "nil".to_owned() };
        (0..=present.end).map(|n| get(&format!("{key}:{n}"), value(n))).collect()
    }
}

/// `add`, and then `prepend` and `append` in turn.
#[derive(Debug)]
pub(crate) struct MemcachedText;

impl Kind for MemcachedText {
    fn write(&self, key: &str, done: usize) -> Write {
        let verb = if done == 0 { "add" } else { ["append", "prepend"][done % 2] };
        store(verb, key, &format!("{done};"))
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        let numbers = (1..done).step_by(2).rev().chain((0..done).step_by(2));
        vec![get(key, numbers.map(|n| format!("{n};")).collect())]
    }
}

/// `add`, and then `incr`.
#[derive(Debug)]
pub(crate) struct MemcachedCounter;

impl Kind for MemcachedCounter {
    fn write(&self, key: &str, done: usize) -> Write {
        match done {
            0 => store("add", key, "1"),
            _ => (Memcached(format!("incr {key} 1")), (done + 1).to_string()),
        }
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        vec![get(key, done.to_string())]
    }
}

/// `SET` and `APPEND` in turn.
#[derive(Debug)]
pub(crate) struct RedisText;

impl RedisText {
    fn value(done: usize) -> String {
        match done {
            0 => "nil".to_owned(),
            _ if done % 2 == 1 => format!("{done};"),
            _ => format!("{};{done};", done - 1),
        }
    }
}

impl Kind for RedisText {
    fn write(&self, key: &str, done: usize) -> Write {
        let next = done + 1;
        match done % 2 {
            0 => (Command(format!("SET {key} {next}; GET")), Self::value(done)),
            _ => (Command(format!("APPEND {key} {next};")), integer(Self::value(next).len())),
        }
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        vec![get(key, Self::value(done))]
    }
}

/// `INCR`.
#[derive(Debug)]
pub(crate) struct RedisCounter;

impl Kind for RedisCounter {
    fn write(&self, key: &str, done: usize) -> Write {
        (Command(format!("INCR {key}")), integer(done + 1))
    }

    fn reads(&self, key: &str, done: usize) -> Vec<Read> {
        vec![get(key, done.to_string())]
    }
}
