//! Fetches backups from servers, over links of their own. `About` is the head of a backup, which
//! the crate `storage` defines.

mod fetch;
pub mod link;
mod relay;

pub use fetch::{FetchError, Fetched, choose, fetch};
pub use relay::RdbRelay;
