//! Fetches backups from servers over dedicated links. The type parameter `About` is the header of a
//! backup, which the `storage` crate defines.

mod fetch;
pub mod link;
mod relay;

pub use fetch::{FetchError, FetchProgress, choose_servers, fetch};
pub use relay::RdbRelay;
