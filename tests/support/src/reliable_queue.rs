//! Creates and checks a stream with the state of `XADD IDMP` and `XNACK`, for tests that copy data.

use super::resp::Redis;

/// The number of messages. Their receipts exceed one page, and the default limit.
const MESSAGES: usize = 400;

/// The entries that are released, in an order that differs from that of their IDs.
const RELEASED: [usize; 3] = [2, 0, 1];

/// A stream in which two producers have added messages, and a consumer has released some.
pub struct ReliableQueue {
    key: &'static str,
    ids: Vec<String>,
}

impl ReliableQueue {
    /// Creates the stream, in a cluster or in a Redis 8.8.
    pub fn fill(redis: &mut Redis, key: &'static str) -> ReliableQueue {
        let mut queue = ReliableQueue { key, ids: Vec::new() };
        redis.expect(&[
            (&format!("XGROUP CREATE {key} group 0 MKSTREAM"), "+OK"),
            (&format!("XCFGSET {key} IDMP-DURATION 9000 IDMP-MAXSIZE 300"), "+OK"),
        ]);
        queue.ids = (0..MESSAGES).map(|number| queue.add(redis, number)).collect();
        redis.ask(&format!("XREADGROUP GROUP group ada COUNT 5 STREAMS {key} >"));
        for number in RELEASED {
            redis.expect(&[(&format!("XNACK {key} group FAIL IDS 1 {}", queue.ids[number]), ":1")]);
        }
        // A receipt must survive its entry.
        redis.expect(&[(&format!("XDEL {key} {}", queue.ids[9]), ":1")]);
        queue
    }

    fn add(&self, redis: &mut Redis, number: usize) -> String {
        redis.ask(&format!("XADD {} IDMP p{} {number:01000} * n {number}", self.key, number % 2))
    }

    /// Asserts that a copy has the limits, recognizes every message, and hands out the released
    /// entries in their order. This changes the copy.
    #[track_caller]
    pub fn assert_copied(&self, copy: &mut Redis) {
        let key = self.key;
        let info = copy.ask(&format!("XINFO STREAM {key}"));
        let state = "idmp-duration, :9000, idmp-maxsize, :300, pids-tracked, :2, iids-tracked, :400, \
                     iids-added, :400, iids-duplicates, :0";
        assert!(info.contains(state), "{info}");
        let ids: Vec<_> = (0..MESSAGES).map(|number| self.add(copy, number)).collect();
        assert_eq!(ids, self.ids);
        for number in RELEASED {
            let line = format!("XREADGROUP GROUP group bob COUNT 1 CLAIM 9000000 STREAMS {key} >");
            let claimed = copy.ask(&line);
            assert!(
                claimed.contains(&format!("[n, {number}]")) && claimed.ends_with(":1]]]]"),
                "{claimed}"
            );
        }
    }
}
