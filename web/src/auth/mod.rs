//! Who may use the port: the pages of which sites, and the token of administrators.

pub(crate) mod origin;
pub(crate) mod token;
