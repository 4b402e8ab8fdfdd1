//! What keeps this server from executing requests.
//!
//! | obstacle | refused |
//! | --- | --- |
//! | it stops, or its data differ from those of the others | everything |
//! | its log cannot be written, or those of too many followers | writes, if it leads |
//! | it is cut off from the others | what would wait for a leader: see `cut_off.rs` |

mod cut_off;
pub(crate) mod progress;

use cluster::control::Trouble;
use model::response::refusal::Refusal;

use cut_off::CutOff;

/// The obstacles of this moment.
#[derive(Default)]
pub(crate) struct Obstacles {
    pub(crate) stopping: bool,
    pub(crate) trouble: Option<Trouble>,
    /// Why no majority can write its log, although this leader may.
    pub(crate) of_followers: Option<Trouble>,
    pub(crate) cut_off: CutOff,
}

impl Obstacles {
    /// The reply to all reads and writes, if none is executed.
    pub(crate) fn to_all(&self) -> Option<Refusal> {
        match self.trouble {
            Some(Trouble::DataDiffer) => Some(Refusal::DataDiffer),
            _ => self.stopping.then_some(Refusal::ShuttingDown),
        }
    }

    /// The reply to writes while the log cannot be written. A write that is proposed now might wait
    /// there until its deadline.
    pub(crate) fn to_writes(&self) -> Option<Refusal> {
        refusal_for(self.trouble?)
    }

    /// The reply to the writes of clients while this leader's log, or those of too many followers,
    /// cannot be written.
    #[inline]
    pub(crate) fn to_commits(&self) -> Option<Refusal> {
        self.to_writes().or_else(|| refusal_for(self.of_followers?))
    }
}

fn refusal_for(trouble: Trouble) -> Option<Refusal> {
    match trouble {
        Trouble::DiskFull | Trouble::OverQuota => Some(Refusal::DiskFull),
        Trouble::ReadOnly
        | Trouble::TooManyFiles
        | Trouble::NoMemory
        | Trouble::NoPermission
        | Trouble::DiskFails => Some(Refusal::NotLogged),
        Trouble::DataDiffer
        | Trouble::NoCheckpoint
        | Trouble::Repairing
        | Trouble::SlowDisk
        | Trouble::SlowCpu
        | Trouble::SlowNetwork => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_data_are_worse_than_a_stop_and_a_full_disk_serves_reads() {
        let mut obstacles = Obstacles::default();
        assert_eq!((obstacles.to_all(), obstacles.to_writes()), (None, None));
        obstacles.trouble = Some(Trouble::DiskFull);
        assert_eq!((obstacles.to_all(), obstacles.to_writes()), (None, Some(Refusal::DiskFull)));
        obstacles.stopping = true;
        assert_eq!(obstacles.to_all(), Some(Refusal::ShuttingDown));
        // A client would come back to a server that is only restarted.
        obstacles.trouble = Some(Trouble::DataDiffer);
        assert_eq!(obstacles.to_all(), Some(Refusal::DataDiffer));
    }
}
