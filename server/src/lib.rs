//! A store server, which runs the event loop of the `replica` crate on real sockets, files and
//! threads. Each module may depend only on those listed above it:
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`config`] | the options of a server |
//! | `runtime` | the I/O layer: sockets, timers, threads, files |

pub mod config;
mod runtime;

pub use config::ProgressFn;
pub use replica::control::{DiskSpace, ExitReason, NeedsRestart};
pub use runtime::{Embedded, Embedding, NO_CLIENTS, Removed, may_heal, run, run_in_memory};
pub use state::keystore::Program;
