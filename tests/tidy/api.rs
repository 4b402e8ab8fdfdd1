//! Checks that new types in the public API can be extended compatibly. See "The public API" in
//! docs/reference/rust.md.
//!
//! A released type must keep its shape, because a program may name all of its fields or variants.
//! Adding `#[non_exhaustive]` later would break such a program, and even one that uses
//! `..Default::default()`.
//!
//! | to add | do this |
//! | --- | --- |
//! | an enum, or a struct with only public fields | Mark it `#[non_exhaustive]`, which this file checks. Implement `Default` for option structs. |
//! | an option for a released struct, such as `Options` | Add a method to a type with private fields: `Cluster`, `Access`, `Lock`, `Network`. Or add a new struct, a `From` conversion from the old one, and a function that takes the new struct. |
//! | a failure for a released enum, such as `Error` | In released functions, return the closest variant with a specific message. New functions may return a new enum. |

use super::{assert_none, product, sources};

/// The files whose `pub` types users can name.
pub(super) const PUBLIC: [&str; 3] = ["client/src/", "client/core/src/", "embed/src/"];

/// Types that are `pub` only for the tools. `store-client` does not export them.
const INTERNAL: [&str; 5] = ["Answer", "Line", "Listed", "ListedPage", "Status"];

/// The types that were released without `#[non_exhaustive]`. The programs in `tests/released/` fail
/// to compile if one of them changes its shape. This list never grows.
const CLOSED: &str = "AccessArgs Error Item LockOptions MetaCount MetaDelete MetaGet MetaSet \
    Options Outcome Page Peer Tried Value \
    Failure ProposeError ReadError ReplicaConfig StartError State Status";

/// The public enums, and structs without a private field, that lack `#[non_exhaustive]`.
fn closed_types<'a>(lines: &[&'a str]) -> Vec<&'a str> {
    let mut closed = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let declaration = line.trim_start();
        let Some(rest) =
            ["pub enum ", "pub struct "].iter().find_map(|it| declaration.strip_prefix(it))
        else {
            continue;
        };
        let indent = &line[..line.len() - declaration.len()];
        let has_private_field = match rest.split_once('(') {
            Some((_, fields)) => fields.split(", ").any(|field| !field.starts_with("pub ")),
            None if rest.ends_with('{') => {
                let body = lines[at + 1..].iter().take_while(|it| **it != format!("{indent}}}"));
                let mut fields = body.filter_map(|it| it.strip_prefix(&format!("{indent}    ")));
                fields.any(|it| it.starts_with(char::is_lowercase) && !it.starts_with("pub "))
            }
            None => false,
        };
        let mut attributes = lines[..at].iter().rev().take_while(|it| !it.is_empty());
        if !has_private_field && !attributes.any(|it| it.trim() == "#[non_exhaustive]") {
            closed.extend(rest.split(|c: char| !c.is_alphanumeric()).next());
        }
    }
    closed
}

#[test]
fn new_public_types_are_extensible() {
    let mut released: Vec<_> = CLOSED.split_whitespace().collect();
    let mut found = Vec::new();
    for (name, lines) in sources() {
        if !PUBLIC.iter().any(|room| name.starts_with(room)) {
            continue;
        }
        let lines: Vec<_> = product(&lines).map(|(_, line)| line).collect();
        let is_internal =
            |it: &&str| name == "client/core/src/connection/protocol.rs" && INTERNAL.contains(it);
        for closed in closed_types(&lines).into_iter().filter(|it| !is_internal(it)) {
            match released.iter().position(|known| *known == closed) {
                Some(at) => drop(released.remove(at)),
                None => found.push(format!("{name}: {closed}")),
            }
        }
    }
    assert_none("new public types without #[non_exhaustive] or a private field", &found);
    assert!(released.is_empty(), "released types that are gone or changed: {released:?}");
}

#[test]
fn check_detects_types_that_cannot_be_extended() {
    let source = "pub enum A {\n    One,\n}\n\n#[non_exhaustive]\n#[derive(Debug)]\npub enum B {\n}\n\n\
        pub struct C<'a> {\n    /// text\n    pub a: &'a u8,\n}\n\n\
        pub struct D {\n    pub a: u8,\n    pub(crate) b: u8,\n}\n\n\
        pub struct E(pub u8);\n\npub struct F(u8);\n\npub struct G;\n\npub(crate) enum H {\n}";
    assert_eq!(closed_types(&source.lines().collect::<Vec<_>>()), ["A", "C", "E", "G"]);
}
