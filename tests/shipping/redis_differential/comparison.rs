//! Sends commands to both the store and the reference server, and compares their replies.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::families;
use super::family::Compared;
use super::generator::{CALLING_SCRIPTS, KEEPER, Round};
use super::newer;
use super::notifications::Listeners;
use super::placement::{Judge, Placement};
use super::reply::Reply;
use super::sides::{Side, Sides, words};

/// Plays a round at our address and that of Redis. The error tells of the first difference.
/// `placement` is needed if our address is that of a shard.
pub(super) fn play(
    round: &Round,
    addresses: [SocketAddr; 2],
    mut listeners: Option<&mut Listeners>,
    placement: Option<&Placement>,
) -> Result<(), String> {
    let mut pairs = [(); KEEPER + 1].map(|()| Pair {
        sides: addresses.map(|address| Side::open(address, round.protocol)),
        queued: None,
        is_large: round.is_large,
        judge: placement.map(|placement| Judge::new(placement, addresses[1])),
    });
    for (place, (connection, words)) in round.commands.iter().enumerate() {
        if let Err(replies) = pairs[*connection].compare(words, listeners.as_deref_mut()) {
            let line = |(connection, words): &(_, _)| format!("{connection}: {words:?}\n");
            let history: String = round.commands[..=place].iter().map(line).collect();
            return Err(history + &replies);
        }
    }
    Ok(())
}

/// A difference that is gone must leave its list, and the docs.
pub(super) fn assert_differences_exist(addresses: [SocketAddr; 2]) {
    let mut sides = addresses.map(|address| Side::open(address, "2"));
    for known in families::ALL.iter().flat_map(|it| it.other_texts.iter().chain(it.other_outcomes))
    {
        let lines = ["flushall"].into_iter().chain(known.example.split("; "));
        let replies = lines.map(|line| sides.each_mut().map(|side| side.ask(&words(line))));
        let [ours, redis] = Vec::from_iter(replies).pop().unwrap();
        assert!(known.explains([&ours, &redis]), "{}: {ours}, {redis}", known.reason);
    }
}

/// A connection to each side.
struct Pair<'a> {
    sides: Sides,
    /// The commands since `MULTI`.
    queued: Option<Vec<Vec<String>>>,
    is_large: bool,
    judge: Option<Judge<'a>>,
}

impl Pair<'_> {
    fn compare(
        &mut self,
        words: &[String],
        mut listeners: Option<&mut Listeners>,
    ) -> Result<(), String> {
        let may_ask = matches!(compared(called(words)), Some(Compared::Asking(_)));
        if self.queued.is_some() && may_ask {
            return Ok(());
        }
        let ours = self.sides[0].ask(words);
        if let Some(judge) = &mut self.judge
            && judge.is_refused(words, self.queued.as_deref(), &ours)?
        {
            // The request must have had no effect, so Redis does not run it either.
            if words[0].eq_ignore_ascii_case("exec") {
                self.sides[1].ask(&["discard"]);
                self.queued = None;
            }
            return Ok(());
        }
        let redis = self.sides[1].ask(words);
        let heard = listeners.as_mut().map(|listeners| listeners.heard());
        // With `~`, we may trim a stream that Redis leaves alone.
        let only_we_trim = words.iter().any(|it| it == "~") && redis.line == ":0" && ours != redis;
        if let Some([ours, redis]) = heard.filter(|[ours, redis]| ours != redis && !only_we_trim) {
            return Err(format!(" ours has published {ours:?}\nRedis has published {redis:?}"));
        }
        let agree = self.agree(words, [&ours, &redis]);
        if let Some(listeners) = listeners.filter(|_| may_ask) {
            // What makes both sides equal again has events, too.
            listeners.heard();
        }
        match (&*words[0].to_lowercase(), &*redis.line) {
            (_, "+QUEUED") => self.queued.get_or_insert_default().push(words.to_vec()),
            ("multi", "+OK") => self.queued = Some(Vec::new()),
            ("exec", _) | ("discard", "+OK") | ("reset", "+RESET") => self.queued = None,
            _ => {}
        }
        if agree { Ok(()) } else { Err(format!(" ours: {ours}\nRedis: {redis}")) }
    }

    fn agree(&mut self, words: &[String], replies: [&Reply; 2]) -> bool {
        let [ours, redis] = replies;
        let words = called(words);
        if ours.is_error() || redis.is_error() {
            let mut known = families::ALL.iter().flat_map(|family| family.other_texts);
            let are_errors = ours.is_error() && redis.is_error();
            return ours == redis || are_errors && known.any(|known| known.explains(replies));
        }
        let has_parts = !ours.parts.is_empty();
        let is_unordered =
            |n| has_parts && ours.line == redis.line && ours.sorted(n) == redis.sorted(n);
        match compared(words) {
            Some(Compared::Asking(agree)) => agree(words, replies, &mut self.sides),
            Some(Compared::Scanned(width)) if !redis.parts.is_empty() => {
                self.scans_agree(words, replies, width)
            }
            _ if ours == redis => true,
            Some(Compared::Unordered(width)) => is_unordered(width),
            Some(Compared::UnorderedIfLarge(width)) => self.is_large && is_unordered(width),
            Some(Compared::By(agree)) => agree(words, replies),
            None if words[0].eq_ignore_ascii_case("exec") => {
                let queued = self.queued.clone().unwrap_or_default();
                let mut all = queued.iter().zip(ours.parts.iter().zip(&redis.parts));
                [ours.parts.len(), redis.parts.len()] == [queued.len(); 2]
                    && ours.line == redis.line
                    && all.all(|(words, (ours, redis))| self.agree(words, [ours, redis]))
            }
            Some(Compared::Scanned(_)) | None => false,
        }
    }

    /// Only whole scans find the same. Within `MULTI`, a scan cannot go on.
    fn scans_agree(&mut self, words: &[String], pages: [&Reply; 2], width: usize) -> bool {
        let place = if words[0].eq_ignore_ascii_case("scan") { 1 } else { 2 };
        if pages[0].line != pages[1].line {
            return false;
        }
        let are_last = pages.iter().all(|page| page.parts[0].content == "0");
        if words[place] != "0" || self.queued.is_some() && !are_last {
            return true;
        }
        let width = if words.iter().any(|word| word == "novalues") { 1 } else { width };
        let [ours, redis] = [0, 1].map(|side| {
            let mut words = words.to_vec();
            let mut page = pages[side].clone();
            let mut found = BTreeSet::new();
            loop {
                found.extend(page.parts[1].parts.chunks(width).map(<[Reply]>::to_vec));
                words[place].clone_from(&page.parts[0].content);
                if words[place] == "0" {
                    return found;
                }
                page = self.sides[side].ask(&words);
            }
        });
        ours == redis
    }
}

/// The command that a script is to call, or else the command itself.
fn called(words: &[String]) -> &[String] {
    let calls = words.len() > 3 && CALLING_SCRIPTS.contains(&&*words[1]);
    &words[if calls { 3 } else { 0 }..]
}

fn compared(words: &[String]) -> Option<Compared> {
    let is_named = |name: &str| {
        let mut words = words.iter();
        name.split(' ').all(|part| words.next().is_some_and(|it| it.eq_ignore_ascii_case(part)))
    };
    let families = [&newer::QUEUES_OF_REDIS].into_iter().chain(families::ALL.iter().copied());
    let mut all = families.flat_map(|family| family.compared);
    all.find(|(name, _)| is_named(name)).map(|(_, compared)| *compared)
}
