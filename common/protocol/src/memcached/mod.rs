//! The memcached protocols: text, meta and binary.
//!
//! Source: memcached `doc/protocol.txt` (1.6).

mod binary;
mod codec;
mod discovery;
mod encode;
mod failed;
mod ids;
mod list;
pub mod merge;
mod meta;
mod parse;
mod refusals;
mod status;
mod statuses;
mod texts;
mod tokens;

pub use binary::RequestHead;
pub use codec::Memcached;
pub use ids::{write_open_session, write_token};
pub use list::list;
pub use meta::{asks_for_value, meta_get};
pub use parse::{CLUSTER_KEY_MAGIC, Parser, TLS_HANDSHAKE};
pub(crate) use refusals::known_refusal;
pub use refusals::{
    line_of, parse_refusal, parse_refusal_line, parse_transaction_reply, parse_write_reply,
};
pub use texts::{
    FIXED_REPLIES, NON_NUMERIC, NOT_PERMITTED, PORT_CLOSED, STORED, TLS_REQUIRED,
    TOO_MANY_CONNECTIONS, UNAUTHENTICATED, VERSION_REPLY, known_reply,
};
