//! What a server tells about itself and its cluster: reports, `stats`, and the list of servers.

mod discovery;
mod recent;
pub(crate) mod stats;
