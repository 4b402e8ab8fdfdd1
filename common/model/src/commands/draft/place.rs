//! The *places* of a command: the keys and databases that decide which [shard](crate::shards) runs
//! it. A load balancer routes a transaction by its first place, and the shard checks all of them.

use crate::item::Db;

/// Something that a command uses, and that belongs to a particular shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place<'a> {
    /// A key in a database.
    Key(Db, &'a [u8]),
    /// A shard channel, used by a client of this database. For cluster clients, it belongs to a
    /// slot like a key of database 0. For other clients, it is like any other channel.
    Channel(Db, &'a [u8]),
    /// The keys of a database, as for `DBSIZE`. If the database is spread, a load balancer sends
    /// the command to all shards.
    Contents(Db),
    /// The part of a database at which a `SCAN` with this cursor continues.
    Cursor(Db, u64),
    /// A database that must be whole, as for `SWAPDB`.
    Database(Db),
    /// The keys of all databases.
    Everything,
    /// The settings, functions or scripts, of which every shard has a copy.
    AllShards,
    /// Nothing in particular. The command runs on the shard of this database if that is whole, to
    /// stay in order with the other commands of its clients.
    Near(Db),
}

impl Place<'_> {
    /// Returns the database of the place. If it has none, that is the `selected` one.
    #[inline]
    pub fn db(self, selected: Db) -> Db {
        match self {
            Place::Channel(..) => 0,
            Place::Everything | Place::AllShards => selected,
            Place::Key(db, _)
            | Place::Contents(db)
            | Place::Cursor(db, _)
            | Place::Database(db)
            | Place::Near(db) => db,
        }
    }
}

/// The number of low bits of a `SCAN` cursor in a spread database that only its shard interprets.
/// The bits above them are a hash slot.
pub(crate) const CURSOR_SLOT_SHIFT: u32 = 39;

/// The number of low bits of a `SCAN` cursor that hold its position in a shard's keys.
pub const POSITION_BITS: u32 = 15;

/// The bit that is set in the cursors of a spread database, and in no others.
pub const SPREAD_CURSOR: u64 = 1 << POSITION_BITS;

/// Returns the hash slot whose shard continues the scan of a spread database at `cursor`. A scan
/// that began while the database was whole starts again.
pub fn slot_of_cursor(cursor: u64) -> u16 {
    match cursor & SPREAD_CURSOR {
        0 => 0,
        _ => (cursor >> CURSOR_SLOT_SHIFT) as u16 % crate::shards::SLOTS,
    }
}
