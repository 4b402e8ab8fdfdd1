//! The process of a node, in the foreground or in the background.
//!
//! | module | contents |
//! | --- | --- |
//! | `server`, `load_balancer`, `fixed_server` | one kind of node each, from its options to its crate |
//! | `lifecycle` | what every node does at its start and at its end |
//! | `placement`, `hosted` | what differs if it shares the process of `store redis-server` |
//! | `configs` | from its options to the configurations of its crates |
//! | `sockets`, `further_sockets` | its addresses and ports |
//! | `preflight` | what its next start would refuse |
//! | `auto_restart` | its restart after a failure |
//! | `announce` | its reports to the command that started it |

pub mod announce;
pub mod auto_restart;
mod configs;
pub mod fixed_server;
mod further_sockets;
pub mod hosted;
pub mod lifecycle;
pub mod load_balancer;
pub mod placement;
pub mod preflight;
pub mod server;
pub mod sockets;
