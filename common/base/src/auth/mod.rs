//! How clients and nodes prove who they are, as far as ports and links share it.

pub mod cluster_key;
pub mod pki;
pub mod unauthenticated;
