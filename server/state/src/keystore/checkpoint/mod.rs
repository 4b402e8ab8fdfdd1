//! The whole state at one entry: frozen for a checkpoint, or loaded from one.

mod frozen;
mod loading;
pub(super) mod program;

pub use frozen::{Frozen, Kept, Sections};
pub use loading::Restorer;
pub use program::Program;
