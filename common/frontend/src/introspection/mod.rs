//! What a port tells about itself. None of it needs a leader.
//!
//! | file | contents |
//! | --- | --- |
//! | `counters`, `usage` | the numbers, and the thread that measures the process |
//! | `client`, `clients` | the connections: `CLIENT LIST`, `KILL` and `UNBLOCK` |
//! | `redirected` | the invalidations that one connection gets for others |
//! | `slow_log`, `slow_requests` | slow requests: in the log, and for `SLOWLOG` and `LATENCY` |
//! | `monitors`, `acl` | `MONITOR` and `ACL` |
//! | `stats`, `info`, `node` | memcached's `stats`, and Redis's commands about the node |

mod acl;
mod client;
mod clients;
mod counters;
mod info;
mod isolation;
mod monitors;
mod node;
mod redirected;
mod slow_log;
mod slow_requests;
pub mod stats;
pub mod usage;

pub(crate) use client::{Active, Client, Load};
pub use counters::Counters;
pub use isolation::{Isolation, Reach};
pub(crate) use node::Registration;
pub use node::ShardSource;
pub use slow_log::{Sender, SlowLog};
