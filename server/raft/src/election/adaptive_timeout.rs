//! How long a replica waits for a leader that is silent, and for the end of an election.
//!
//! On a calm machine, a leader is heard with every heartbeat, and the configured election timeout
//! holds. On a crowded one, processes stand still for hundreds of milliseconds, and that silence
//! must not end a leadership. So the timeout follows the silences that leaders came back from:
//!
//! | heartbeats arrive after | election timeout |
//! | --- | --- |
//! | 50 to 66 ms | 200 to 400 ms, as configured |
//! | 100 ms now and then | 300 to 600 ms |
//! | 400 ms now and then | 1 to 2 s, the limit |
//!
//! The second longest silence of the last 15 to 30 s counts.
//!
//! **Elections need time, too.** A vote only counts once it is durable. If a sync takes 500 ms, a
//! candidate that gives up after 400 ms never wins. So without a leader, the timeout doubles with
//! each term that has ended without one, up to the same limit.
//!
//! Safety does not depend on any of this: it only decides when a replica asks for votes, and how
//! long it refuses its own.

use crate::interface::config::Config;
use crate::interface::types::{Payload, Term, Time};
use crate::node::Node;

/// A silence counts in its window and in the next one.
const WINDOW_US: Time = 15_000_000;

/// The shortest timeout is at least this many times the usual silence.
const SILENCES_PER_TIMEOUT: u64 = 3;

/// The silences of leaders that were alive all the time.
#[derive(Clone, Default, Debug)]
pub(crate) struct AdaptiveTimeout {
    /// The term and time at which a leader was last heard.
    heard: Option<(Term, Time)>,
    /// The same for the previous leader.
    before: Option<(Term, Time)>,
    /// The two longest silences of the current window, and of the one before. The longer one first.
    longest: ([u64; 2], [u64; 2]),
    /// The end of the current window.
    window_ends: Time,
}

impl AdaptiveTimeout {
    fn note(&mut self, now: Time, silence: u64) {
        if now >= self.window_ends {
            let last = if now < self.window_ends + WINDOW_US { self.longest.0 } else { [0; 2] };
            self.longest = ([0; 2], last);
            self.window_ends = now.saturating_add(WINDOW_US);
        }
        let [first, second] = self.longest.0;
        self.longest.0 = [first.max(silence), second.max(first.min(silence))];
    }

    /// When the leader of `term` was last heard. It is told once: when that leader comes back,
    /// several of its messages arrive, and they are one silence.
    fn take_heard(&mut self, term: Term) -> Option<Time> {
        let mut known = [&mut self.heard, &mut self.before].into_iter();
        let heard = known.find(|heard| heard.is_some_and(|(led, _)| led == term))?;
        heard.take().map(|(_, at)| at)
    }

    /// The second longest silence. A single one may come from a network that was cut.
    fn usual(&self, now: Time) -> u64 {
        let (current, last) = match self.longest {
            both if now < self.window_ends => both,
            (current, _) if now < self.window_ends + WINDOW_US => (current, [0; 2]),
            _ => ([0; 2], [0; 2]),
        };
        current[0].min(last[0]).max(current[1]).max(last[1])
    }

    /// The range of the election timeout.
    fn timeouts(&self, now: Time, config: &Config) -> (u64, u64) {
        let (min, max) = (config.election_timeout_min_us, config.election_timeout_max_us);
        let wanted = self.usual(now).saturating_mul(SILENCES_PER_TIMEOUT);
        if wanted <= min || min == 0 {
            return (min, max);
        }
        stretched(config, max.saturating_mul(wanted) / min)
    }
}

/// The range of the election timeout that ends at `longest`, within the configured limits.
fn stretched(config: &Config, longest: u64) -> (u64, u64) {
    let (min, max) = (config.election_timeout_min_us, config.election_timeout_max_us);
    let longest = longest.min(config.election_timeout_limit_us).max(max);
    (min.saturating_mul(longest) / max.max(1), longest)
}

impl<P: Payload> Node<P> {
    /// The range of the election timeout for now, in microseconds. It is the configured one while
    /// heartbeats arrive in time.
    pub fn election_timeouts(&self) -> (u64, u64) {
        self.adaptive_timeout.timeouts(self.now, &self.config)
    }

    /// The range of the time after which a replica without a leader begins the next election.
    pub(crate) fn candidate_timeouts(&self) -> (u64, u64) {
        // Every leader begins with an entry of its own. So the terms since the last entry had none,
        // and the current one may still get one.
        let leaderless = self.term().saturating_sub(self.log.last().term).saturating_sub(1);
        let longest = self.config.election_timeout_max_us.saturating_mul(1 << leaderless.min(16));
        stretched(&self.config, longest)
    }

    /// The shortest election timeout for now. A replica that has heard a leader within this time
    /// refuses to elect another one.
    pub(crate) fn shortest_timeout(&self) -> u64 {
        self.election_timeouts().0
    }

    /// The longest election timeout for now. A leader that has not heard a majority for this time
    /// steps down.
    pub(crate) fn longest_timeout(&self) -> u64 {
        self.election_timeouts().1
    }

    /// The leader of the current term is heard.
    pub(crate) fn note_heard(&mut self) {
        if !self.is_patient() {
            return;
        }
        let heard = (self.term(), self.now);
        match self.adaptive_timeout.heard.replace(heard) {
            Some((term, at)) if term == self.term() => self.note_silence(self.now - at),
            before => self.adaptive_timeout.before = before,
        }
    }

    /// The leader of an earlier term is heard. If its silence was short, it had only stood still,
    /// and was replaced for no good reason.
    pub(crate) fn note_deposed(&mut self, term: Term) {
        if let Some(at) = self.adaptive_timeout.take_heard(term) {
            self.note_silence(self.now - at);
        }
    }

    /// Others were silent for this long, and came back. After a silence that no election timeout
    /// could outlast, they or the way to them had failed, and that says nothing about the next one.
    pub(crate) fn note_silence(&mut self, silence: u64) {
        if self.is_patient() && silence <= self.config.election_timeout_limit_us {
            self.adaptive_timeout.note(self.now, silence);
        }
    }

    fn is_patient(&self) -> bool {
        self.config.election_timeout_limit_us > self.config.election_timeout_max_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::types::NodeId;

    #[test]
    fn the_timeout_follows_silences_and_forgets_them() {
        let config = Config::new(NodeId(1), 1);
        let mut adaptive_timeout = AdaptiveTimeout::default();
        let ms = |(min, max): (u64, u64)| (min / 1000, max / 1000);
        let mut now = 5_000_000;
        adaptive_timeout.note(now, 60_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (200, 400));
        adaptive_timeout.note(now, 100_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (200, 400), "once is not usual");
        adaptive_timeout.note(now, 100_000);
        adaptive_timeout.note(now, 50_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (300, 600));
        adaptive_timeout.note(now, 700_000);
        adaptive_timeout.note(now, 800_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (1_000, 2_000));
        // In the next window it still counts, then no more.
        now += WINDOW_US;
        adaptive_timeout.note(now, 50_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (1_000, 2_000));
        now += WINDOW_US;
        adaptive_timeout.note(now, 50_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (200, 400));
        // It is forgotten without news, too.
        adaptive_timeout.note(now, 700_000);
        adaptive_timeout.note(now, 700_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now + 2 * WINDOW_US, &config)), (200, 400));
    }

    #[test]
    fn a_leader_that_comes_back_ends_one_silence() {
        let mut adaptive_timeout = AdaptiveTimeout {
            heard: Some((2, 900_000)),
            before: Some((1, 300_000)),
            ..AdaptiveTimeout::default()
        };
        assert_eq!(adaptive_timeout.take_heard(1), Some(300_000));
        assert_eq!(adaptive_timeout.take_heard(1), None, "its next message tells nothing new");
        assert_eq!(adaptive_timeout.take_heard(3), None);
        assert_eq!(adaptive_timeout.take_heard(2), Some(900_000));
    }
}
