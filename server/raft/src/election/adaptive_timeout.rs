//! Adapts the election timeout to the observed delays of heartbeats and elections.
//!
//! On a lightly loaded machine, heartbeats arrive on time and the configured election timeout
//! applies. On an overloaded machine, processes stall for hundreds of milliseconds, which should
//! not depose a leader. The timeout therefore grows with the *silences* (gaps between messages)
//! after which a leader turned out to be alive:
//!
//! | heartbeats arrive after | election timeout |
//! | --- | --- |
//! | 50 to 66 ms | 200 to 400 ms, as configured |
//! | 100 ms now and then | 300 to 600 ms |
//! | 400 ms now and then | 1 to 2 s, the limit |
//!
//! The timeout is based on the second longest silence of the last 15 to 30 s.
//!
//! **Elections take time, too.** A vote counts only once it is durable, so if a sync takes 500 ms,
//! a candidate that gives up after 400 ms never wins. While there is no leader, the timeout
//! therefore doubles with each term that ended without a leader, up to the same limit.
//!
//! None of this affects safety. The timeout only decides when a replica requests votes, and for how
//! long it refuses to vote for others.

use crate::interface::config::Config;
use crate::interface::types::{Payload, Term, Time};
use crate::node::Node;

/// The length of a measurement window. A silence counts in its own window and in the next.
const WINDOW_US: Time = 15_000_000;

/// The minimum election timeout is at least this multiple of the typical silence.
const SILENCES_PER_TIMEOUT: u64 = 3;

/// Tracks recent silences of nodes that turned out to be alive.
#[derive(Clone, Default, Debug)]
pub(crate) struct AdaptiveTimeout {
    /// The term of the most recent leader, and the time of its last message.
    latest_leader_contact: Option<(Term, Time)>,
    /// The term of the previous leader, and the time of its last message.
    previous_leader_contact: Option<(Term, Time)>,
    /// The two longest silences of the current window and of the previous window, longest first.
    longest: ([u64; 2], [u64; 2]),
    /// The end of the current window.
    window_ends: Time,
}

impl AdaptiveTimeout {
    fn record_silence(&mut self, now: Time, silence: u64) {
        // Start a new window. The old one is kept only if it ended less than a window ago.
        if now >= self.window_ends {
            let last = if now < self.window_ends + WINDOW_US { self.longest.0 } else { [0; 2] };
            self.longest = ([0; 2], last);
            self.window_ends = now.saturating_add(WINDOW_US);
        }
        let [first, second] = self.longest.0;
        self.longest.0 = [first.max(silence), second.max(first.min(silence))];
    }

    /// Removes and returns the time of the last message from the leader of `term`. A leader that
    /// resumes delivers several messages at once, and removing the time makes them count as a
    /// single silence.
    fn take_last_contact(&mut self, term: Term) -> Option<Time> {
        let mut known =
            [&mut self.latest_leader_contact, &mut self.previous_leader_contact].into_iter();
        let heard = known.find(|heard| heard.is_some_and(|(led, _)| led == term))?;
        heard.take().map(|(_, at)| at)
    }

    /// Returns the second longest recent silence. The longest is ignored because a single outlier
    /// may be due to a network partition.
    fn typical_silence(&self, now: Time) -> u64 {
        let (current, last) = match self.longest {
            both if now < self.window_ends => both,
            (current, _) if now < self.window_ends + WINDOW_US => (current, [0; 2]),
            _ => ([0; 2], [0; 2]),
        };
        // Both pairs are sorted, so this is the second largest of the four values.
        current[0].min(last[0]).max(current[1]).max(last[1])
    }

    /// Returns the minimum and maximum election timeout at `now`.
    fn timeouts(&self, now: Time, config: &Config) -> (u64, u64) {
        let min = config.election_timeout_min_us;
        let max = config.election_timeout_max_us;
        let wanted = self.typical_silence(now).saturating_mul(SILENCES_PER_TIMEOUT);
        if wanted <= min || min == 0 {
            return (min, max);
        }
        scaled_timeouts(config, max.saturating_mul(wanted) / min)
    }
}

/// Scales the configured election timeout range so that its maximum is `longest`, clamped to the
/// configured limits.
fn scaled_timeouts(config: &Config, longest: u64) -> (u64, u64) {
    let min = config.election_timeout_min_us;
    let max = config.election_timeout_max_us;
    let longest = longest.min(config.election_timeout_limit_us).max(max);
    (min.saturating_mul(longest) / max.max(1), longest)
}

impl<P: Payload> Node<P> {
    /// Returns the current minimum and maximum election timeout, in microseconds. These are the
    /// configured values as long as heartbeats arrive on time.
    pub fn election_timeouts(&self) -> (u64, u64) {
        self.adaptive_timeout.timeouts(self.now, &self.config)
    }

    /// Returns the minimum and maximum time that a replica without a leader waits before it starts
    /// the next election.
    pub(crate) fn candidate_timeouts(&self) -> (u64, u64) {
        // Every leader appends an entry at the start of its term, so the terms after that of the
        // last entry had no leader. The current term is not counted, because it may still get a
        // leader.
        let leaderless = self.term().saturating_sub(self.log.last().term).saturating_sub(1);
        let longest = self.config.election_timeout_max_us.saturating_mul(1 << leaderless.min(16));
        scaled_timeouts(&self.config, longest)
    }

    /// Returns the current minimum election timeout. A replica that has heard from a leader within
    /// this time refuses to elect another.
    pub(crate) fn min_election_timeout(&self) -> u64 {
        self.election_timeouts().0
    }

    /// Returns the current maximum election timeout. A leader that has not heard from a majority
    /// for this long steps down.
    pub(crate) fn max_election_timeout(&self) -> u64 {
        self.election_timeouts().1
    }

    /// Records the arrival of a message from the leader of the current term.
    pub(crate) fn record_leader_contact(&mut self) {
        if !self.has_adaptive_timeout() {
            return;
        }
        let heard = (self.term(), self.now);
        match self.adaptive_timeout.latest_leader_contact.replace(heard) {
            Some((term, at)) if term == self.term() => self.note_silence(self.now - at),
            before => self.adaptive_timeout.previous_leader_contact = before,
        }
    }

    /// Records a message from the leader of the earlier `term`. If its silence was short, that
    /// leader had merely stalled and was replaced unnecessarily.
    pub(crate) fn record_deposed_leader_contact(&mut self, term: Term) {
        if let Some(at) = self.adaptive_timeout.take_last_contact(term) {
            self.note_silence(self.now - at);
        }
    }

    /// Records that another node responded after a silence of this length. A silence longer than
    /// the largest possible election timeout is ignored: it indicates a node or network failure,
    /// which does not predict future delays.
    pub(crate) fn note_silence(&mut self, silence: u64) {
        if self.has_adaptive_timeout() && silence <= self.config.election_timeout_limit_us {
            self.adaptive_timeout.record_silence(self.now, silence);
        }
    }

    fn has_adaptive_timeout(&self) -> bool {
        self.config.election_timeout_limit_us > self.config.election_timeout_max_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::types::NodeId;

    #[test]
    fn timeout_grows_with_repeated_silences_and_resets_when_they_expire() {
        let config = Config::new(NodeId(1), 1);
        let mut adaptive_timeout = AdaptiveTimeout::default();
        let ms = |(min, max): (u64, u64)| (min / 1000, max / 1000);
        let mut now = 5_000_000;
        adaptive_timeout.record_silence(now, 60_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (200, 400));
        adaptive_timeout.record_silence(now, 100_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (200, 400), "once is not usual");
        adaptive_timeout.record_silence(now, 100_000);
        adaptive_timeout.record_silence(now, 50_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (300, 600));
        adaptive_timeout.record_silence(now, 700_000);
        adaptive_timeout.record_silence(now, 800_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (1_000, 2_000));
        // A silence still counts in the next window, and expires after that.
        now += WINDOW_US;
        adaptive_timeout.record_silence(now, 50_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (1_000, 2_000));
        now += WINDOW_US;
        adaptive_timeout.record_silence(now, 50_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now, &config)), (200, 400));
        // A silence also expires if no new samples arrive.
        adaptive_timeout.record_silence(now, 700_000);
        adaptive_timeout.record_silence(now, 700_000);
        assert_eq!(ms(adaptive_timeout.timeouts(now + 2 * WINDOW_US, &config)), (200, 400));
    }

    #[test]
    fn take_heard_returns_each_leaders_time_once() {
        let mut adaptive_timeout = AdaptiveTimeout {
            latest_leader_contact: Some((2, 900_000)),
            previous_leader_contact: Some((1, 300_000)),
            ..AdaptiveTimeout::default()
        };
        assert_eq!(adaptive_timeout.take_last_contact(1), Some(300_000));
        assert_eq!(
            adaptive_timeout.take_last_contact(1),
            None,
            "its next message tells nothing new"
        );
        assert_eq!(adaptive_timeout.take_last_contact(3), None);
        assert_eq!(adaptive_timeout.take_last_contact(2), Some(900_000));
    }
}
