//! An alternative ending for some runs. At first only a majority of the voters recovers, and it
//! must serve requests before the remaining servers return.
//!
//! Every server in that majority must have all its data and agree on the membership. Otherwise the
//! cluster might legitimately need one of the absent servers.

use crate::ending::Stage;
use crate::faults::Fault;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

/// The majority must serve within this time, not counting a snapshot that makes progress: in some
/// runs, a round trip carries only 100 bytes.
const SERVES_WITHIN: Micros = 5_000_000;

impl World {
    /// Stops a minority of the voters until the others serve.
    pub(crate) fn keep_minority_away(&mut self) {
        let membership = &self.out.watch.membership.1;
        let mut voters: Vec<usize> =
            membership.voters().filter_map(|id| self.homes.get(&id).copied()).collect();
        let has_latest = |host: &usize| self.hosts[*host].disk.membership() == membership;
        // A disk that was slow may take seconds for a snapshot that it has begun.
        let transfers = |host: &usize| {
            let process = self.hosts[*host].process.as_ref();
            process.is_some_and(|process| !process.ports.chunks.is_empty())
        };
        let allowed = self.allowed.has(Fault::LateMinority)
            && voters.iter().all(has_latest)
            && !voters.iter().any(transfers)
            && voters.first().is_some_and(|host| self.is_of_settled_voters(*host))
            && !self.is_about_to_remove()
            && self.impaired() == 0;
        if !allowed {
            return;
        }
        self.ending.received.fill(0);
        let rng = &mut Rng::new(self.plan.seed, 22);
        for _ in 0..(voters.len() - 1) / 2 {
            let host = voters.swap_remove(rng.below(voters.len() as u64) as usize);
            self.out.watch.trace.note(|| format!("h{host} stays away"));
            self.crash(host, 1);
            self.ending.away.push(host);
        }
    }

    /// Waits until the majority serves. Then the others return.
    pub(crate) fn look_at_majority(&mut self) {
        for host in &self.hosts {
            let received = host.disk.arriving.as_ref().map_or(0, |(_, bytes)| bytes.len());
            let most = &mut self.ending.received[host.number];
            if received > *most {
                *most = received;
                self.ending.received_at = self.now;
            }
        }
        if self.now > self.ending.healed_at.max(self.ending.received_at) + SERVES_WITHIN {
            let away = &self.ending.away;
            let what = format!("5 s after healing, without the hosts {away:?}");
            return self.fail("a majority serves without the others", what);
        }
        let is_served = match &self.ending.stage {
            Stage::Probing(batches) if batches.iter().any(|batch| self.clients.is_out(*batch)) => {
                return;
            }
            Stage::Probing(batches) => batches.iter().all(|batch| self.is_served(*batch)),
            _ => false,
        };
        if is_served {
            self.out.watch.trace.note(|| "a majority serves".to_owned());
            self.ending.stage = Stage::Settling;
            self.ending.healed_at = self.now;
            for host in std::mem::take(&mut self.ending.away) {
                self.start(host);
            }
        } else if self.leader().is_some() {
            self.ending.stage = Stage::Probing(self.probe_members());
        }
    }
}
