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
mod meta;
mod parse;
mod refusals;
mod status;
mod texts;
mod wording;
mod words;

pub use binary::RequestHead;
pub use codec::Memcached;
pub use ids::{write_open_session, write_token};
pub use list::list;
pub use meta::{asks_for_value, meta_get};
pub use parse::{PROVES_KEY, Parser, TLS_HANDSHAKE};
pub(crate) use refusals::known_refusal;
pub use refusals::{line_of, refusal_of, refusal_of_line, result_of_transaction, result_of_write};
pub use texts::{
    ANSWERS, NON_NUMERIC, PORT_CLOSED, SPEAK_TLS, STORED, TOO_MANY_CONNECTIONS, UNAUTHENTICATED,
    VERSION_REPLY, known_answer,
};
