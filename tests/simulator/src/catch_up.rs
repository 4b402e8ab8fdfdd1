//! Checks that a server which reports being in sync has every entry that was committed before it
//! started.

use raft::Index;
use replica::control::progress::StartupStep;
use replica::requests::Node;

use crate::oracle::Violation;

/// What one process must have, and whether it has said so.
#[derive(Default)]
pub(crate) struct CatchUp {
    needed: Index,
    is_reported: bool,
}

impl CatchUp {
    pub(crate) fn to(needed: Index) -> Self {
        CatchUp { needed, is_reported: false }
    }

    pub(crate) fn note(&mut self, step: &StartupStep) {
        self.is_reported |= matches!(step, StartupStep::Voter { .. } | StartupStep::Standby { .. });
    }

    pub(crate) fn check(&self, node: &Node) -> Result<(), Violation> {
        if !self.is_reported || node.commit() >= self.needed {
            return Ok(());
        }
        let what = format!("{} has {} of {} entries", node.id(), node.commit(), self.needed);
        Err(Violation::new("a server that says it is in sync has caught up", what))
    }
}
