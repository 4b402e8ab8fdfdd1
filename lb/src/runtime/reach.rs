//! Tells the client port when its clients should look for another load balancer.

use std::sync::Arc;
use std::time::Duration;

use frontend::{Counters, Isolation, MAX_PAUSE, PortConfig, Reach};

use super::sentinel::Sentinel;
use crate::balancer::Balancer;
use crate::routing::Routes;

/// After this time without a way to a leader, other load balancers are worth a try. An election is
/// shorter.
const ISOLATED_AFTER: Duration = Duration::from_secs(3);

/// The other load balancers that this one knows of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Others {
    None,
    /// Its clients may or may not have their addresses.
    Plain,
    /// They are sentinels, as this one is. So clients find them.
    Sentinels,
}

pub(super) struct ReachWatch {
    isolation: Isolation,
    counters: Arc<Counters>,
    had_leader_at: Duration,
    /// As they were then.
    others: Others,
}

impl ReachWatch {
    pub(super) fn new(config: &PortConfig) -> Self {
        ReachWatch {
            isolation: config.isolation.clone(),
            counters: config.counters.clone(),
            had_leader_at: Duration::ZERO,
            others: Others::None,
        }
    }

    /// Takes what the balancer and its sentinel know now.
    pub(super) fn update(
        &mut self,
        now: Duration,
        routes: &Routes,
        balancer: &Balancer,
        sentinel: Option<&Sentinel>,
    ) {
        let reach = if routes.leader.is_some() || !routes.servers.is_empty() {
            self.had_leader_at = now;
            self.others = match sentinel.is_some_and(Sentinel::has_others) {
                true => Others::Sentinels,
                false if balancer.other_balancers().next().is_some() => Others::Plain,
                false => Others::None,
            };
            Reach::Leader
        } else {
            let is_cut_off = match sentinel.filter(|_| self.others == Others::Sentinels) {
                Some(sentinel) => sentinel.names_no_master(),
                None => now >= self.had_leader_at + ISOLATED_AFTER && !balancer.shares_outage(),
            };
            self.reach(now - self.had_leader_at, is_cut_off)
        };
        if self.isolation.set(reach, &self.counters) && reach != Reach::Leader {
            let whom =
                if reach == Reach::OthersMay { "clients" } else { "waiters and subscribers" };
            tracing::info!("still no leader: Redis's {whom} are sent to look for another node");
        }
    }

    fn reach(&self, without_leader: Duration, is_cut_off: bool) -> Reach {
        match self.others {
            Others::Sentinels if is_cut_off => Reach::OthersMay,
            Others::Plain if is_cut_off => Reach::Nothing,
            // Until then they would only come back, and a subscriber could miss messages meanwhile.
            _ if without_leader >= MAX_PAUSE => Reach::Nothing,
            Others::Sentinels | Others::Plain | Others::None => Reach::Leader,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_sent_away_the_sooner_the_better_they_can_find_another() {
        for (others, expected) in [
            (Others::None, [Reach::Leader, Reach::Leader, Reach::Nothing]),
            (Others::Plain, [Reach::Leader, Reach::Nothing, Reach::Nothing]),
            (Others::Sentinels, [Reach::Leader, Reach::OthersMay, Reach::OthersMay]),
        ] {
            let watch = ReachWatch { others, ..ReachWatch::new(&PortConfig::default()) };
            let after = |s| watch.reach(Duration::from_secs(s), s >= 3);
            assert_eq!([2, 3, 50].map(after), expected);
            let shared = [3, 50].map(|s| watch.reach(Duration::from_secs(s), false));
            assert_eq!(shared, [Reach::Leader, Reach::Nothing]);
        }
    }
}
