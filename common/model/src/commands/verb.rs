//! The commands that a connection answers itself, as it keeps their state.

use crate::operation::TopicKind;

/// What a connection does with a command, instead of sending it to a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "each has the name of its command")]
pub enum Verb {
    Auth,
    Client,
    Command,
    Discard,
    Echo,
    Exec,
    Hello,
    Multi,
    Ping,
    Quit,
    Reset,
    Select,
    Subscribe(TopicKind),
    Unsubscribe(TopicKind),
    Unwatch,
    Watch,
}
