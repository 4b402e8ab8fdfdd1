//! A store server, which runs the event loop of the `replica` crate on real sockets, files and
//! threads. Each module may depend only on those listed above it:
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`config`] | the options of a server |
//! | `runtime` | the I/O layer: sockets, timers, threads, files |
//! | [`embedding`] | replicas of other programs' state machines, for the `store-embed` crate |

pub mod config;
pub mod embedding;
mod runtime;

pub use config::ProgressFn;
pub use replica::control::{DiskSpace, NeedsRestart};
pub use runtime::{Embedded, Embedding, NO_CLIENTS, Removed, may_heal, run, run_in_memory};
pub use state::keystore::Program;

#[expect(deprecated, reason = "programs for release b67f1a9 use it")]
pub use embedding::v0 as embed;

/// Keeps `LogError`, which appears in the errors of [`embed`], available at its path from earlier
/// releases.
#[deprecated(note = "use `store_storage::log_file`")]
#[doc(hidden)]
pub mod log_file {
    pub use storage::log_file::LogError;
}
