//! What the driver knows of its cluster: the leader, the members, their versions and the settings.

pub(super) mod leadership;
pub(super) mod members;
pub(super) mod settings;
pub(super) mod versions;
