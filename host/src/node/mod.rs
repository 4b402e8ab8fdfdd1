//! The process of a node, in the foreground or in the background.
//!
//! | module | contents |
//! | --- | --- |
//! | `server`, `load_balancer`, `fixed_server` | one kind of node each, from its options to its crate |
//! | `lifecycle` | what every node does at its start and at its end |
//! | `placement`, `hosted` | what differs if it shares the process of `store redis-server` |
//! | `memory_only` | a load balancer and a server without files, in one process |
//! | `sockets`, `further_sockets` | its addresses and ports |
//! | `preflight` | what its next start would refuse |
//! | `auto_restart` | its restart after a failure |
//! | `announce` | its reports to the command that started it |

pub mod announce;
pub mod auto_restart;
pub mod fixed_server;
mod further_sockets;
pub mod hosted;
pub mod lifecycle;
pub mod load_balancer;
pub mod memory_only;
pub mod placement;
pub mod preflight;
pub mod server;
pub mod sockets;
