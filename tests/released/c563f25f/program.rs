//! A program for what release c563f25f has added to the Rust API. It never changes.

use std::net::SocketAddr;

pub(crate) fn find_the_local_load_balancer() {
    let address: SocketAddr = client::lbs::local();
    assert_eq!(address, client::lbs::DEFAULT);
}
