//! Sends a command to both sides, and compares their replies.

use std::io::Cursor;
use std::net::SocketAddr;

use super::differences;
use super::generator::{CALLING_SCRIPTS, FAR_UNIX_S, TIME_SLACK_S};
use crate::support::resp::{Redis, command};

/// A connection to the cluster, and one to Redis.
pub(super) struct Pair {
    sides: [Redis; 2],
    /// The commands since the last `MULTI`.
    queued: Vec<Vec<String>>,
}

impl Pair {
    pub(super) fn open(ours: SocketAddr, redis: SocketAddr, protocol: &str) -> Pair {
        let mut sides = [ours, redis].map(|address| Redis::open(address).unwrap());
        for side in &mut sides {
            let hello = side.call(&["hello", protocol]);
            assert!(hello.contains(&format!("proto, :{protocol}")), "{hello}");
        }
        Pair { sides, queued: Vec::new() }
    }

    /// Our reply, and that of Redis.
    pub(super) fn ask(&mut self, words: &[String]) -> [String; 2] {
        self.sides.iter_mut().for_each(|side| side.send(command(words)).unwrap());
        self.sides.each_mut().map(next_reply)
    }

    pub(super) fn compare(&mut self, words: &[String]) -> Result<(), String> {
        let [ours, redis] = self.ask(words);
        if redis == "+QUEUED\r\n" {
            self.queued.push(words.to_vec());
        } else if redis == "+OK\r\n" && words[0].eq_ignore_ascii_case("multi") {
            self.queued.clear();
        }
        match self.agree(words, &ours, &redis) {
            true => Ok(()),
            false => Err(format!(" ours: {ours:?}\nRedis: {redis:?}")),
        }
    }

    /// Whether two replies are the same, but for the order of keys and the time that has passed.
    fn agree(&self, words: &[String], ours: &str, redis: &str) -> bool {
        if ours == redis {
            return true;
        }
        let calls = words.len() > 3 && CALLING_SCRIPTS.contains(&&*words[1]);
        let name = words[if calls { 3 } else { 0 }].to_lowercase();
        match (&*name, parts(ours), parts(redis)) {
            ("exec", Some(ours), Some(redis)) => {
                let mut all = self.queued.iter().zip(ours.iter().zip(&redis));
                [ours.len(), redis.len()] == [self.queued.len(); 2]
                    && all.all(|(words, (ours, redis))| self.agree(words, ours, redis))
            }
            ("keys", Some(mut ours), Some(mut redis)) => {
                ours.sort();
                redis.sort();
                ours == redis
            }
            ("scan", Some(ours), Some(redis)) => {
                ours[0] == redis[0] && self.agree(&["keys".to_owned()], &ours[1], &redis[1])
            }
            ("ttl" | "pttl" | "expiretime" | "pexpiretime", ..) => are_close(&name, ours, redis),
            _ => differences::is_listed(ours, redis),
        }
    }
}

fn next_reply(connection: &mut Redis) -> String {
    String::from_utf8(connection.reply_with_bytes().expect("a reply").1).unwrap()
}

/// The replies in an array.
fn parts(reply: &str) -> Option<Vec<String>> {
    let (count, rest) = reply.strip_prefix('*')?.split_once("\r\n")?;
    let mut rest = Redis::over(Cursor::new(rest.as_bytes().to_vec()));
    Some((0..count.parse::<usize>().ok()?).map(|_| next_reply(&mut rest)).collect())
}

/// Whether two replies of the `TTL` family differ only by the moments at which the two sides have
/// read their clocks. A Unix time that a client has set must return exactly.
fn are_close(name: &str, ours: &str, redis: &str) -> bool {
    let per_second = if name.starts_with('p') { 1000 } else { 1 };
    let number = |reply: &str| reply.strip_prefix(':')?.trim_end().parse::<u64>().ok();
    number(ours).zip(number(redis)).is_some_and(|(ours, redis)| {
        redis < FAR_UNIX_S * per_second && ours.abs_diff(redis) <= TIME_SLACK_S * per_second
    })
}
