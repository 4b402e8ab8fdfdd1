//! Authentication code that is shared between client ports and the links between nodes.

pub mod cluster_key;
pub mod pki;
pub mod unauthenticated;
