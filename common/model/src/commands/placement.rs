//! The *places* of a command: the keys and databases that decide which [shard](crate::shards) runs
//! it. A load balancer routes a transaction by its first place, and the shard checks all of them.

use super::arguments::{database, is_keyword};
use super::families::scan::parse_cursor;
use super::spec::{Access, Spec};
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
pub(super) const CURSOR_SLOT_SHIFT: u32 = 39;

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

impl Spec {
    /// Returns whether a load balancer splits the command if its keys are on several shards.
    pub fn is_splittable(&self) -> bool {
        matches!(self.name, "mget" | "mset" | "del" | "unlink" | "exists" | "touch")
    }

    /// Calls `visit` with each place of a call in the database `db`, until that fails.
    ///
    /// # Errors
    /// Returns the first error of `visit`.
    #[inline]
    pub fn try_places<'a, W, E>(
        &self,
        db: Db,
        args: W,
        mut visit: impl FnMut(Place<'a>) -> Result<(), E>,
    ) -> Result<(), E>
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        let place = if self.publishes() { Place::Channel } else { Place::Key };
        self.keys_of(args.clone()).try_for_each(|key| visit(place(db, key)))?;
        if !self.keys.is_empty() && !self.reaches_any_key() {
            return Ok(());
        }
        let mut args = args.skip(1);
        let other = |arg: &[u8]| database(arg).ok().map(Db::from);
        match self.name {
            "dbsize" | "keys" | "randomkey" | "flushdb" => visit(Place::Contents(db)),
            "flushall" => visit(Place::Everything),
            "function|load"
            | "function|delete"
            | "function|flush"
            | "function|restore"
            | "script|flush"
            | "config|set"
            | super::CHANGE_SETTINGS => visit(Place::AllShards),
            "scan" => {
                let cursor = args.next().and_then(|arg| parse_cursor(arg).ok());
                visit(Place::Cursor(db, cursor.unwrap_or(0)))
            }
            "swapdb" => args.filter_map(other).map(Place::Database).try_for_each(visit),
            "move" | "copy" => {
                let mut is_target = self.name == "move";
                let follows_keyword =
                    |arg: &&[u8]| std::mem::replace(&mut is_target, is_keyword(arg, "db"));
                let keys = if self.name == "move" { 1 } else { 2 };
                let targets = args.skip(keys).filter(follows_keyword).filter_map(other);
                targets.filter(|target| *target != db).map(Place::Database).try_for_each(visit)
            }
            "publish" | "wait" | "waitaof" | "replicas.count" => visit(Place::Near(db)),
            _ if self.access == Access::Script && !self.keys.is_empty() => visit(Place::Near(db)),
            _ => Ok(()),
        }
    }
}
