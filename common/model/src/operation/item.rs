//! An item, and its change by a write.

/// An item as readers and rules see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ItemView<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// Flags of the client, which mean nothing to the store.
    pub flags: u32,
    /// The cas token. It changes with each change of the item, and is never 0.
    pub cas: u64,
    /// The expiry time in Unix milliseconds; 0 for never.
    pub deadline_ms: u64,
    /// The marks for clients that renew cached values.
    pub marks: Marks,
    /// Its value.
    pub value: &'a [u8],
}

/// Marks for clients that use the store as a cache.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Marks {
    /// The value is out of date, and is used only until there is a new one.
    pub stale: bool,
    /// A client was told to make a new value.
    pub claimed: bool,
}

/// The effect of a write on an item. The keystore gives each new value the next cas token, unless
/// the client has chosen one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    /// Nothing changes.
    Keep,
    /// The item is removed.
    Remove,
    /// The expiry time and the marks change. The value and the cas token stay.
    Mark {
        /// The expiry time in Unix milliseconds; 0 for never.
        deadline_ms: u64,
        /// The new marks.
        marks: Marks,
    },
    /// The item gets a new value.
    Put {
        /// Flags of the client, which mean nothing to the store.
        flags: u32,
        /// The expiry time in Unix milliseconds; 0 for never.
        deadline_ms: u64,
        /// The new marks.
        marks: Marks,
        /// The cas token, if a client has chosen one.
        cas: Option<u64>,
        /// The value.
        value: NewValue<'a>,
    },
}

/// The new value of an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewValue<'a> {
    /// These bytes.
    Whole(&'a [u8]),
    /// The old value, then these bytes.
    Appended(&'a [u8]),
    /// These bytes, then the old value.
    Prepended(&'a [u8]),
    /// A number, in decimal digits.
    Number(u64),
}
