//! Redis's protocol, RESP2 and RESP3.
//!
//! Each command becomes one request. A command for data becomes a transaction, and the connection
//! answers the others itself. Servers keep nothing for a connection:
//!
//! ```text
//! client     request                                          the connection keeps
//! WATCH a    the transaction `item.watch a`                   its reply: a revision
//! MULTI      replied: +OK
//! INCR a     replied: +QUEUED                                 the command
//! EXEC       the transaction "if a is unchanged, INCR a"
//! ```
//!
//! | file | contents |
//! | --- | --- |
//! | `detect` | whether a client speaks RESP |
//! | `parse`, `inline` | bytes to words |
//! | `codec`, `dispatch` | words to requests |
//! | `profile`, `login`, `multi`, `subscriptions`, `tracking` | what a connection keeps |
//! | `tools`, `questions`, `monitor` | the commands about the node and its clients |
//! | `saved` | what a connection takes along to another process |
//! | `sentinel` | Sentinel's commands, for a port of their own |
//! | `cluster` | what the clients of Redis Cluster are told |
//! | `xread` | the streams of watches |
//! | `encode`, `scan` | replies to bytes, and what the connection reads in these |
//! | `refused`, `dropped` | refusals in the words of Redis |
//!
//! Source: Redis 7.2, compared with a running server.

mod cluster;
mod codec;
mod detect;
mod dispatch;
mod dropped;
mod encode;
mod inline;
mod login;
mod monitor;
mod multi;
mod parse;
mod profile;
mod questions;
mod refused;
pub(crate) mod released;
mod saved;
mod scan;
mod sentinel;
mod subscriptions;
mod sync;
#[cfg(test)]
mod tests;
mod tools;
mod tracking;
mod xread;

pub use cluster::{CLUSTER_DISABLED, Shard};
pub use detect::{ARRAY, is_resp};
pub use dispatch::Resp;
pub use inline::{quoted_byte, split as split_words};
pub use refused::{Refused, are_writes_refused, has_failure, without_try_again};
pub use saved::put_command;
pub use scan::Popped;
pub use sentinel::{Sentinel, SentinelStep, SentinelView};
pub use subscriptions::put_message_head;
pub use tracking::take_footprints;
pub use xread::Xread;

/// The answer to a connection above the limit. Clients know this text, and connect again.
pub const TOO_MANY_CONNECTIONS: &str = "-ERR max number of clients reached";
