//! The numbers of the databases, and the slots by which logs and checkpoints name them.
//!
//! Formats 3 to 5 have 16 databases for clients, followed by two internal ones. Those keep their slots:
//!
//! ```text
//! number   0 ... 15   scripts   channels   16 ... 255
//! slot     0 ... 15   16        17         18 ... 257
//! ```

use bytes::BufMut;
use collections::packing::{put_number, take_number};

/// The number of any database. Where only those of clients can occur, it is a `u8`.
pub type Db = u16;

/// The number of databases that clients can select. memcached's clients use database 0.
pub const DATABASES: Db = 256;

/// The first *high* database. These need [format 6](crate::version::HIGH_DATABASES).
pub const FIRST_HIGH_DB: u8 = 16;

/// The database of loaded scripts. Each is a string under its SHA-1.
pub const SCRIPTS_DB: Db = DATABASES;

/// The database of the subscriptions to channels, from format 4 on, of unacknowledged pops, and of
/// the libraries of functions.
pub const CHANNELS_DB: Db = SCRIPTS_DB + 1;

/// The number of databases with those of the scripts and the subscriptions.
pub const ALL_DATABASES: u16 = CHANNELS_DB + 1;

const LOW: u16 = FIRST_HIGH_DB as u16;
const INTERNAL: u16 = ALL_DATABASES - DATABASES;

/// The slot of a database.
#[inline(always)]
pub const fn slot_of(db: Db) -> u16 {
    match db {
        ..LOW => db,
        LOW..DATABASES => db + INTERNAL,
        DATABASES.. => db - DATABASES + LOW,
    }
}

/// The database in a slot below [`ALL_DATABASES`].
#[inline(always)]
pub const fn db_in_slot(slot: u16) -> Db {
    match slot {
        ..LOW => slot,
        _ if slot < LOW + INTERNAL => slot - LOW + DATABASES,
        _ => slot - INTERNAL,
    }
}

/// Appends the slot of a database, as a number of one or two bytes.
#[inline(always)]
pub(crate) fn put_slot(db: Db, out: &mut impl BufMut) {
    put_number(slot_of(db).into(), out);
}

/// Takes what [`put_slot`] has written. `None` if there is no such slot.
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
    fn each_database_has_a_slot_and_those_of_format_5_stay() {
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
