//! What a replica knows of its cluster: the leader, the members and their versions.

pub(crate) mod leadership;
pub(crate) mod members;
pub(crate) mod versions;
