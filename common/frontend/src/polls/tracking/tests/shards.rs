//! Tests of a tracker at a port of shard 2, which forwards requests to the shards 1 and 3.

use super::super::feed::OTHER_SHARD_START_TIMEOUT;
use super::*;

const OWN: ShardId = 2;

#[derive(Default)]
struct Shards {
    world: World,
    calls: Vec<(TrackerRequest, Call)>,
}

impl Shards {
    /// Creates a tracker with one client for each set of options. No shard has replied yet.
    fn starting<const N: usize>(
        serves_cluster_clients: bool,
        clients: [TrackingOptions; N],
    ) -> (Shards, [Cache; N]) {
        let mut shards = Shards::default();
        shards.world.tracker.set_shards(Some(OWN), 1..=3, serves_cluster_clients);
        let caches = clients.map(|options| shards.world.join(options));
        shards.wait(Duration::ZERO);
        (shards, caches)
    }

    /// Creates a tracker without cluster clients that has started at entry 10 of each shard.
    fn with<const N: usize>(clients: [TrackingOptions; N]) -> (Shards, [Cache; N]) {
        let (mut shards, caches) = Shards::starting(false, clients);
        for shard in 1..=3 {
            assert!(caches[0].must_wait());
            shards.change(shard, 10, &[]);
        }
        assert!(!caches[0].must_wait());
        (shards, caches)
    }

    fn wait(&mut self, time: Duration) {
        self.world.now += time;
        let World { tracker, now, .. } = &self.world;
        self.calls.extend(tracker.poll(*now).map(|it| (TrackerRequest::Poll(OWN_FEED), it)));
        self.calls.extend(tracker.poll_probe().map(|it| (TrackerRequest::Probe(OWN_FEED), it)));
        self.calls.extend(tracker.poll_other_shards(*now));
    }

    fn has_sent(&self, request: TrackerRequest) -> bool {
        self.calls.iter().any(|(it, _)| *it == request)
    }

    fn answer(&mut self, request: TrackerRequest, answer: Result<Reply, Refusal>) {
        let at = self.calls.iter().position(|(it, _)| *it == request).expect("a request");
        let finished = finish(self.calls.remove(at).1, answer);
        self.world.tracker.handle_finished(self.world.now, request, finished);
        self.wait(Duration::ZERO);
    }

    fn change(&mut self, shard: ShardId, index: u64, keys: &[&str]) {
        let request = TrackerRequest::Poll(if shard == OWN { OWN_FEED } else { shard });
        self.answer(request, Ok(changes(Bytes::new(), index, keys)));
    }
}

/// Returns the tagged index of an entry of `shard`, in that shard's second generation.
fn at(shard: ShardId, index: u64) -> u64 {
    (1 << 8 | u64::from(shard - 1)) << 48 | index
}

#[test]
fn a_read_is_compared_only_with_the_log_of_its_shard() {
    let (mut shards, [cache, follower]) = Shards::with([reads(), broadcast(&["a"])]);
    let split = [(1, 500, "a1"), (2, 12, "a2"), (3, 12, "a3")]
        .map(|(shard, index, key)| footprint(at(shard, index), &[key], &[]));
    cache.handle_replies(cache.epoch(), &split);
    assert_eq!(shards.world.counters.tracked_keys(), 3);
    for (shard, index, key, expected) in
        [(1, 499, "a1", ""), (2, 13, "a2", "a2"), (3, 13, "a3", "a3"), (1, 501, "a1", "a1")]
    {
        shards.change(shard, index, &[key]);
        assert_eq!([told(&cache), told(&follower)], [expected, key], "{shard} {index}");
    }

    // Only a change on the same shard can have overtaken a reply.
    reply(&cache, at(3, 20), &["a1"], &[]);
    assert_eq!(told(&cache), "");
    reply(&cache, at(1, 500), &["a1"], &[]);
    assert_eq!(told(&cache), "a1");
}

#[test]
fn noloop_keeps_a_change_with_the_same_index_on_another_shard() {
    let (mut shards, [cache]) =
        Shards::with([TrackingOptions { skips_own: true, ..broadcast(&[""]) }]);
    shards.change(3, 11, &["a"]);
    reply(&cache, at(1, 10), &[], &["a"]);
    assert_eq!(told(&cache), "a");
    shards.change(1, 11, &["a"]);
    assert_eq!(told(&cache), "");
}

#[test]
fn a_gap_a_silence_or_a_removal_flushes_only_the_caches_that_depend_on_the_shard() {
    let troubles: [fn(&mut Shards); 3] = [
        |shards| shards.change(3, 11, &["*"]),
        |shards| {
            shards.wait(SILENCE_TIMEOUT / 2);
            [1, 2].into_iter().for_each(|shard| shards.change(shard, 10, &[]));
            shards.wait(SILENCE_TIMEOUT / 2);
        },
        |shards| shards.world.tracker.set_shards(Some(OWN), 1..=2, false),
    ];
    for trouble in troubles {
        let (mut shards, caches) = Shards::with([reads(), reads(), broadcast(&["a"])]);
        reply(&caches[0], at(1, 10), &["a"], &[]);
        reply(&caches[1], at(3, 10), &["a"], &[]);
        trouble(&mut shards);
        assert_eq!(caches.each_ref().map(told), ["", "*", "*"]);
    }
}

#[test]
fn a_shard_that_is_down_delays_new_clients_briefly_and_its_replies_are_not_cached() {
    let (mut shards, [cache]) = Shards::starting(false, [reads()]);
    [1, 2].into_iter().for_each(|shard| shards.change(shard, 10, &[]));
    assert_eq!(shards.world.tracker.timeout(), Some(OTHER_SHARD_START_TIMEOUT));
    shards.wait(OTHER_SHARD_START_TIMEOUT);
    assert!(!cache.must_wait());

    let epoch = cache.epoch();
    shards.change(3, 10, &[]);
    for (shard, expected) in [(1, ""), (3, "*"), (4, "*")] {
        cache.handle_replies(epoch, &[footprint(at(shard, 10), &["a"], &[])]);
        assert_eq!(told(&cache), expected, "{shard}");
    }
    reply(&cache, at(3, 10), &["a"], &[]);
    assert_eq!(told(&cache), "");
}

#[test]
fn a_fence_waits_for_the_shards_of_its_replies() {
    let (mut shards, [cache]) = Shards::with([reads()]);
    let tracker = shards.world.tracker.clone();
    let split = [footprint(at(1, 12), &[], &[]), footprint(at(3, 11), &[], &[])];
    let fence = tracker.fence(Some(&split), Some(&cache), Waker::noop());
    for (shard, index) in [(3, 12), (2, 20), (1, 11), (1, 12)] {
        assert!(!tracker.has_passed(fence));
        shards.change(shard, index, &[]);
    }
    assert!(tracker.has_passed(fence));
}

#[test]
fn a_fence_for_the_present_waits_for_the_shards_that_the_client_has_read() {
    let (mut shards, [cache]) = Shards::with([reads()]);
    let tracker = shards.world.tracker.clone();
    reply(&cache, at(3, 10), &["a"], &[]);
    let fence = tracker.fence(None, Some(&cache), Waker::noop());
    shards.wait(Duration::ZERO);
    assert!(!shards.has_sent(TrackerRequest::Probe(1)));
    shards.answer(TrackerRequest::Probe(OWN_FEED), Ok(changes(Bytes::new(), 10, &[])));
    shards.answer(TrackerRequest::Probe(3), Ok(changes(Bytes::new(), 11, &[])));
    assert!(!tracker.has_passed(fence));
    shards.change(3, 11, &["a"]);
    assert!(tracker.has_passed(fence));
    assert_eq!(told(&cache), "a");
}

#[test]
fn other_shards_are_followed_only_for_clients_that_are_not_cluster_clients() {
    let (mut shards, caches) = Shards::starting(true, [broadcast(&[""]), broadcast(&[""])]);
    shards.change(OWN, 10, &[]);
    assert!(!shards.has_sent(TrackerRequest::Poll(1)) && !caches[1].must_wait());

    caches[1].note_other_database();
    assert_eq!(caches.each_ref().map(Cache::must_wait), [false, true]);
    shards.wait(Duration::ZERO);
    [1, 3].into_iter().for_each(|shard| shards.change(shard, 10, &[]));
    shards.change(1, 11, &["a"]);
    assert_eq!(caches.each_ref().map(told), ["", "a"]);

    let [cluster_client, plain_client] = caches;
    drop(plain_client);
    shards.change(1, 12, &["*"]);
    assert!(!shards.has_sent(TrackerRequest::Poll(1)));
    assert_eq!(told(&cluster_client), "");
}
