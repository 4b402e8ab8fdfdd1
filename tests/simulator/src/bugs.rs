//! Deliberate bugs that can be enabled in the simulated components, such as the disks and process
//! startup. Bugs in the production code are injected as patches instead; see
//! [`mutants`](crate::mutants).

/// A bug that can be switched on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// Writes are acknowledged before they are synced.
    AckBeforeSync,
    /// Term and vote are lost in a crash, although they were synced.
    VoteNotSynced,
    /// Damage in the log counts as a torn tail.
    DamageForTear,
    /// If the newest files of the log are lost, the rest counts as the whole log.
    AbsenceIsFresh,
    /// Of two servers, only the one with the smaller id dials.
    OneDials,
    /// A server stands still while its log has no room for a line.
    LogWaits,
}

/// All these bugs with their names on the command line.
pub const BUGS: [(&str, Bug, &str); 6] = [
    ("vote-not-synced", Bug::VoteNotSynced, "term and vote do not survive a crash"),
    ("ack-before-sync", Bug::AckBeforeSync, "appends are acknowledged before fsync is done"),
    (
        "damage-for-tear",
        Bug::DamageForTear,
        "damage in the log is cut off like a torn write, and the server goes on as if whole",
    ),
    (
        "absence-is-fresh",
        Bug::AbsenceIsFresh,
        "what is left of a log whose newest files are lost is taken for all that it ever held",
    ),
    (
        "one-dials",
        Bug::OneDials,
        "a server with a larger id never dials, though the other one may not know of it",
    ),
    ("log-waits", Bug::LogWaits, "a server waits until its log has room for the next line"),
];

impl Bug {
    /// The bug with this name.
    pub fn named(name: &str) -> Option<Self> {
        BUGS.iter().find(|(known, ..)| *known == name).map(|(_, bug, _)| *bug)
    }
}
