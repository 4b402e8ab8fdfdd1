//! Redis's ACL categories, as bit sets.
//!
//! Each row of the command table declares its categories with `Spec::acl`. As in Redis, `@read`,
//! `@write`, `@fast`, `@slow`, `@blocking` and `@admin` usually follow from the row's flags, so most
//! rows name only the type of data that they work on. `labels::categories` combines the two.

use crate::item::ItemType;

/// A set of categories, with one bit for each.
pub(super) type Categories = u32;

/// The names of the categories in Redis's order, which is also the order of their bits.
pub(super) const NAMES: [&str; 21] = [
    "@keyspace",
    "@read",
    "@write",
    "@set",
    "@sortedset",
    "@list",
    "@hash",
    "@string",
    "@bitmap",
    "@hyperloglog",
    "@geo",
    "@stream",
    "@pubsub",
    "@admin",
    "@fast",
    "@slow",
    "@blocking",
    "@dangerous",
    "@connection",
    "@transaction",
    "@scripting",
];

pub(super) const KEYSPACE: Categories = 1 << 0;
pub(super) const READ: Categories = 1 << 1;
pub(super) const WRITE: Categories = 1 << 2;
pub(super) const SET: Categories = of(ItemType::Set);
pub(super) const SORTED_SET: Categories = of(ItemType::SortedSet);
pub(super) const LIST: Categories = of(ItemType::List);
pub(super) const HASH: Categories = of(ItemType::Hash);
pub(super) const STRING: Categories = of(ItemType::String);
pub(super) const BITMAP: Categories = 1 << 8;
pub(super) const HYPERLOGLOG: Categories = 1 << 9;
pub(super) const GEO: Categories = 1 << 10;
pub(super) const STREAM: Categories = of(ItemType::Stream);
pub(super) const PUBSUB: Categories = 1 << 12;
pub(super) const ADMIN: Categories = 1 << 13;
pub(super) const FAST: Categories = 1 << 14;
pub(super) const SLOW: Categories = 1 << 15;
pub(super) const BLOCKING: Categories = 1 << 16;
pub(super) const DANGEROUS: Categories = 1 << 17;
pub(super) const CONNECTION: Categories = 1 << 18;
pub(super) const TRANSACTION: Categories = 1 << 19;
pub(super) const SCRIPTING: Categories = 1 << 20;

/// Returns the category of a type's commands. A constant fails to compile if `NAMES` lacks it.
pub(super) const fn of(item_type: ItemType) -> Categories {
    let mut bit = 0;
    while !NAMES[bit].eq_ignore_ascii_case(item_type.info().acl_category) {
        bit += 1;
    }
    1 << bit
}

/// Returns the bit for a category such as `@read`, or 0 if the category is unknown.
pub(super) fn named(name: &str) -> Categories {
    NAMES.iter().position(|known| *known == name).map_or(0, |bit| 1 << bit)
}

/// Returns the names of the categories in a set.
pub(super) fn names(categories: Categories) -> impl Iterator<Item = &'static str> {
    NAMES.into_iter().filter(move |name| categories & named(name) != 0)
}
