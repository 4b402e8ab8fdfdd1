//! Runs a single node, in the foreground or in the background.
//!
//! | module | contents |
//! | --- | --- |
//! | `server`, `load_balancer`, `fixed_server` | running each kind of node |
//! | `lifecycle` | what every node does when it starts and exits |
//! | `placement`, `hosted` | the differences for a node that shares the process of `store redis-server` |
//! | `configs` | converting options to the configurations of the server and load balancer crates |
//! | `sockets`, `extra_sockets` | choosing and binding addresses and ports |
//! | `preflight` | checking before a restart that the next start will succeed |
//! | `auto_restart` | restarting after a failure |
//! | `announce` | reporting to the command that started the node |

pub mod announce;
pub mod auto_restart;
mod configs;
mod extra_sockets;
pub mod fixed_server;
pub mod hosted;
pub mod lifecycle;
pub mod load_balancer;
pub mod placement;
pub mod preflight;
pub mod server;
pub mod sockets;
