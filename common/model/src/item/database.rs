//! Database numbers, and the *ordinals* that identify databases in logs and checkpoints.
//!
//! Formats 3 to 5 have 16 client databases followed by two internal ones. The internal databases
//! keep those ordinals in later formats:
//!
//! ```text
//! number   0 ... 15   scripts   channels   16 ... 255
//! ordinal  0 ... 15   16        17         18 ... 257
//! ```

use bytes::BufMut;
use collections::packing::{put_number, take_number};

/// The number of a client or internal database. Code that handles only client databases uses `u8`
/// instead.
pub type Db = u16;

/// The number of databases that clients can select. Clients of the memcached protocols use
/// database 0.
pub const DATABASES: Db = 256;

/// The first *high* database. The ordinals of the high databases follow those of the internal ones.
pub const FIRST_HIGH_DB: u8 = 16;

/// The internal database of loaded scripts. Each script is stored as a string under its SHA-1.
pub const SCRIPTS_DB: Db = DATABASES;

/// The internal database that holds channel subscriptions (since format 4), unacknowledged pops,
/// function libraries, and the progress of a shard's import.
pub const CHANNELS_DB: Db = SCRIPTS_DB + 1;

/// The total number of databases, including the two internal ones.
pub const ALL_DATABASES: u16 = CHANNELS_DB + 1;

/// The number of client databases whose ordinals precede those of the internal databases.
const LOW_DATABASES: u16 = FIRST_HIGH_DB as u16;
const INTERNAL_DATABASES: u16 = ALL_DATABASES - DATABASES;

/// Returns the ordinal of a database.
#[inline(always)]
pub const fn ordinal_of(db: Db) -> u16 {
    match db {
        ..LOW_DATABASES => db,
        LOW_DATABASES..DATABASES => db + INTERNAL_DATABASES,
        DATABASES.. => db - DATABASES + LOW_DATABASES,
    }
}

/// Returns the database with `ordinal`, which must be less than [`ALL_DATABASES`].
#[inline(always)]
pub const fn db_with_ordinal(ordinal: u16) -> Db {
    match ordinal {
        ..LOW_DATABASES => ordinal,
        _ if ordinal < LOW_DATABASES + INTERNAL_DATABASES => ordinal - LOW_DATABASES + DATABASES,
        _ => ordinal - INTERNAL_DATABASES,
    }
}

/// Appends a database's ordinal as a variable-length number of one or two bytes.
#[inline(always)]
pub(crate) fn put_db(db: Db, out: &mut impl BufMut) {
    put_number(ordinal_of(db).into(), out);
}

/// Reads an ordinal written by [`put_db`], and returns its database. Returns `None` if the ordinal
/// is invalid.
#[inline(always)]
pub(crate) fn take_db(input: &mut &[u8]) -> Option<Db> {
    if let [db @ ..FIRST_HIGH_DB, ref rest @ ..] = **input {
        *input = rest;
        return Some(db.into());
    }
    let ordinal = u16::try_from(take_number(input)?).ok()?;
    (ordinal < ALL_DATABASES).then(|| db_with_ordinal(ordinal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinals_round_trip_and_match_format_5() {
        let written = |db| {
            let mut out = Vec::new();
            put_db(db, &mut out);
            out
        };
        assert_eq!([0, 15, SCRIPTS_DB, CHANNELS_DB, 16].map(written).concat(), [0, 15, 16, 17, 18]);
        for db in 0..ALL_DATABASES {
            assert_eq!(take_db(&mut &written(db)[..]), Some(db));
        }
        assert_eq!(take_db(&mut &[0x82, 2][..]), None);
    }
}
