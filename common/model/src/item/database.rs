//! Database numbers, and the *slots* that identify databases in logs and checkpoints.
//!
//! Formats 3 to 5 have 16 client databases followed by two internal ones. The internal databases
//! keep those slots in later formats:
//!
//! ```text
//! number   0 ... 15   scripts   channels   16 ... 255
//! slot     0 ... 15   16        17         18 ... 257
//! ```

use bytes::BufMut;
use collections::packing::{put_number, take_number};

/// The number of a client or internal database. Code that handles only client databases uses `u8`
/// instead.
pub type Db = u16;

/// The number of databases that clients can select. Clients of the memcached protocols use
/// database 0.
pub const DATABASES: Db = 256;

/// The first *high* database.
pub const FIRST_HIGH_DB: u8 = 16;

/// The internal database of loaded scripts. Each script is stored as a string under its SHA-1.
pub const SCRIPTS_DB: Db = DATABASES;

/// The internal database that holds channel subscriptions (since format 4), unacknowledged pops,
/// function libraries, and the progress of a shard's import.
pub const CHANNELS_DB: Db = SCRIPTS_DB + 1;

/// The total number of databases, including the two internal ones.
pub const ALL_DATABASES: u16 = CHANNELS_DB + 1;

/// The number of client databases whose slots precede those of the internal databases.
const LOW_DATABASES: u16 = FIRST_HIGH_DB as u16;
const INTERNAL_DATABASES: u16 = ALL_DATABASES - DATABASES;

/// Returns the slot of a database.
#[inline(always)]
pub const fn slot_of(db: Db) -> u16 {
    match db {
        ..LOW_DATABASES => db,
        LOW_DATABASES..DATABASES => db + INTERNAL_DATABASES,
        DATABASES.. => db - DATABASES + LOW_DATABASES,
    }
}

/// Returns the database in `slot`, which must be less than [`ALL_DATABASES`].
#[inline(always)]
pub const fn db_in_slot(slot: u16) -> Db {
    match slot {
        ..LOW_DATABASES => slot,
        _ if slot < LOW_DATABASES + INTERNAL_DATABASES => slot - LOW_DATABASES + DATABASES,
        _ => slot - INTERNAL_DATABASES,
    }
}

/// Appends a database's slot as a variable-length number of one or two bytes.
#[inline(always)]
pub(crate) fn put_slot(db: Db, out: &mut impl BufMut) {
    put_number(slot_of(db).into(), out);
}

/// Reads a slot written by [`put_slot`], and returns its database. Returns `None` if the slot is
/// invalid.
#[inline(always)]
pub(crate) fn take_slot(input: &mut &[u8]) -> Option<Db> {
    if let [db @ ..FIRST_HIGH_DB, ref rest @ ..] = **input {
        *input = rest;
        return Some(db.into());
    }
    let slot = u16::try_from(take_number(input)?).ok()?;
    (slot < ALL_DATABASES).then(|| db_in_slot(slot))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_round_trip_and_match_format_5() {
        let written = |db| {
            let mut out = Vec::new();
            put_slot(db, &mut out);
            out
        };
        assert_eq!([0, 15, SCRIPTS_DB, CHANNELS_DB, 16].map(written).concat(), [0, 15, 16, 17, 18]);
        for db in 0..ALL_DATABASES {
            assert_eq!(take_slot(&mut &written(db)[..]), Some(db));
        }
        assert_eq!(take_slot(&mut &[0x82, 2][..]), None);
    }
}
