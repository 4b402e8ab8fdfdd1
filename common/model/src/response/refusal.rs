//! Why a request has no usual answer, and what its sender may do about it.

/// The reason why a request has no usual answer.
///
/// | refusal | may have been executed | send it again |
/// | --- | --- | --- |
/// | `NoLeader`, `ShuttingDown`, `DiskFull`, `NotLogged`, `DataDiffer` | no | to another server |
/// | `Busy` | no | to the same server |
/// | `SessionUnknown` | no | in another session |
/// | `TooManySessions` | no | without a session |
/// | `OutcomeUnknown` | yes | with the same ids |
/// | `SessionOver` | yes | no: it could take effect twice |
/// | `TooLarge`, `OutOfMemory`, `ReplyTooLarge`, `NotUpgraded` | as the answer says | no: the answer would be the same |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// No leader has answered in time.
    NoLeader,
    /// The node stops.
    ShuttingDown,
    /// The leader's disk is full.
    DiskFull,
    /// The leader cannot write its log for another reason.
    NotLogged,
    /// The server's data differ from those of the others.
    DataDiffer,
    /// Too many requests are waiting.
    Busy,
    /// The write's session is not open.
    SessionUnknown,
    /// The write would open a session, and there is no room for another one.
    TooManySessions,
    /// The write may or may not have taken effect.
    OutcomeUnknown,
    /// The write's session is not open, but an earlier sending of the write may have taken effect.
    SessionOver,
    /// The value is over the limit.
    TooLarge,
    /// The server has no memory left for the item.
    OutOfMemory,
    /// The requested values do not fit into one answer.
    ReplyTooLarge,
    /// A server of the cluster has a program without transactions.
    NotUpgraded,
}

impl Refusal {
    /// Whether the request was not executed, for a reason that a working leader ends. A leader that
    /// cannot write its log needs an operator.
    pub fn is_outage(self) -> bool {
        self.can_be_repeated() && !matches!(self, Refusal::DiskFull | Refusal::NotLogged)
    }

    /// Whether the request was certainly not executed, and may succeed if it is sent again.
    pub fn can_be_repeated(self) -> bool {
        match self {
            Refusal::NoLeader
            | Refusal::ShuttingDown
            | Refusal::DiskFull
            | Refusal::NotLogged
            | Refusal::DataDiffer
            | Refusal::Busy
            | Refusal::SessionUnknown
            | Refusal::TooManySessions => true,
            Refusal::OutcomeUnknown
            | Refusal::SessionOver
            | Refusal::TooLarge
            | Refusal::OutOfMemory
            | Refusal::ReplyTooLarge
            | Refusal::NotUpgraded => false,
        }
    }
}
