//! Helpers shared by several tests for reading options from the environment and running seeds.

use std::ops::Range;
use std::str::FromStr;
use std::sync::Mutex;
use std::thread;

/// For servers whose checkpoints and snapshots are under test. By default, a test would end before
/// the first one.
pub(crate) const FREQUENT_CHECKPOINTS: &str = "--checkpoint-after 256k";

/// The value of an environment variable, such as the length or the seed of a run.
pub(crate) fn variable<T: FromStr>(name: &str, default: T) -> T {
    let Ok(value) = std::env::var(name) else { return default };
    value.parse().unwrap_or_else(|_| panic!("{name} cannot be `{value}`"))
}

/// Plays so many seeds `at_once`, and returns those that fail. Each has its own thread, which it may move
/// into namespaces.
pub(crate) fn failing_seeds(
    seeds: Range<u64>,
    at_once: usize,
    play: impl Fn(u64) + Sync,
) -> Vec<u64> {
    let seeds = Mutex::new(seeds);
    let fails = |seed: &u64| {
        let own = thread::Builder::new().name(format!("seed {seed}"));
        thread::scope(|scope| own.spawn_scoped(scope, || play(*seed)).unwrap().join().is_err())
    };
    let play_some =
        || Vec::from_iter(std::iter::from_fn(|| seeds.lock().unwrap().next()).filter(fails));
    thread::scope(|scope| {
        let players = Vec::from_iter((0..at_once).map(|_| scope.spawn(play_some)));
        players.into_iter().flat_map(|player| player.join().unwrap()).collect()
    })
}
