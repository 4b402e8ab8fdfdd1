//! The states of a Redis handler, and how an outage, a restart of its node and a changed login
//! affect each. A handler can be in several states at once. For example, a RESP3 subscriber may
//! also block. The strictest rule wins.

/// An activity that a client has in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HandlerState {
    /// The client sends commands, and may have sent `WATCH`. Every handler is in this state.
    Commands,
    /// The client is between `MULTI` and `EXEC`.
    Queuing,
    /// The client's blocking command has not been answered yet.
    Blocked,
    /// The client's `XREAD` is waiting for changes under a prefix.
    Watching,
    /// The client has subscriptions or is waiting for its first.
    Subscribed,
    /// The client has a cache. It is told to flush the cache after a restart, and when its user's
    /// prefix changes.
    Tracking,
    /// The client has sent `MONITOR`.
    Monitoring,
    /// The client is receiving an RDB file.
    Syncing,
}

/// How a handler reacts to the lack of a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OnOutage {
    /// Requests wait, and get `LOADING` if the pause times out. See `outage.rs`.
    Pause,
    /// Like `Pause`, but an isolated port closes the connection. The client could not otherwise
    /// notice that it is cut off.
    CloseIfIsolated,
}

/// How a handler reacts to a restart of its node. A TLS connection always closes (see
/// `connection/draining.rs`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OnRestart {
    /// The connection continues in the next process, and its client notices nothing.
    Move,
    /// The connection closes, unless the handler leaves this state in time.
    Close,
}

/// How a handler reacts to a new login or a change to its user. Deleting a user closes all of its
/// connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OnLogin {
    /// The requests that have not run are checked again.
    CheckAgain,
    /// The connection closes if the user's prefix has changed, as its patterns would silently match
    /// other messages. It also closes if the user has lost access to a subscribed channel.
    CloseIfOtherPrefix,
    /// The connection closes if the user or its permissions have changed.
    CloseIfOtherUser,
    /// The connection closes unless the user may still run `SYNC`.
    CloseIfRestricted,
}

/// The rules for one state: a row of the table in `HandlerState::rules`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) outage: OnOutage,
    pub(super) restart: OnRestart,
    pub(super) login: OnLogin,
}

impl HandlerState {
    pub(super) const ALL: [Self; 8] = [
        Self::Commands,
        Self::Queuing,
        Self::Blocked,
        Self::Watching,
        Self::Subscribed,
        Self::Tracking,
        Self::Monitoring,
        Self::Syncing,
    ];

#[rustfmt::skip]
    pub(super) const fn rules(self) -> Rules {
        use {OnLogin::*, OnOutage::*, OnRestart::*};
        let (outage, restart, login) = match self {
            Self::Commands   => (Pause,           Move,  CheckAgain),
            Self::Queuing    => (Pause,           Close, CheckAgain),
            Self::Blocked    => (CloseIfIsolated, Move,  CheckAgain),
            Self::Watching   => (CloseIfIsolated, Close, CheckAgain),
            Self::Subscribed => (CloseIfIsolated, Move,  CloseIfOtherPrefix),
            Self::Tracking   => (Pause,           Move,  CheckAgain),
            Self::Monitoring => (Pause,           Close, CloseIfOtherUser),
            Self::Syncing    => (Pause,           Close, CloseIfRestricted),
        };
        Rules { outage, restart, login }
    }
}
