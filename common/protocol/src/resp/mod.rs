//! Redis's protocol, RESP2 and RESP3. Per-connection command state, such as an open `MULTI`, is
//! kept by the handler in the `frontend` crate.
//!
//! | file | contents |
//! | --- | --- |
//! | `detect` | detecting whether a client speaks RESP |
//! | `parse`, `inline` | parsing bytes into arguments |
//! | `encode`, `scan` | encoding replies, and finding the boundaries between them |
//! | `refused`, `dropped` | rewriting refusals as the errors that Redis would send |
//! | `causes` | inferring the cause of an error from its text |
//! | `shard` | the master and its replicas, including `ROLE` and `INFO` |
//! | `sentinel`, `cluster` | replies for Sentinel and Redis Cluster clients |
//! | `naming` | the address by which a client is told about a node |
//! | `xread` | watches, presented as streams |
//!
//! Source: Redis 7.2, checked against a running server.

pub(crate) mod causes;
mod cluster;
mod detect;
mod dropped;
pub mod encode;
mod inline;
mod naming;
pub mod parse;
mod refused;
pub mod scan;
mod sentinel;
mod shard;
#[cfg(test)]
mod tests;
mod xread;

pub use cluster::{ShardHealth, Topology};
pub use detect::{ARRAY, is_resp};
pub use dropped::rewrite_dropped_execs;
pub use inline::split_arguments;
pub use naming::{Naming, NodeName};
pub use refused::{RefusedReplies, are_writes_refused, has_failure, replace_tryagain_with_err};
pub use scan::Popped;
pub use sentinel::SentinelView;
pub use shard::Shard;
pub use xread::Xread;

/// The reply to a connection that exceeds the connection limit. Clients recognize this text and
/// reconnect.
pub const TOO_MANY_CONNECTIONS: &str = "-ERR max number of clients reached";
