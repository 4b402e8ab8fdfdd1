//! A store server.
//!
//! A request takes one way through the modules. No layer calls back:
//!
//! ```text
//! connection bytes -> parse -> propose -> raft -> log-file + transport -> commit -> apply -> reply
//! ```
//!
//! The core, the state machine and the files are the crates `raft`, `state` and `storage`. Each room
//! here may use those above it:
//!
//! | room | contents |
//! | --- | --- |
//! | [`inspect`] | prints and verifies a server's files |
//! | [`backup`] | backups, their places, and restores |
//! | [`config`] | the options of a server |
//! | [`requests`] | the way of a request: propose, read, forward, answer; pure |
//! | [`control`] | the loop of a server: membership, snapshots, hand-over; pure |
//! | `runtime` | the real devices: sockets, timers, threads, files |
//! | [`embedding`] | replicas of other programs' state machines, for the crate `store-embed` |

pub mod backup;
pub mod config;
pub mod control;
pub mod embedding;
pub mod inspect;
pub mod requests;
mod runtime;

pub use config::ProgressFn;
pub use control::NeedsRestart;
#[expect(deprecated, reason = "programs for release b67f1a9 use it")]
pub use embedding::v0 as embed;
pub use runtime::{Embedded, Embedding, NO_CLIENTS, Removed, may_heal, run};
pub use state::keystore::Program;

/// The place that a type of [`embed`]'s errors had in earlier releases.
#[deprecated(note = "use `store_storage::log_file`")]
#[doc(hidden)]
pub mod log_file {
    pub use storage::log_file::LogError;
}
