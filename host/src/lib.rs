//! A *host* is one machine's part of a cluster: usually a load balancer and a server, with their data
//! directory. This library starts, watches and stops them. [`run::run`] is `store redis-server`.
//!
//! | room | contents |
//! | --- | --- |
//! | `run` | the process of a host, from loading to stopping |
//! | `launch` | which nodes a host lacks, at which addresses, and with which data |
//! | `supervisor` | starts nodes in this process or in others, follows their start, and stops them |
//! | `node` | one node: its sockets, its start and end, its restart after a failure |
//! | `operator` | finds a running cluster, asks it, and gives it orders |
//! | `data_dir` | the data directory: its nodes, their recorded settings, its lock |
//! | `output` | what commands print: errors, exit codes and suggested commands |
//! | `process` | this process and the operating system: signals, the log, open files |
//!
//! Each room imports only those below it.

pub mod data_dir;
pub mod launch;
pub mod node;
pub mod operator;
pub mod output;
pub mod process;
pub mod run;
pub mod supervisor;
