//! The errors of servers that cannot answer a request as usual, and what each says about it.
//!
//! For example, `SERVER_ERROR busy, not executed` says that the same server may execute the request
//! in a moment. A forwarder then sends it again, and a client of the binary protocol gets a status
//! that tells it to do so. Both look it up here ([`Fate::of`]).
//!
//! For clients of other authors, there is a simpler rule: after an error that ends with `not
//! executed`, the request can be repeated; after `outcome unknown`, the write may have taken effect.

/// What has become of a request that was answered with a `SERVER_ERROR`.
///
/// | fate | may have been executed | send it again |
/// | --- | --- | --- |
/// | `NotExecuted` | no | to another server |
/// | `Busy` | no | to the same server |
/// | `SessionUnknown` | no | in another session |
/// | `NoMoreSessions` | no | without a session |
/// | `Unknown` | yes | with the same ids |
/// | `SessionOver` | yes | no: it could take effect twice |
/// | `TooLarge`, `NoMemory`, `ReplyTooLarge` | as the answer says | no: the answer would be the same |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// This server cannot execute it now.
    NotExecuted,
    /// Too many requests are waiting.
    Busy,
    /// Its session is not open.
    SessionUnknown,
    /// It would open a session, and there is no room for another one.
    NoMoreSessions,
    /// Nobody knows yet whether it was executed.
    Unknown,
    /// The same, and its session is not open any more.
    SessionOver,
    /// Its value is over the limit.
    TooLarge,
    /// There is no memory for its value.
    NoMemory,
    /// The requested values do not fit into one answer.
    ReplyTooLarge,
}

/// The beginning of the lines with these errors.
pub(super) const SERVER_ERROR: &[u8] = b"SERVER_ERROR ";

macro_rules! server_errors {
    ($($(#[$doc:meta])* $name:ident $text:literal $fate:ident)*) => {
        $($(#[$doc])* pub const $name: &str = concat!("SERVER_ERROR ", $text);)*

        /// The texts after `SERVER_ERROR`.
        const ERRORS: &[(&str, Fate)] = &[$(($text, Fate::$fate)),*];
    };
}

server_errors! {
    /// The request was certainly not executed, and can be repeated.
    NO_LEADER "no leader, not executed" NotExecuted
    /// The server stops.
    SHUTTING_DOWN "shutting down, not executed" NotExecuted
    /// The leader's disk is full.
    DISK_FULL "disk full, not executed" NotExecuted
    /// The leader cannot write its log for another reason.
    NOT_LOGGED "log cannot be written, not executed" NotExecuted
    /// The server's data differ from those of the others.
    DATA_DIFFER "this server repairs its data, not executed" NotExecuted
    /// Too many requests are waiting.
    BUSY "busy, not executed" Busy
    /// The write's session is not open. The client should use another one.
    SESSION_UNKNOWN "session unknown, not executed" SessionUnknown
    /// All sessions are in use, and there is no room for another one.
    TOO_MANY_SESSIONS "too many sessions, not executed" NoMoreSessions
    /// The write may or may not have taken effect.
    UNKNOWN "timeout, outcome unknown" Unknown
    /// The write's session is not open, but an earlier sending of the write may have taken effect.
    SESSION_OVER "session unknown, outcome unknown" SessionOver
    /// The value is over the limit.
    TOO_LARGE "object too large for cache" TooLarge
    /// The server has no memory left for the item.
    OUT_OF_MEMORY "out of memory storing object" NoMemory
    /// The requested values do not fit into one answer.
    REPLY_TOO_LARGE "out of memory writing get response" ReplyTooLarge
}

/// The ends of texts that a newer version may have, by the rule for all clients.
const ENDS: &[(&str, Fate)] =
    &[("not executed", Fate::NotExecuted), ("outcome unknown", Fate::Unknown)];

impl Fate {
    /// What a whole line says about its request. `None` if it is no error, or says nothing about it.
    pub fn of_line(line: &[u8]) -> Option<Fate> {
        Fate::of(line.strip_prefix(SERVER_ERROR)?)
    }

    /// Whether the request was certainly not executed, and can be sent again.
    pub fn can_be_repeated(self) -> bool {
        match self {
            Fate::NotExecuted | Fate::Busy | Fate::SessionUnknown | Fate::NoMoreSessions => true,
            Fate::Unknown
            | Fate::SessionOver
            | Fate::TooLarge
            | Fate::NoMemory
            | Fate::ReplyTooLarge => false,
        }
    }

    /// The meaning of the text after `SERVER_ERROR`. `None` if the text says nothing about it.
    pub fn of(text: &[u8]) -> Option<Fate> {
        let known = ERRORS.iter().find(|(known, _)| known.as_bytes() == text);
        let newer = || ENDS.iter().find(|(end, _)| text.ends_with(end.as_bytes()));
        known.or_else(newer).map(|(_, fate)| *fate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_text_says_the_same_as_its_fate() {
        for (text, fate) in ERRORS {
            let by_end = match fate {
                Fate::NotExecuted | Fate::Busy | Fate::SessionUnknown | Fate::NoMoreSessions => {
                    Some(Fate::NotExecuted)
                }
                Fate::Unknown | Fate::SessionOver => Some(Fate::Unknown),
                Fate::TooLarge | Fate::NoMemory | Fate::ReplyTooLarge => None,
            };
            assert_eq!(Fate::of(text.as_bytes()), Some(*fate), "{text}");
            assert_eq!(Fate::of_line(format!("SERVER_ERROR {text}").as_bytes()), Some(*fate));
            assert_eq!(fate.can_be_repeated(), by_end == Some(Fate::NotExecuted), "{text}");
            assert_eq!(Fate::of(format!("newer {text}").as_bytes()), by_end, "{text}");
        }
    }
}
