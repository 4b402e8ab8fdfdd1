//! Fetches backups from servers, over links of their own. `About` is the head of a backup, which
//! the crate `storage` defines.

mod choice;
mod fetch;
pub mod link;
mod relay;

pub use choice::choose;
pub use fetch::{FetchError, Fetched, fetch};
pub use relay::RdbRelay;
