//! Commands that move items between databases or pick a random key.

use bytes::Bytes;

use super::unacked;
use crate::commands::arguments::{database, integer};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::SAME_OBJECT;
use crate::commands::spec::{ANY_KEY, FAST, FULL_PERMISSIONS, NO_KEY, ONE_KEY, READ_ONLY, Spec};
use crate::settings::Class;
use crate::shards::Slots;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("move", 3, ONE_KEY, move_item).with(ANY_KEY | FAST).acl(category::KEYSPACE),
    Spec::write("swapdb", 3, NO_KEY, swapdb)
        .with(ANY_KEY | FULL_PERMISSIONS | FAST)
        .acl(category::KEYSPACE | category::DANGEROUS),
    Spec::read("randomkey", 1, NO_KEY, randomkey).with(READ_ONLY | ANY_KEY).acl(category::KEYSPACE),
];

fn move_item(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    let db = draft.checked_db(database(&args[2])?)?;
    if db == draft.db() {
        return Err(SAME_OBJECT);
    }
    let Some(item) = draft.get(key) else { return Ok(Reply::Integer(0)) };
    if draft.within(db, |draft| draft.get(key).is_some()) {
        return Ok(Reply::Integer(0));
    }
    let item = draft.make_movable(key, item)?;
    draft.within(db, |draft| draft.put(key, item))?;
    draft.remove(key);
    draft.notify(Class::Generic, "move_from", key);
    draft.within(db, |draft| draft.notify(Class::Generic, "move_to", key));
    Ok(Reply::Integer(1))
}

fn swapdb(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    for (arg, which) in args[1..].iter().zip(["first", "second"]) {
        if integer(arg).is_none_or(|number| i32::try_from(number).is_err()) {
            return Err(Reply::error(format!("ERR invalid {which} DB index")));
        }
    }
    let databases =
        [draft.checked_db(database(&args[1])?)?, draft.checked_db(database(&args[2])?)?];
    if databases[0] != databases[1] {
        databases.iter().try_for_each(|db| draft.require_at_rest(&Slots::of_database(*db)))?;
        draft.swap(databases)?;
        unacked::swap(draft, databases)?;
    }
    Ok(Reply::OK)
}

/// Scans from a random position to the first part of the table that contains keys visible to the
/// client, and picks one of those keys. Skipping empty parts is free.
fn randomkey(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    // All databases share one table, which may be huge even if this database is empty.
    if draft.size(draft.db()).items == 0 {
        return Ok(Reply::Nil);
    }

    // If there is no key between the random position and the end, wrap around to the start.
    for mut cursor in [draft.random_cursor(), 0] {
        loop {
            let mut count = 0;
            let (next, _) = draft.scan(cursor, &mut |_, _| count += 1);
            draft.spend(0)?;
            if let Some(chosen) = draft.random().checked_rem(count) {
                return Ok(nth_key(draft, cursor, chosen));
            }
            if next == 0 {
                break;
            }
            cursor = next;
        }
    }
    Ok(Reply::Nil)
}

/// Returns the key with index `chosen` in the scan step that starts at `cursor`.
fn nth_key(draft: &mut Draft<'_>, cursor: u64, chosen: u64) -> Reply {
    let mut found = Reply::Nil;
    let mut passed = 0;
    draft.scan(cursor, &mut |key, _| {
        if passed == chosen {
            found = Reply::bulk(key);
        }
        passed += 1;
    });
    found
}
