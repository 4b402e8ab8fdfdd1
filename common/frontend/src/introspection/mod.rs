//! Statistics and administrative commands of a port. None of them needs a leader.
//!
//! | module | contents |
//! | --- | --- |
//! | `counters`, `usage` | the counters, and the thread that measures the process |
//! | `client`, `clients` | the connections: `CLIENT LIST`, `KILL` and `UNBLOCK` |
//! | `slow_log`, `slow_requests` | slow requests, for the log and for `SLOWLOG` and `LATENCY` |
//! | `command_log`, `large_requests` | the entries of `SLOWLOG` and `COMMANDLOG` |
//! | `monitors`, `client_pause` | `MONITOR` and `CLIENT PAUSE` |
//! | `spread_audits` | the requests that would fail if database 0 were spread |
//! | `other_hosts` | errors for commands that one of several hosts cannot carry out |
//! | `acl`, `acl_log`, `parameters` | the node's part of `ACL` and `CONFIG` |
//! | `statistics` | the table of statistics for `INFO`, `stats` and the metrics |
//! | `info`, `awaited_keys` | the node's fields of `INFO`, and its count of blocked keys |
//! | `stats`, `registration` | memcached's `stats`, and Redis's commands about the node |
//! | `topology` | the nodes and shards that a client is told about, and its redirections |

mod acl;
mod acl_log;
mod awaited_keys;
mod client;
mod client_filter;
mod client_pause;
mod clients;
mod command_log;
pub(crate) mod counters;
mod info;
mod large_requests;
mod monitors;
mod other_hosts;
mod parameters;
mod registration;
mod slow_log;
mod slow_requests;
mod spread_audits;
pub mod statistics;
pub mod stats;
mod topology;
pub mod usage;

pub(crate) use client::{ActivitySource, Client, ClientState, Load};
pub use client_pause::share_client_pause;
pub(crate) use command_log::CommandLog;
pub use counters::Counters;
pub use info::set_config_file;
pub(crate) use large_requests::DEFAULT_LARGE_BYTES;
pub(crate) use parameters::max_clients_for_fd_limit;
pub(crate) use registration::LocalSubscribers;
pub(crate) use registration::Registration;
pub(crate) use slow_log::describe;
pub use slow_log::{Sender, SlowLog};
pub use topology::ShardSource;
