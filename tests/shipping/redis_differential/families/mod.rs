//! The command families. Each has its own file and an entry in [`ALL`].

mod bits;
mod field_expiry;
mod geo;
mod hashes;
mod hyperloglogs;
pub(super) mod keys;
mod lists;
mod objects;
pub(super) mod server;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;

use super::family::Family;

#[rustfmt::skip]
pub(super) const ALL: &[&Family] = &[
    &bits::FAMILY,
    &field_expiry::FAMILY,
    &geo::FAMILY,
    &hashes::FAMILY,
    &hyperloglogs::FAMILY,
    &keys::FAMILY,
    &lists::FAMILY,
    &objects::FAMILY,
    &server::FAMILY,
    &sets::FAMILY,
    &sort::FAMILY,
    &sorted_sets::FAMILY,
    &streams::FAMILY,
    &strings::FAMILY,
];
