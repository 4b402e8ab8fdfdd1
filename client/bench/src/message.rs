//! Protocol-independent request and reply types for the load generator.

/// The kind of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Get,
    Set,
    Delete,
}

/// A request template. The key is inserted between each pair of adjacent parts.
pub(super) type Template = Vec<Vec<u8>>;

/// The outcome of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reply<'a> {
    Stored,
    /// The key no longer exists.
    Deleted,
    Hit,
    Miss,
    /// The server replied with this error line.
    Refused(&'a [u8]),
}

/// The result of one step of the reply scanner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step<'a> {
    /// A complete reply.
    Reply(Reply<'a>),
    /// More bytes are needed.
    More,
    /// The input is not a valid reply.
    Garbage,
}
