//! The counters of the load balancers' client ports, which a server passes on in its reports.
//!
//! Load balancers have no links to each other, but each dashboard charts the traffic of all of
//! them. The counters are not part of the list of load balancers, because they change with every
//! request.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::control::LbPort;
use model::limits::LB_SILENCE_TIMEOUT;

/// The latest counters of each load balancer process, and the time at which they arrived.
#[derive(Default, Debug)]
pub(super) struct LbPorts(BTreeMap<u64, (LbPort, Duration)>);

impl LbPorts {
    /// Stores a load balancer's counters. A relayed report can arrive after a newer direct one, in
    /// which case it is ignored.
    pub(super) fn record(&mut self, now: Duration, port: LbPort) {
        if self.0.get(&port.process).is_none_or(|(known, _)| known.uptime_ms < port.uptime_ms) {
            self.0.insert(port.process, (port, now));
        }
    }

    /// Forgets the load balancers that no longer report, and returns the counters of the others.
    pub(super) fn current(&mut self, now: Duration) -> impl Iterator<Item = LbPort> {
        self.0.retain(|_, (_, heard_at)| now < *heard_at + LB_SILENCE_TIMEOUT);
        self.0.values().map(|(port, _)| *port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_counters_are_kept_until_load_balancer_is_silent() {
        let port = |process, uptime_ms| LbPort { process, uptime_ms, ..LbPort::default() };
        let second = Duration::from_secs(1);
        let mut ports = LbPorts::default();
        ports.record(Duration::ZERO, port(1, 500));
        ports.record(second, port(1, 250));
        ports.record(second, port(2, 100));
        assert_eq!(Vec::from_iter(ports.current(second)), [port(1, 500), port(2, 100)]);
        assert_eq!(Vec::from_iter(ports.current(LB_SILENCE_TIMEOUT)), [port(2, 100)]);
    }
}
