//! What the driver knows of its cluster: the leader, the members, their versions and the settings.

pub(crate) mod leadership;
pub(crate) mod members;
mod settings;
pub(crate) mod versions;
