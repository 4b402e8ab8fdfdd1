//! Decodes Redis commands and keeps the per-connection state that they change.
//!
//! Each command becomes one request. Data commands become transactions, and the handler answers the
//! others itself. Servers keep no state for a connection:
//!
//! ```text
//! client     request                                          the handler keeps
//! WATCH a    the transaction `item.watch a`                   its reply: a revision
//! MULTI      replied: +OK
//! INCR a     replied: +QUEUED                                 the command
//! EXEC       the transaction "if a is unchanged, INCR a"
//! ```
//!
//! Each module depends only on the modules listed before it.
//!
//! | module | contents |
//! | --- | --- |
//! | `profile`, `login` | `SELECT`, `CLIENT`, `AUTH` and `HELLO` |
//! | `subscriptions`, `tracking`, `replconf`, `shutdown` | `SUBSCRIBE`, `CLIENT TRACKING`, `SYNC` and `SHUTDOWN` |
//! | `awaited` | replies that the handler inspects or completes |
//! | `multi` | `MULTI` and `WATCH` |
//! | `dispatch` | converts a parsed command to a request |
//! | `decoder` | converts bytes to requests |
//! | `sentinel` | Sentinel's commands, served on a separate port |

mod awaited;
mod decoder;
mod dispatch;
mod login;
mod multi;
mod profile;
mod replconf;
mod sentinel;
mod shutdown;
mod subscriptions;
#[cfg(test)]
mod tests;
mod tracking;

pub use awaited::AwaitedReply;
pub use decoder::RedisDecoder;
pub(crate) use decoder::SavedCommands;
pub(crate) use sentinel::{Sentinel, SentinelStep};
