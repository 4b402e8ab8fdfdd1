//! Simulates leaders that restart while sending a snapshot.
//!
//! After the restart, the leader may have a different file for the same index. A transfer must
//! therefore never resume beyond the bytes that the sender's current process has read.

use raft::{Index, NodeId};
use replica::control::Chunk;

use crate::event::Event;
use crate::faults::Fault;
use crate::rng::Rng;
use crate::world::World;

impl World {
    /// Checks a chunk that `host` has read for `peer`. After the first one, the power may fail for all
    /// but the receiver. The sender returns first, so that it is likely to lead again.
    pub(crate) fn mind_transfer(&mut self, host: usize, peer: NodeId, chunk: &Chunk) {
        let Some(process) = &mut self.hosts[host].process else { return };
        let (index, offset): (Index, u64) = (chunk.meta.index, chunk.offset);
        let end = process.ports.read_through.entry((peer, index)).or_default();
        let before = std::mem::replace(end, (offset + chunk.data.len() as u64).max(*end));
        if offset > before {
            let what = format!("h{host} sends {peer} that at {index} from {offset}, not {before}");
            return self.fail("a snapshot comes from one process", what);
        }
        let rng = &mut Rng::new(self.plan.seed, self.now);
        let may_crash = !self.healed && self.allowed.and(self.plan.faults).has(Fault::CrashAll);
        if may_crash && before == 0 && !chunk.done && rng.chance(250) {
            let at =
                self.now + rng.between(2, 6) * (2 * self.plan.network.latency + self.plan.sync);
            for other in (0..self.hosts.len()).filter(|it| self.homes.get(&peer) != Some(it)) {
                let down = if other == host { 1_000 } else { 2 * self.plan.election_max };
                self.queue.push(at, Event::Crash { host: other, down });
            }
        }
    }
}
