//! The table of value types, with one row for each.
//!
//! A row is a [`TypeInfo`]. It holds everything that code outside the type's own file and command
//! family needs to know, so dumps, migrations, the RDB writer and the dashboard work from the row
//! instead of matching on the type. A [`TypedCollection`] reaches the type's methods through a
//! `match` that is generated from the same rows.

use super::pager::{PageCursor, PageResult, PageSink};
use super::{CollectionType, Element, Hash, List, Set, SortedSet, Stream};
use crate::collection::Collection;
use crate::entry::Entry;

/// The description of a value type. Command names are those of Redis, in upper case.
#[derive(Debug)]
pub struct TypeInfo {
    /// The name that `TYPE` reports. It also names the JSON member with the elements in a dump.
    pub name: &'static str,
    /// The singular and the plural of what `length_command` counts.
    pub nouns: [&'static str; 2],
    /// The class of the type's keyspace notifications.
    pub event_class: Class,
    /// The ACL category of the type's commands.
    pub acl_category: &'static str,
    /// What `OBJECT ENCODING` reports for a value that is stored as a tree.
    pub tree_encoding: &'static str,
    /// The number of times that a tree stores each element.
    pub tree_copies: usize,
    /// What the elements consist of, which determines their form in JSON, replies and RDB files.
    pub elements: ElementKind,
    /// The JSON member in which `store log` prints an element's first string.
    pub json_member: &'static str,
    /// The RDB type code under which a value is written, unless it needs a newer encoding.
    pub rdb_code: u8,
    /// The command that returns a value's length.
    pub length_command: &'static str,
    /// The command that adds any number of elements, if there is one.
    pub add_command: Option<&'static str>,
    /// The commands that read the elements.
    pub paging: Paging,
}

/// The [elements](Element) that a type has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElementKind {
    /// [`Element::Member`]. A string is a single one.
    Member,
    /// [`Element::Scored`].
    Scored,
    /// [`Element::Field`].
    Field,
    /// The entries, then each group with its consumers and pending entries, then any state of
    /// idempotent producers, and finally an [`Element::Past`].
    Stream,
}

/// How a Redis client reads a value piece by piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Paging {
    /// By byte offsets, with `GETRANGE`.
    Offsets,
    /// By ranks, with `COMMAND key first last OPTION...`.
    Ranks(&'static str, &'static [&'static [u8]]),
    /// By a cursor, in no particular order.
    Cursor {
        /// The command that takes the key and the cursor.
        scan: &'static str,
        /// The command that takes only the key, and returns all elements.
        all: &'static str,
    },
    /// By stream ids, with `XRANGE`.
    Ids,
}

/// A class of keyspace notifications. The discriminant is the index of the class's letter in
/// [`Class::LETTERS`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Class {
    Generic,
    String,
    List,
    Set,
    Hash,
    SortedSet,
    Expired,
    Evicted,
    Stream,
    New = 10,
}

impl Class {
    /// The letters of `notify-keyspace-events`, in the order in which Redis prints them.
    pub const LETTERS: &str = "g$lshzxetdnKE";
}

/// Defines [`ItemType`] and [`TypedCollection`]. Each row but the first is named after the struct
/// that implements [`CollectionType`].
macro_rules! item_types {
    (String = 0 $string:tt $($type:ident = $code:literal $row:tt)*) => {
        /// The type of an item's value. The discriminant is the type's code on disk.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
        #[allow(missing_docs, reason = "the types' files describe them")]
        pub enum ItemType {
            #[default]
            String = 0,
            $($type = $code,)*
        }

        impl ItemType {
            /// All types, indexed by their codes.
            pub const ALL: [ItemType; [0, $($code),*].len()] = [Self::String, $(Self::$type),*];

            /// Returns the type's row.
            #[inline]
            pub const fn info(self) -> &'static TypeInfo {
                match self {
                    ItemType::String => &TypeInfo $string,
                    $(ItemType::$type => &TypeInfo $row,)*
                }
            }

            /// See [`CollectionType::decode_entry`]. The entries of a string are its chunks.
            pub fn decode_entry(self, entry: Entry<'_>) -> Option<Element<'_>> {
                match self {
                    ItemType::String => Some(Element::Member(entry.value)),
                    $(ItemType::$type => $type::decode_entry(entry),)*
                }
            }
        }

        /// A collection whose type is known only at run time.
        #[derive(Debug)]
        #[allow(missing_docs, reason = "the types' files describe them")]
        pub enum TypedCollection {
            $($type($type),)*
        }

        impl TypedCollection {
            /// Wraps a collection, and hides the elements that have expired by `clock_ms`.
            ///
            /// # Panics
            /// Panics if `item_type` is the string type.
            pub fn of(item_type: ItemType, collection: Collection, clock_ms: u64) -> Self {
                match item_type {
                    ItemType::String => unreachable!("a string is not a collection"),
                    $(ItemType::$type => {
                        let mut typed = $type::of(collection);
                        typed.hide_expired(clock_ms);
                        Self::$type(typed)
                    })*
                }
            }

            /// Returns the collection's type.
            pub fn item_type(&self) -> ItemType {
                match self { $(Self::$type(_) => ItemType::$type,)* }
            }

            /// Returns the number that the type's `length_command` reports.
            pub fn length(&self) -> usize {
                match self { $(Self::$type(it) => it.len(),)* }
            }

            /// See [`CollectionType::read_page`].
            pub fn read_page<S: PageSink>(&self, from: PageCursor, sink: &mut S) -> PageResult<S> {
                match self { $(Self::$type(it) => it.read_page(from, sink),)* }
            }

            /// See [`CollectionType::add_elements`].
            pub(super) fn add_elements(&mut self, elements: &[Element<'_>]) -> bool {
                match self { $(Self::$type(it) => it.add_elements(elements),)* }
            }

            /// Returns the underlying collection.
            pub fn into_collection(self) -> Collection {
                match self { $(Self::$type(it) => it.into_collection(),)* }
            }
        }
    };
}

item_types! {
    String = 0 {
        name: "string", nouns: ["byte", "bytes"], event_class: Class::String,
        acl_category: "@string", tree_encoding: "raw", tree_copies: 1,
        elements: ElementKind::Member, json_member: "value", rdb_code: 0,
        length_command: "STRLEN", add_command: None, paging: Paging::Offsets,
    }
    Hash = 1 {
        name: "hash", nouns: ["field", "fields"], event_class: Class::Hash,
        acl_category: "@hash", tree_encoding: "hashtable", tree_copies: 1,
        elements: ElementKind::Field, json_member: "name", rdb_code: 4,
        length_command: "HLEN", add_command: Some("HSET"),
        paging: Paging::Cursor { scan: "HSCAN", all: "HGETALL" },
    }
    List = 2 {
        name: "list", nouns: ["element", "elements"], event_class: Class::List,
        acl_category: "@list", tree_encoding: "quicklist", tree_copies: 1,
        elements: ElementKind::Member, json_member: "value", rdb_code: 1,
        length_command: "LLEN", add_command: Some("RPUSH"), paging: Paging::Ranks("LRANGE", &[]),
    }
    Set = 3 {
        name: "set", nouns: ["member", "members"], event_class: Class::Set,
        acl_category: "@set", tree_encoding: "hashtable", tree_copies: 1,
        elements: ElementKind::Member, json_member: "member", rdb_code: 2,
        length_command: "SCARD", add_command: Some("SADD"),
        paging: Paging::Cursor { scan: "SSCAN", all: "SMEMBERS" },
    }
    SortedSet = 4 {
        name: "zset", nouns: ["member", "members"], event_class: Class::SortedSet,
        acl_category: "@sortedset", tree_encoding: "skiplist", tree_copies: 2,
        elements: ElementKind::Scored, json_member: "member", rdb_code: 5,
        length_command: "ZCARD", add_command: Some("ZADD"),
        paging: Paging::Ranks("ZRANGE", &[b"WITHSCORES"]),
    }
    Stream = 5 {
        name: "stream", nouns: ["entry", "entries"], event_class: Class::Stream,
        acl_category: "@stream", tree_encoding: "stream", tree_copies: 1,
        elements: ElementKind::Stream, json_member: "name", rdb_code: 15,
        length_command: "XLEN", add_command: None, paging: Paging::Ids,
    }
}

impl ItemType {
    /// Returns the name that is shown to clients and operators.
    pub fn name(self) -> &'static str {
        self.info().name
    }

    /// Returns the type with the given name, if there is one.
    pub fn named(name: &[u8]) -> Option<Self> {
        ItemType::ALL.into_iter().find(|it| it.name().as_bytes() == name)
    }

    /// Returns the code that represents this type on disk.
    #[inline]
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the type with the given code, if there is one.
    #[inline]
    pub fn of_code(code: u8) -> Option<Self> {
        ItemType::ALL.get(usize::from(code)).copied()
    }
}

impl From<ItemType> for Class {
    #[inline]
    fn from(item_type: ItemType) -> Class {
        item_type.info().event_class
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_and_names_identify_types() {
        let stored = ["string", "hash", "list", "set", "zset", "stream"];
        assert_eq!(ItemType::ALL.map(ItemType::name)[..stored.len()], stored);
        for item_type in ItemType::ALL {
            assert_eq!(ItemType::of_code(item_type.code()), Some(item_type));
            assert_eq!(ItemType::named(item_type.name().as_bytes()), Some(item_type));
        }
    }

    /// Fails for a type that keeps the default `add_elements` or `decode_entry` although its
    /// elements need no context.
    #[test]
    fn added_elements_are_paged_and_decoded() {
        let names = Vec::from_iter((0..1000).map(|number| format!("{number:040}")));
        for &item_type in &ItemType::ALL[1..] {
            let info = item_type.info();
            let element: fn(&[u8]) -> Element<'_> = match info.elements {
                ElementKind::Member => |name| Element::Member(name),
                ElementKind::Scored => |name| Element::Scored(name, 1.5),
                ElementKind::Field | ElementKind::Stream => continue,
            };
            let mut typed = TypedCollection::of(item_type, Collection::default(), 0);
            assert!(names.iter().all(|name| typed.add_elements(&[element(name.as_bytes())])));
            assert!(!typed.add_elements(&[Element::Field(b"", b"", None)]));
            assert_eq!((typed.item_type(), typed.length()), (item_type, names.len()));

            let mut paged = Vec::new();
            let mut sink = |it: Element<'_>| {
                paged.push(format!("{it:?}"));
                Ok::<_, ()>(())
            };
            assert!(matches!(typed.read_page(PageCursor::default(), &mut sink), Ok(None)));
            let collection = typed.into_collection();
            assert_eq!(collection.len(), names.len() * info.tree_copies);
            let decoded =
                collection.range(0..collection.len()).filter_map(|it| item_type.decode_entry(it));
            assert_eq!(Vec::from_iter(decoded.map(|it| format!("{it:?}"))), paged);
            paged.sort();
            let added = names.iter().map(|name| format!("{:?}", element(name.as_bytes())));
            assert_eq!(paged, Vec::from_iter(added), "{item_type:?}");
        }
    }
}
