//! The kinds of faults that the simulator injects. Each can be disabled individually.

use std::fmt;
use std::str::FromStr;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Fault {
    /// Messages are lost.
    Loss,
    /// Some messages take a second, and arrive in a later term.
    Delay,
    /// Messages of a link arrive in another order.
    Reorder,
    /// Messages are duplicated.
    Duplicate,
    /// Two groups of hosts cannot reach each other.
    Partition,
    /// Some hosts can send but not receive, or the reverse.
    OneWay,
    /// The leader is cut off from all other servers, but not from clients.
    IsolateLeader,
    /// Two groups are separated, except for one host that reaches both.
    Bridge,
    /// Links between servers break. Forwarded requests on them are lost, and some servers believe
    /// that their leader has ended.
    LinkLoss,
    /// A host crashes: writes that were not synced are lost or torn.
    Crash,
    /// The leader crashes, also between the parts of a series.
    CrashLeader,
    /// All hosts crash at once, as in a power cut.
    CrashAll,
    /// fsync and chunks of snapshots take up to half a second, and reading a snapshot back up to 12
    /// seconds. Meanwhile, leaders change and transfers begin anew.
    SlowSync,
    /// fsync fails; the process ends, as it must.
    FailingSync,
    /// The disk has no room for the log, checkpoints and snapshots.
    DiskFull,
    /// Monotonic clocks run too fast or too slowly, by up to 30%, or 10% in runs with leases.
    Drift,
    /// Wall clocks jump, back too.
    WallJump,
    /// A host stands still for a while.
    Pause,
    /// The leader stands still for a while, often at the worst moment: after its question whether it
    /// still leads has left.
    PauseLeader,
    /// Leadership is handed over.
    Transfer,
    /// Servers are removed, and return as new ones.
    Churn,
    /// A disk is lost, and its host returns as a new server.
    Wipe,
    /// Bits of a log or a checkpoint rot, on so few servers at a time that the others have all
    /// data. The server notices when it reads them, and repairs itself from the others.
    BitRot,
    /// A server campaigns without a reason.
    Campaign,
    /// Load balancers form the cluster, and die with or without their memory. Their messages are
    /// lost.
    LbLoss,
    /// Bits rot on any number of servers. Data may be lost for good, but no answer may be wrong.
    RotAnywhere,
    /// A bit flips in an item in memory. The server notices when the item is written again and the
    /// replicas compare their data, or when a checkpoint is written.
    MemoryRot,
    /// Some hosts cannot reach a load balancer, or the reverse.
    LbCut,
    /// The leader removes voters that are silent for a few seconds. Two must always remain. Such runs
    /// have no bit rot, because the simulator could not ensure that a majority of the remaining
    /// voters has all data.
    DeadAfter,
    /// A load balancer and the leader cannot reach each other for seconds. All others reach both.
    LbLeaderCut,
    /// A disk is reset to its state at an earlier stop, while the other servers know a later
    /// incarnation of its folder.
    Rollback,
    /// A stopped server loses files of its log, or gets older ones, on so few servers at a time
    /// that the others have all data.
    LostFiles,
    /// A server is asked to stop.
    Stop,
    /// A disk reports a write as synced, but has not stored it, or has stored it in another place.
    /// This happens on so few servers at a time that the others have all data.
    LostWrites,
    /// At the end, some servers return only when the others serve.
    LateMinority,
    /// A server has too many open files. It can open no more for a while. It can neither write
    /// checkpoints nor read old entries or checkpoints for others, and must not mistake that for
    /// damage.
    NoFiles,
    /// The cluster is upgraded from the previous release, and servers go back while they may.
    Upgrade,
    /// A follower crashes, and again soon after it has returned.
    CrashAgain,
    /// The machine of a leader fails step by step: its disk, its network, then all of it.
    DyingLeader,
    /// Crowds of clients send large requests at once, and do not wait for the answers.
    GreedyClients,
    /// A server is away for up to a minute, and may then be unable to take a snapshot for minutes.
    LongAbsence,
    /// The cluster's settings or the options of servers change, often just before the leader dies.
    Configure,
    /// The leader is cut off and replaced. Load balancers still reach it, and hear of that late.
    DeposedLeader,
    /// A majority of the servers crashes for some seconds, and the leader does not.
    LoneLeader,
    /// The link between the two regions is cut, for longer than a voter may be silent.
    RegionCut,
    /// An operator moves the voters to the other region, and may give up halfway. Leaders are cut off amid its steps.
    Switchover,
    /// The servers start from the log of an old release, whose end may be uncommitted.
    OldLog,
}

/// Every kind, in order of declaration.
pub const ALL_FAULTS: [Fault; 47] = [
    Fault::Loss,
    Fault::Delay,
    Fault::Reorder,
    Fault::Duplicate,
    Fault::Partition,
    Fault::OneWay,
    Fault::IsolateLeader,
    Fault::Bridge,
    Fault::LinkLoss,
    Fault::Crash,
    Fault::CrashLeader,
    Fault::CrashAll,
    Fault::SlowSync,
    Fault::FailingSync,
    Fault::DiskFull,
    Fault::Drift,
    Fault::WallJump,
    Fault::Pause,
    Fault::PauseLeader,
    Fault::Transfer,
    Fault::Churn,
    Fault::Wipe,
    Fault::BitRot,
    Fault::Campaign,
    Fault::LbLoss,
    Fault::RotAnywhere,
    Fault::MemoryRot,
    Fault::LbCut,
    Fault::DeadAfter,
    Fault::LbLeaderCut,
    Fault::Rollback,
    Fault::LostFiles,
    Fault::Stop,
    Fault::LostWrites,
    Fault::LateMinority,
    Fault::NoFiles,
    Fault::Upgrade,
    Fault::CrashAgain,
    Fault::DyingLeader,
    Fault::GreedyClients,
    Fault::LongAbsence,
    Fault::Configure,
    Fault::DeposedLeader,
    Fault::LoneLeader,
    Fault::RegionCut,
    Fault::Switchover,
    Fault::OldLog,
];

impl Fault {
    /// Whether it happens at certain moments. The others last for the whole run.
    pub fn is_event(self) -> bool {
        use Fault::{DeadAfter, Delay, Duplicate, LateMinority, Loss, OldLog, Reorder};
        !matches!(self, Loss | Delay | Reorder | Duplicate | DeadAfter | LateMinority | OldLog)
    }

    /// Whether it changes the membership.
    pub fn changes_members(self) -> bool {
        use Fault::{BitRot, Churn, DeadAfter, LostFiles, LostWrites, Rollback, Wipe};
        matches!(self, Churn | Wipe | BitRot | DeadAfter | Rollback | LostFiles | LostWrites)
    }

    /// Whether it needs load balancers.
    pub fn needs_lb(self) -> bool {
        let at_lbs =
            matches!(self, Fault::LbLoss | Fault::LbCut | Fault::LbLeaderCut | Fault::RotAnywhere);
        at_lbs || self == Fault::DeposedLeader || self.changes_members()
    }

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Fault::Loss => "loss",
            Fault::Delay => "delay",
            Fault::Reorder => "reorder",
            Fault::Duplicate => "duplicate",
            Fault::Partition => "partition",
            Fault::OneWay => "one-way",
            Fault::IsolateLeader => "isolate-leader",
            Fault::Bridge => "bridge",
            Fault::LinkLoss => "link-loss",
            Fault::Crash => "crash",
            Fault::CrashLeader => "crash-leader",
            Fault::CrashAll => "crash-all",
            Fault::SlowSync => "slow-sync",
            Fault::FailingSync => "failing-sync",
            Fault::DiskFull => "disk-full",
            Fault::Drift => "drift",
            Fault::WallJump => "wall-jump",
            Fault::Pause => "pause",
            Fault::PauseLeader => "pause-leader",
            Fault::Transfer => "transfer",
            Fault::Churn => "churn",
            Fault::Wipe => "wipe",
            Fault::BitRot => "bit-rot",
            Fault::Campaign => "campaign",
            Fault::LbLoss => "lb-loss",
            Fault::RotAnywhere => "rot-anywhere",
            Fault::MemoryRot => "memory-rot",
            Fault::LbCut => "lb-cut",
            Fault::DeadAfter => "dead-after",
            Fault::LbLeaderCut => "lb-leader-cut",
            Fault::Rollback => "rollback",
            Fault::LostFiles => "lost-files",
            Fault::Stop => "stop",
            Fault::LostWrites => "lost-writes",
            Fault::LateMinority => "late-minority",
            Fault::NoFiles => "no-files",
            Fault::Upgrade => "upgrade",
            Fault::CrashAgain => "crash-again",
            Fault::DyingLeader => "dying-leader",
            Fault::GreedyClients => "greedy-clients",
            Fault::LongAbsence => "long-absence",
            Fault::Configure => "configure",
            Fault::RegionCut => "region-cut",
            Fault::Switchover => "switchover",
            Fault::LoneLeader => "lone-leader",
            Fault::DeposedLeader => "deposed-leader",
            Fault::OldLog => "old-log",
        }
    }
}

/// A set of kinds.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct FaultSet(u64);

impl FaultSet {
    /// No faults.
    pub const NONE: FaultSet = FaultSet(0);
    /// Every kind.
    pub const ALL: FaultSet = FaultSet((1 << ALL_FAULTS.len()) - 1);

    /// Whether it contains `fault`.
    pub fn has(self, fault: Fault) -> bool {
        self.0 & (1 << fault as u8) != 0
    }

    /// Adds `fault`.
    #[must_use]
    pub fn with(self, fault: Fault) -> Self {
        FaultSet(self.0 | 1 << fault as u8)
    }

    /// Removes `fault`.
    #[must_use]
    pub fn without(self, fault: Fault) -> Self {
        FaultSet(self.0 & !(1 << fault as u8))
    }

    /// The faults in both sets.
    #[must_use]
    pub fn and(self, other: FaultSet) -> Self {
        FaultSet(self.0 & other.0)
    }

    /// Its kinds, in order of declaration.
    pub fn iter(self) -> impl Iterator<Item = Fault> {
        ALL_FAULTS.into_iter().filter(move |fault| self.has(*fault))
    }
}

impl fmt::Display for FaultSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == FaultSet::NONE {
            return f.write_str("none");
        }
        for (position, fault) in self.iter().enumerate() {
            if position > 0 {
                f.write_str(",")?;
            }
            f.write_str(fault.name())?;
        }
        Ok(())
    }
}

impl fmt::Debug for FaultSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for FaultSet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "none" => return Ok(FaultSet::NONE),
            "all" => return Ok(FaultSet::ALL),
            _ => {}
        }
        text.split(',').try_fold(FaultSet::NONE, |set, name| {
            let fault = ALL_FAULTS.into_iter().find(|fault| fault.name() == name);
            fault.map(|fault| set.with(fault)).ok_or_else(|| {
                let names: Vec<_> = ALL_FAULTS.iter().map(|fault| fault.name()).collect();
                format!("`{name}` is no kind of fault; there are: none, all, {}", names.join(", "))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_sets_round_trip_through_text() {
        for (position, fault) in ALL_FAULTS.into_iter().enumerate() {
            assert_eq!(fault as usize, position);
        }
        let set = FaultSet::NONE.with(Fault::Crash).with(Fault::Loss);
        assert_eq!(set.to_string(), "loss,crash");
        assert_eq!("loss,crash".parse(), Ok(set));
        assert_eq!("all".parse(), Ok(FaultSet::ALL));
        assert_eq!("none".parse(), Ok(FaultSet::NONE));
        assert!("lost".parse::<FaultSet>().is_err());
        assert_eq!(FaultSet::ALL.iter().count(), ALL_FAULTS.len());
    }
}
