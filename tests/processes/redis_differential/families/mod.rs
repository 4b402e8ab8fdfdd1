//! The families of commands. Each has a file, and a line in [`ALL`].

mod hashes;
pub(super) mod keys;
pub(super) mod server;
mod streams;
mod strings;

use super::family::Family;

#[rustfmt::skip]
pub(super) const ALL: &[&Family] = &[
    &hashes::FAMILY,
    &keys::FAMILY,
    &server::FAMILY,
    &streams::FAMILY,
    &strings::FAMILY,
];
