//! The clocks of the nodes, compared with that of this machine.

use super::Finding;

/// Clocks may differ by this much. They are compared by whole seconds.
const CLOCK_MS: i64 = 1000;

/// What a node says about its clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Clock {
    /// By how many milliseconds it is at least ahead of this machine's; negative: behind.
    ahead_ms: i64,
}

impl Clock {
    /// From the `stats` of a node, which were read between two moments of this machine's clock.
    pub(super) fn of(stats: &[(String, String)], sent_ms: u64, answered_ms: u64) -> Clock {
        let number = |wanted: &str| {
            let found = stats.iter().find(|(name, _)| name == wanted);
            found.and_then(|(_, value)| value.parse::<i64>().ok())
        };
        // A server shows the cluster's time, and how far its own clock is from that.
        let own_ahead_ms = number("clock_ahead_ms").unwrap_or(0);
        let cluster_ahead_ms = number("clock_behind_ms").map(|it| it.saturating_sub(own_ahead_ms));
        let ahead_ms = number("time").map_or(0, |time_s| {
            let from = time_s.saturating_mul(1000).saturating_sub(cluster_ahead_ms.unwrap_or(0));
            let (late, early) = (from - answered_ms.cast_signed(), from - sent_ms.cast_signed());
            late.max(0) + early.saturating_add(999).min(0)
        });
        Clock { ahead_ms }
    }
}

/// Compares the clocks of all nodes that have answered.
pub(super) fn compare(clocks: &[(&str, Clock)]) -> Option<Finding> {
    const ABOUT: &str = "clock";
    if clocks.is_empty() {
        return None;
    }
    let wrong = clocks.iter().filter(|(_, clock)| clock.ahead_ms.abs() >= CLOCK_MS);
    let wrong: Vec<_> = wrong
        .map(|(name, Clock { ahead_ms })| {
            let way = if *ahead_ms > 0 { "ahead" } else { "behind" };
            format!("that of {name} is {} s {way}", ahead_ms.abs() / 1000)
        })
        .collect();
    Some(match wrong.is_empty() {
        true => Finding::ok(ABOUT, "all clocks agree, to the second"),
        false => Finding::problem(
            ABOUT,
            format!("the clocks differ from this machine's: {}", wrong.join(", ")),
            "let chrony or systemd-timesyncd set the clocks of all hosts: items expire by them",
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::super::State;
    use super::*;

    fn clock(stats: &[(&str, i64)], sent_ms: u64) -> Clock {
        let stats: Vec<_> = stats.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect();
        Clock::of(&stats, sent_ms, sent_ms + 1)
    }

    #[test]
    fn clocks_differ_only_if_the_whole_seconds_prove_it() {
        let ahead_ms = |time_s, sent_ms| clock(&[("time", time_s)], sent_ms).ahead_ms;
        assert_eq!([ahead_ms(5, 5_900), ahead_ms(5, 6_000), ahead_ms(9, 5_900)], [0, -1, 3_099]);
        let at = |ahead_ms| Clock { ahead_ms };
        assert_eq!(compare(&[("srv-1", at(0)), ("srv-2", at(-999))]).unwrap().state, State::Ok);
        let wrong = compare(&[("srv-1", at(0)), ("srv-2", at(-3_100))]).unwrap();
        assert_eq!(wrong.state, State::Problem);
        assert!(wrong.what.ends_with("that of srv-2 is 3 s behind"), "{wrong:?}");
        assert_eq!(compare(&[]), None);
    }

    #[test]
    fn a_server_is_judged_by_its_own_clock_and_not_by_the_time_of_the_cluster() {
        let ahead_s = |time, behind, ahead| {
            let stats = [("time", time), ("clock_behind_ms", behind), ("clock_ahead_ms", ahead)];
            clock(&stats, 100_000).ahead_ms / 1000
        };
        assert_eq!([ahead_s(100, 0, 0), ahead_s(160, 60_000, 0)], [0, 0]);
        assert_eq!([ahead_s(100, 60_000, 0), ahead_s(100, 0, 60_000)], [-59, 59]);
    }
}
