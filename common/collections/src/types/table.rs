//! The table of value types.

/// The type of an item's value. All types except strings are collections.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ItemType {
    /// A binary-safe string.
    #[default]
    String,
    /// A map from fields to values.
    Hash,
    /// An ordered sequence of elements.
    List,
    /// A set of distinct members.
    Set,
    /// A set of distinct members ordered by score.
    SortedSet,
    /// A sequence of entries with increasing IDs, and its consumer groups.
    Stream,
}

impl ItemType {
    /// All types, indexed by their codes.
    pub const ALL: [ItemType; 6] = [
        ItemType::String,
        ItemType::Hash,
        ItemType::List,
        ItemType::Set,
        ItemType::SortedSet,
        ItemType::Stream,
    ];

    /// Returns the name that is shown to clients and operators.
    pub fn name(self) -> &'static str {
        match self {
            ItemType::String => "string",
            ItemType::Hash => "hash",
            ItemType::List => "list",
            ItemType::Set => "set",
            ItemType::SortedSet => "zset",
            ItemType::Stream => "stream",
        }
    }

    /// Returns the code that represents this type on disk.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the type with the given code, if there is one.
    pub fn of_code(code: u8) -> Option<Self> {
        ItemType::ALL.get(usize::from(code)).copied()
    }

    /// Returns whether format 3 programs support this type.
    pub fn is_in_format_3(self) -> bool {
        matches!(self, ItemType::String | ItemType::Hash)
    }
}
