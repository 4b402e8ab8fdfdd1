//! A store server: the loop of the crate `replica`, on real devices. Each room may use those above it:
//!
//! | room | contents |
//! | --- | --- |
//! | [`config`] | the options of a server |
//! | `runtime` | the real devices: sockets, timers, threads, files |
//! | [`embedding`] | replicas of other programs' state machines, for the crate `store-embed` |

pub mod config;
pub mod embedding;
mod runtime;

pub use config::ProgressFn;
pub use replica::control::{DiskSpace, NeedsRestart};
pub use runtime::{Embedded, Embedding, NO_CLIENTS, Removed, may_heal, run, run_in_memory};
pub use state::keystore::Program;

#[expect(deprecated, reason = "programs for release b67f1a9 use it")]
pub use embedding::v0 as embed;

/// The place that a type of [`embed`]'s errors had in earlier releases.
#[deprecated(note = "use `store_storage::log_file`")]
#[doc(hidden)]
pub mod log_file {
    pub use storage::log_file::LogError;
}
