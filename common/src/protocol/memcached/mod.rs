//! The memcached protocols: converts bytes to typed requests and replies, and back.
//!
//! Source: memcached `doc/protocol.txt` (1.6). Pure: no IO, no clock.

mod binary;
mod errors;
mod failed;
mod ids;
mod items;
mod list;
mod meta;
mod parse;
mod replies;
mod reply;
mod request;
mod texts;
mod wire;
mod words;

pub use binary::{Asked, Credentials, write_replies};
pub use errors::{
    BUSY, DATA_DIFFER, DISK_FULL, Fate, NO_LEADER, NOT_LOGGED, OUT_OF_MEMORY, REPLY_TOO_LARGE,
    SESSION_OVER, SESSION_UNKNOWN, SHUTTING_DOWN, TOO_LARGE, TOO_MANY_SESSIONS, UNKNOWN,
};
pub(crate) use failed::count_errors;
pub use ids::{write_open_session, write_token};
pub use items::{
    Found, Items, Left, Lookups, Missing, NoItems, READ_AHEAD, Upcoming, answer_read, answer_write,
    too_much,
};
pub use list::{List, ListForm};
pub use parse::{PROVES_KEY, Parsed, Parser, TLS_HANDSHAKE};
pub use replies::Replies;
pub use reply::{Reply, write_end};
pub use request::{Confirm, Form, Keys, Kind, Request};
pub use texts::{
    BAD_CHUNK, BAD_DELTA, BAD_EXPTIME, BAD_FORMAT, BAD_SHUTDOWN, BAD_WRITE_ID, DELETE_USAGE, ERROR,
    LINE_TOO_LONG, NO_SHUTDOWN, NON_NUMERIC, NOT_PERMITTED, OK, PORT_CLOSED, SASL_MECHANISMS,
    SPEAK_TLS, STORED, TOO_MANY_CONNECTIONS, UNAUTHENTICATED,
};
pub(crate) use texts::{BAD_LOGIN, BAD_LOGIN_END, LOGIN_FAILED, LOGIN_TOO_LONG};
pub use wire::{DecodeError, EncodedWrites, decode_batch, decode_requests, encode_requests};
