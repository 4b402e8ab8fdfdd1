//! Checks that servers detect corrupt data only in runs that flip bits in memory. Servers repair
//! such data automatically, which would hide a bug in any other run.

use storage::keystore_file::WriteError;

use crate::faults::Fault;
use crate::world::World;

impl World {
    /// Checks that a server does not take its data for different from the others', after a turn.
    pub(crate) fn check_digest(&mut self, host: usize) {
        if self.hosts[host].disk.wants_refetch && !self.plan.faults.has(Fault::MemoryRot) {
            self.fail("replicas have equal digests", format!("h{host} is to fetch all data anew"));
        }
    }

    /// Checks why a server has failed to write a checkpoint.
    pub(crate) fn check_write_error(&mut self, host: usize, error: &WriteError) {
        if matches!(error, WriteError::Contents { .. }) && !self.plan.faults.has(Fault::MemoryRot) {
            self.fail("a checkpoint has the state after its entry", format!("h{host}: {error}"));
        }
    }
}
