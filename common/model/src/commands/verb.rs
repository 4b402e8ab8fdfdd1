//! The commands that a connection answers itself, as it keeps their state.

use crate::operation::TopicKind;

/// What a connection does with a command, instead of sending it to a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "each has the name of its command")]
pub enum Verb {
    Auth,
    /// `CLIENT CACHING`, `GETREDIR` and `TRACKINGINFO`.
    Caching,
    Client,
    Command,
    Discard,
    Echo,
    Exec,
    Hello,
    /// A server answers it, and the connection adds the fields of its own node.
    Info,
    Monitor,
    Multi,
    /// A command about the node or its clients, such as `SLOWLOG GET`.
    Node,
    Ping,
    Quit,
    /// `READONLY` and `READWRITE`. They change nothing, as every node serves all commands.
    ReadMode,
    Replconf,
    /// `CLIENT REPLY`.
    Reply,
    Reset,
    /// `CONFIG RESETSTAT`. A server runs it, and then the node of the connection.
    ResetStats,
    Select,
    Subscribe(TopicKind),
    Sync,
    /// `CLIENT TRACKING`.
    Tracking,
    Unsubscribe(TopicKind),
    Unwatch,
    Watch,
}
