//! Fetches backups from servers, over links of their own. `About` is the head of a backup, which
//! the crate `storage` defines.

mod choice;
mod fetch;
pub mod link;

pub use choice::choose;
pub use fetch::{FetchError, Fetched, fetch};
