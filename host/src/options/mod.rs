//! The command line, variables and the configuration file.
//!
//! | module | contents |
//! | --- | --- |
//! | `command_line` | the commands, their options and their help |
//! | `node` | the options of servers and load balancers, and their defaults |
//! | `cluster_settings` | which of those are settings of the cluster |
//! | `values` | the parsers of values |
//! | `sources` | variables, the configuration file, memcached's flags, and which value counts |
//! | `raw`, `origin` | options as text, which is how they are recorded, and where each comes from |

mod cluster_settings;
pub mod command_line;
mod node;
mod origin;
mod raw;
pub mod sources;
#[cfg(test)]
mod tests;
pub mod values;

pub use node::{ClientPort, FurtherSockets, LbOptions, NodeOptions, ServerOptions};
pub use origin::{OF_ONE_NODE, Origin};
pub use raw::{Parsed, RawOptions};
