//! Starts, supervises and stops the nodes of a host.
//!
//! A *host* is one machine's part of a cluster: usually a load balancer and a server, with their
//! data directory. [`run::serve`] runs the process of `store redis-server`.
//!
//! | module | contents |
//! | --- | --- |
//! | `run` | the life cycle of a host's process, from loading to stopping |
//! | `launch` | decides which nodes to start, at which addresses, and with which data |
//! | `supervisor` | starts nodes in this process or in others, follows their startup, and stops them |
//! | `node` | a single node: its sockets, its start and exit, and its restart after a failure |
//! | `operator` | finds a running cluster, queries it, and sends it orders |
//! | `data_dir` | the data directory: its nodes, their recorded settings, and its lock |
//! | `output` | what commands print: errors, exit codes and suggested commands |
//! | `process` | the interface to the operating system: signals, logging, open files |
//!
//! Each module imports only those below it in the table.

pub mod data_dir;
pub mod launch;
pub mod node;
pub mod operator;
pub mod output;
pub mod process;
pub mod run;
pub mod supervisor;
