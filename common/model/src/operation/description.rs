//! Writes as people read them, in `store log` and in messages.

/// The content of a write. Fields that it does not have are empty.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Description<'a> {
    /// The name of the command.
    pub name: &'static str,
    /// The key of its item, or the prefix of its items.
    pub key: Option<&'a [u8]>,
    /// The keys of several items, packed: see [`packed_keys`](super::packed_keys).
    pub keys: &'a [u8],
    /// The value.
    pub value: Option<&'a [u8]>,
    /// Whether the value is only joined to that of the item.
    pub is_part: bool,
    /// The flags of the item.
    pub flags: Option<u32>,
    /// The cas token that the item must have.
    pub cas: Option<u64>,
    /// The change of a number.
    pub delta: Option<u64>,
    /// The expiry, or the time of a flush: see [`deadline_ms`](super::deadline_ms).
    pub exptime: Option<i64>,
    /// The session that is opened.
    pub session: Option<u64>,
}
