//! Tests of the tracker, in which the test plays the leader and the connections.

mod shards;

use bytes::Bytes;
use model::item::EventId;
use model::request::poll::{ChangedKey, ChangesReply, PollReply};
use model::response::Refusal;
use model::transaction::Reply;
use protocol::TrackingMode;

use super::*;
use crate::tests::calls::finish;

#[derive(Default)]
struct World {
    tracker: Tracker,
    counters: Arc<Counters>,
    now: Duration,
    call: Option<Call>,
    log: Bytes,
}

impl World {
    /// Creates a tracker that has started at entry 10, with one client for each set of options.
    fn with<const N: usize>(clients: [TrackingOptions; N]) -> (World, [Cache; N]) {
        let mut world = World::default();
        let caches = clients.map(|options| world.join(options));
        assert!(caches[0].must_wait());
        world.change(10, &[]);
        assert!(!caches[0].must_wait());
        (world, caches)
    }

    fn join(&self, options: TrackingOptions) -> Cache {
        let cache = self.tracker.join(Waker::noop().clone(), &self.counters);
        assert!(cache.configure(&options.into(), Scope::default()));
        cache
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        loop {
            self.call = self.tracker.poll(self.now).or(self.call.take());
            if self.tracker.timeout().is_none_or(|at| at > self.now) {
                return;
            }
        }
    }

    fn answer(&mut self, answer: Result<Reply, Refusal>) {
        self.wait(Duration::from_secs(1));
        self.tracker.handle_reply(self.now, finish(self.call.take().expect("a poll"), answer));
        self.wait(Duration::ZERO);
    }

    /// Delivers changes to `keys` at `index`.
    fn change(&mut self, index: u64, keys: &[&str]) {
        self.answer(Ok(changes(self.log.clone(), index, keys)));
    }
}

/// Returns the reply that reports changes to `keys` at `index`. A key that ends with `*` is a prefix.
fn changes(log: Bytes, index: u64, keys: &[&str]) -> Reply {
    let mut encoded = Vec::new();
    for name in keys {
        let key = name.trim_end_matches('*').as_bytes();
        ChangedKey { index, key, is_prefix: name.ends_with('*') }.encode(&mut encoded);
    }
    let through = EventId::end_of(index);
    let answer = ChangesReply { encoded: encoded.into(), through, log, newest: through };
    PollReply::Changes(answer).into_reply()
}

impl Cache {
    fn take(&self) -> Vec<Invalidation> {
        self.take_except(|_, _| false, |all| all)
    }
}

fn reads() -> TrackingOptions {
    TrackingOptions::default()
}

fn broadcast(prefixes: &[&str]) -> TrackingOptions {
    let prefixes = prefixes.iter().map(|prefix| prefix.as_bytes().to_vec()).collect();
    TrackingOptions { mode: TrackingMode::Broadcast, prefixes, ..reads() }
}

fn footprint(index: u64, read: &[&str], changed: &[&str]) -> Footprint {
    let mut footprint = Footprint::default();
    footprint.index = index;
    read.iter().for_each(|key| footprint.add_read(key.as_bytes()));
    changed.iter().for_each(|key| footprint.add_changed(key.as_bytes()));
    footprint
}

fn reply(cache: &Cache, index: u64, read: &[&str], changed: &[&str]) {
    cache.handle_replies(cache.epoch(), &[footprint(index, read, changed)]);
}

/// Takes the client's invalidations as text, with spaces between messages and commas between keys.
fn told(cache: &Cache) -> String {
    let text = |it| match it {
        Invalidation::Keys(keys) => String::from_utf8(keys.join(&b',')).unwrap(),
        Invalidation::Everything | Invalidation::Undeliverable(_) => "*".to_owned(),
    };
    Vec::from_iter(cache.take().into_iter().map(text)).join(" ")
}

#[test]
fn only_first_change_after_oldest_read_invalidates() {
    let (mut world, [cache]) = World::with([reads()]);
    reply(&cache, 11, &["a"], &[]);
    reply(&cache, 12, &["a", "b"], &[]);
    for (index, expected) in [(11, ""), (12, "a"), (13, "b"), (14, "")] {
        world.change(index, &["a", "b", "c"]);
        assert_eq!(told(&cache), expected, "{index}");
    }
    assert_eq!([world.counters.tracked_keys(), world.counters.tracked_items()], [0, 0]);
}

#[test]
fn change_that_overtakes_a_reply_invalidates_after_it() {
    for change in ["ab", "a*", "*"] {
        let (mut world, caches) = World::with([reads(), broadcast(&["a"])]);
        world.change(12, &[change]);
        for cache in &caches {
            cache.take();
            reply(cache, 12, &["ab"], &[]);
            assert_eq!(told(cache), "");
            reply(cache, 11, &["ab"], &[]);
            assert_eq!(told(cache), "ab", "{change}");
        }
    }
}

#[test]
fn own_change_invalidates_once_and_immediately_unless_noloop() {
    for options in [reads(), broadcast(&[""])] {
        for (skips_own, is_late) in [(false, false), (false, true), (true, false), (true, true)] {
            let own = TrackingOptions { skips_own, ..options.clone() };
            let (mut world, caches) = World::with([own, options.clone()]);
            caches.iter().for_each(|cache| reply(cache, 10, &["a"], &[]));
            if is_late {
                world.change(11, &["a"]);
            }
            reply(&caches[0], 10, &[], &["a"]);
            assert_eq!(caches.each_ref().map(told), [if skips_own { "" } else { "a" }, "a"]);
            world.change(11, if is_late { &[] } else { &["a"] });
            assert_eq!(caches.each_ref().map(told), ["", ""]);
        }
    }
}

#[test]
fn noloop_does_not_hide_changes_by_other_clients() {
    let (mut world, [cache]) = World::with([TrackingOptions { skips_own: true, ..reads() }]);
    reply(&cache, 10, &["a"], &[]);
    reply(&cache, 11, &["a"], &["a"]);
    assert_eq!(told(&cache), "");
    world.change(11, &["a"]);
    assert_eq!(told(&cache), "a");
}

#[test]
fn invalidations_are_filtered_by_prefix_and_permissions() {
    let (mut world, caches) = World::with([broadcast(&["a", "bb"]), broadcast(&[""]), reads()]);
    assert!(
        caches[1]
            .configure(&broadcast(&[""]).into(), Scope { prefix: "c".into(), ..Scope::default() })
    );
    world.change(11, &["a1", "b", "bb1", "a2", "c"]);
    assert_eq!(caches.each_ref().map(told), ["a1,a2 bb1", "c", ""]);
    reply(&caches[2], 11, &["a", "b1", "b2"], &[]);
    world.change(12, &["b*"]);
    assert_eq!(caches.each_ref().map(told), ["*", "", "b1 b2"]);
    assert_eq!(world.counters.tracked_prefixes(), 3);

    drop(caches);
    world.change(13, &[]);
    assert!(world.call.is_none() && world.tracker.timeout().is_none());
    assert_eq!([world.counters.tracked_prefixes(), world.counters.tracked_keys()], [0, 0]);
}

#[test]
fn a_failover_keeps_the_cache_and_a_long_silence_does_not() {
    let (mut world, [cache]) = World::with([reads()]);
    reply(&cache, 10, &["a", "b"], &[]);
    (0..3).for_each(|_| world.answer(Err(Refusal::NoLeader)));
    world.change(12, &["a"]);
    assert_eq!(told(&cache), "a");
    for _ in 0..2 {
        world.wait(SILENCE_TIMEOUT);
        assert_eq!(told(&cache), "*");
    }
}

#[test]
fn no_reply_from_another_log_stays_cached() {
    for (log, index) in [("other", 20), ("", 5)] {
        let (mut world, [cache]) = World::with([reads()]);
        let epoch = cache.epoch();
        world.log = log.into();
        (0..2).for_each(|_| world.change(index, &[]));
        assert_eq!(told(&cache), "*");
        cache.handle_replies(epoch, &[]);
        assert_eq!(told(&cache), "*");
        reply(&cache, index, &["a"], &[]);
        world.change(index + 1, &["a"]);
        assert_eq!(told(&cache), "a");
    }
}

#[test]
fn exceeding_memory_limits_causes_invalidation() {
    let (mut world, [reader, follower]) = World::with([reads(), broadcast(&[""])]);
    let tail = "x".repeat(512 * 1024);
    let mut invalidated = 0;
    for number in 0..260 {
        reply(&reader, 10, &[&format!("{number}{tail}")], &[]);
        invalidated += reader.take().len();
    }
    assert_eq!((invalidated, world.counters.tracked_keys()), (5, 255));
    reply(&reader, 10, &[tail.as_str(); 3], &[]);
    assert_eq!(told(&reader), "*");

    world.change(11, &["a"; 10_000]);
    assert_eq!(told(&follower), "a");
    world.change(12, &[tail.as_str(); 10]);
    assert_eq!(told(&follower), "*");
    assert!(!follower.configure(&broadcast(&[&tail.repeat(64)]).into(), Scope::default()));
}
