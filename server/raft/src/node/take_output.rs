//! The end of a turn. The results of all its inputs come out together, so that they are batched.

use super::{Node, Role};
use crate::interface::output::{Output, Persist};
use crate::interface::types::{Index, Payload, Time};

impl<P: Payload> Node<P> {
    /// Appends the output of this turn to `out`. The driver has emptied the buffers of `out`, and
    /// keeps them. Appends are batched here, and reads share a round.
    ///
    /// If `out.persist` is still occupied, or the driver has set `out.holds_batch`, no further batch
    /// comes out, and no snapshot tasks, which must not overtake it. So a driver that writes one
    /// batch at a time receives everything that comes meanwhile as the next batch.
    pub fn take_output(&mut self, now: Time, out: &mut Output<P>) {
        self.advance(now);
        self.acknowledge();
        self.forward_reads();
        self.begin_read_round();
        self.replicate();
        self.tell_readers();
        if out.persist.is_none() && !(out.holds_batch && self.has_batch()) {
            self.persist(out);
            out.snapshots.append(&mut self.out.snapshots);
        }
        let applicable = self.applicable();
        if applicable > self.applied {
            self.log.copy(self.applied + 1, applicable, &mut out.committed);
            self.applied = applicable;
        }
        self.log.trim_cache(self.applied, self.supplied());
        out.send.append(&mut self.out.send);
        out.reads.append(&mut self.out.reads);
        out.reads_failed.append(&mut self.out.reads_failed);
        out.fetch.append(&mut self.out.fetch);
        out.events.append(&mut self.out.events);
    }

    /// Whether `take_output` would produce anything now, if `out.persist` is free.
    pub fn has_output(&self) -> bool {
        self.has_batch() || !self.out.snapshots.is_empty() || self.has_output_beside_batch()
    }

    /// Whether `take_output` would produce anything now, while no batch can come out. Output
    /// that waits for that does not count. Otherwise a driver that continues while there is
    /// output would never end.
    pub fn has_output_beside_batch(&self) -> bool {
        !self.out.is_empty_beside_snapshots()
            || self.applicable() > self.applied
            || self.acknowledgement_due()
            || self.forward_due()
            || self.read_round_due()
            || self.supply_due()
            || self.readers_due()
    }

    /// The last index that this replica has to send to nobody.
    fn supplied(&self) -> Index {
        let Role::Leader(leader) = &self.role else { return Index::MAX };
        leader.peers.iter().map(|peer| peer.matched).min().unwrap_or(Index::MAX)
    }

    fn has_batch(&self) -> bool {
        let persisted = self.log.persisted();
        let waits =
            matches!(&self.role, Role::Leader(leader) if leader.syncs_with_append(persisted));
        (self.log.has_unpersisted() && !waits) || self.ballot.persisted != self.ballot.current
    }

    fn persist(&mut self, out: &mut Output<P>) {
        if self.has_batch() {
            let hard_changed = self.ballot.persisted != self.ballot.current;
            let batch = self.log.take_batch(self.ballot.current, hard_changed);
            out.persist = Some(Persist { commit: self.commit, ..batch });
            self.ballot.persisted = self.ballot.current;
        }
    }

    /// The last index that may be applied. On a leader, this is the commit index: a majority has
    /// these entries durably, though perhaps not yet its own disk. On others, the entries must also
    /// be durable here.
    fn applicable(&self) -> Index {
        match self.role {
            _ if self.is_installing() => self.applied,
            Role::Leader(_) => self.commit,
            Role::Follower(_) | Role::Candidate(_) => self.commit.min(self.log.durable()),
        }
    }
}
