//! The TCP side that faces clients.
//!
//! Each connection is a loop:
//!
//! 1. Read.
//! 2. Parse all complete requests, up to a bound, into one [`Batch`].
//! 3. Give the batch to the [`Service`], and wait until it returns with the replies.
//! 4. Write all replies at once.
//!
//! So each batch takes one read, one hand-over and one write. If the client does not take its
//! replies, the connection reads on all the same. [`handler`] decides all that without IO, and
//! `task` runs it on a socket. A Redis client that multiplexes may have further batches under way
//! (`handler/redis/follow_ups.rs`).
//!
//! The requests and the reply buffer travel with the batch and return with it. Both are used again,
//! so a busy connection does not allocate. The thread that finishes a batch also writes its replies
//! to the socket (see `task/reply_side.rs`). The connection's task sleeps on until the client's next
//! bytes. With several threads, the task of a connection on a worker does that (`task/workers.rs`).
//!
//! # Modules
//!
//! Each uses only those listed before it.
//!
//! | module | job |
//! | --- | --- |
//! | `batch` | what a [`Service`] gets, and how it answers |
//! | `direct` | the way to a server in the same process |
//! | `access` | who a client is and what it may do: addresses, TLS, users |
//! | `introspection` | counters, statistics, slow requests, the list of clients |
//! | `isolation` | whether the node has long been without a leader |
//! | `eviction` | which clients `maxmemory-clients` disconnects |
//! | `polls` | requests that wait: watches, blocking commands, subscriptions and tracking |
//! | `config` | the options, and the state that all connections share |
//! | [`commands`] | what a Redis client's commands leave for its later ones |
//! | [`connection`] | the buffers of one client, and their flow control |
//! | [`handler`] | one client in its protocol, without a socket or a clock |
//! | `task` | runs a handler on a socket, or hands it to the next process |
//! | `listener` | accepts clients |
//!
//! # Memory of a connection
//!
//! | connection | memory |
//! | --- | --- |
//! | idle | at most [`KEEP_BYTES`] each for input and output, usually a few KiB |
//! | busy | one incomplete request, or the bytes read of a pipeline; and the replies of one batch |
//! | not reading | also up to [`PortConfig::max_pipeline_bytes`] of further requests and replies |
//!
//! An incomplete request may be a `get` line of
//! [`MAX_GET_LINE_BYTES`](model::limits::MAX_GET_LINE_BYTES), or a line and the largest value, or a
//! transaction. The commands of a `MULTI` count as an incomplete request until `EXEC`. Large
//! values in replies take no memory on a server, which shares them with its keystore
//! ([`Replies`](protocol::Replies)). Batches that were forwarded are answered in parts ([`Batch::leave`]).
//!
//! # Greedy clients
//!
//! Nobody may hold up the others:
//!
//! - A connection writes at most 256 KiB before it is the others' turn (`task/reply_side.rs`).
//! - Large requests wait for their turn in the sockets, and large answers in memory (`task/large_requests.rs`).
//! - Some clients do not read their replies, or send half a request. While all of these together
//!   take more memory than [`PortOptions::max_buffer_bytes`], those are cut off that have taken
//!   longer than a second (`connection/mod.rs`).
//! - The user may set lower limits by Redis's directives (`handler/limits.rs`).
//! - Some clients never log in, or never complete their TLS handshake. They have ten seconds. If all
//!   places are taken, the oldest of them gives way to the next client (`common/base/src/auth/unauthenticated.rs`).
//!   Until the login, only short lines are read.

mod access;
mod batch;
pub mod commands;
mod config;
pub mod connection;
mod direct;
mod eviction;
pub mod handler;
mod introspection;
mod isolation;
mod listener;
mod polls;
mod rdb_source;
mod task;
#[cfg(test)]
mod tests;

pub use access::{
    Access, AccessError, AccessFiles, ClientAddress, Entrances, PasswordCheck, Proxies, ProxyPlace,
    Servers, TlsFiles, UnixSocket, UnixSocketFile, copy_of_users,
};
pub use batch::{
    Batch, Finish, Finished, LogPlace, RdbSource, Responder, Rest, Returning, Service, Wait, Waits,
    return_channel,
};
pub use config::{
    DRAIN_WITHIN, KEEP_BYTES, LATE_REPLIES_WITHIN, MAX_PAUSE, PortConfig, PortOptions,
};
pub use direct::{Direct, DirectServer};
pub use eviction::ClientMemory;
pub use introspection::{
    Counters, Sender, ShardSource, SlowLog, set_config_file, statistics, stats, usage,
};
pub use isolation::{Isolation, Reach};
pub use listener::{Listener, OVER_LIMIT, WATCHING, serve_sentinel};
pub use polls::{Acks, Call, Unacked, Waiter, WaiterStep, channels, tracking, unsent_acks};
