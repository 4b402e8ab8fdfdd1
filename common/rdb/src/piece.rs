//! What a visitor gets of a value.

use collections::types::StreamId;

use crate::error::Error;

/// The type of a value, whatever its encoding is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ValueType {
    /// One [`Piece::Member`].
    String,
    /// A [`Piece::Member`] for each element.
    List,
    /// A [`Piece::Member`] for each member.
    Set,
    /// A [`Piece::Scored`] for each member.
    SortedSet,
    /// A [`Piece::Field`] for each field.
    Hash,
    /// Its entries, then each group with its consumers and their pending entries, then its past.
    Stream,
    /// A type that the store lacks, as `TYPE` names it. It has no pieces.
    Other(String),
}

/// A piece of a value. Times are Unix milliseconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Piece<'a> {
    /// A string, or an element of a list or a set.
    Member(&'a [u8]),
    /// A member with its score, which is never NaN.
    Scored(&'a [u8], f64),
    /// A field with its value and its expiry.
    Field(&'a [u8], &'a [u8], Option<u64>),
    /// An entry with at least one name and value. Its id is above all earlier ones.
    Entry(StreamId, &'a [[&'a [u8]; 2]]),
    /// A consumer group.
    Group {
        /// Its name.
        name: &'a [u8],
        /// The last id that it has got.
        last_id: StreamId,
        /// How many entries it has read, if that is known.
        entries_read: Option<u64>,
    },
    /// A consumer of the latest group.
    Consumer {
        /// Its name.
        name: &'a [u8],
        /// When it last asked for entries.
        seen_ms: u64,
        /// When it last got one.
        active_ms: Option<u64>,
    },
    /// An entry that is pending for the latest consumer.
    Pending {
        /// The id of the entry, which may be gone.
        id: StreamId,
        /// When it was last delivered.
        delivered_ms: u64,
        /// How often it was delivered.
        deliveries: u64,
    },
    /// What a stream knows about the entries that are gone.
    Past {
        /// No entry has a higher id.
        last_id: StreamId,
        /// At least the number of entries.
        entries_added: u64,
        /// At most the last id.
        max_deleted_id: StreamId,
    },
}

impl Piece<'_> {
    /// Calls `each` with its names and values.
    pub fn for_each_text(&self, mut each: impl FnMut(&[u8])) {
        match *self {
            Piece::Member(name)
            | Piece::Scored(name, _)
            | Piece::Group { name, .. }
            | Piece::Consumer { name, .. } => each(name),
            Piece::Field(name, value, _) => [name, value].into_iter().for_each(each),
            Piece::Entry(_, fields) => fields.as_flattened().iter().copied().for_each(each),
            Piece::Pending { .. } | Piece::Past { .. } => {}
        }
    }
}

/// Takes the pieces of a value. An error of it ends the reading.
pub trait Visitor {
    /// Takes the next piece.
    fn piece(&mut self, piece: Piece<'_>) -> Result<(), Error>;

    /// Learns that so many bytes are about to be decompressed.
    fn expanding(&mut self, _bytes: usize) -> Result<(), Error> {
        Ok(())
    }
}

impl<F: FnMut(Piece<'_>) -> Result<(), Error>> Visitor for F {
    fn piece(&mut self, piece: Piece<'_>) -> Result<(), Error> {
        self(piece)
    }
}
