//! What a server tells about itself and its cluster: reports, `stats`, and the list of servers.

pub(super) mod discovery;
pub(super) mod recent;
pub(super) mod stats;
