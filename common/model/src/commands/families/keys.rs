//! Commands that work on items of any type.

use bytes::Bytes;

use super::{migration, unacked};
use crate::commands::arguments::{database, is_flush_mode, is_keyword};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Item, Reply};
use crate::commands::errors::{SAME_OBJECT, SYNTAX_ERROR};
use crate::commands::spec::{
    ALL_KEYS, ANY_KEY, DENY_OOM, FAST, FULL_PERMISSIONS, NO_KEY, ONE_KEY, Spec, TWO_KEYS,
};
use crate::item::{DATABASES, Db};
use crate::settings::Class;
use crate::shards::Slots;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("del", -2, ALL_KEYS, del).acl(category::KEYSPACE),
    Spec::write("unlink", -2, ALL_KEYS, del).with(FAST).acl(category::KEYSPACE),
    Spec::read("exists", -2, ALL_KEYS, exists).with(FAST).acl(category::KEYSPACE),
    Spec::read("touch", -2, ALL_KEYS, touch).with(FAST).acl(category::KEYSPACE),
    Spec::read("type", 2, ONE_KEY, type_of).with(FAST).acl(category::KEYSPACE),
    Spec::write("rename", 3, TWO_KEYS, rename).acl(category::KEYSPACE),
    Spec::write("renamenx", 3, TWO_KEYS, renamenx).with(FAST).acl(category::KEYSPACE),
    Spec::write("copy", -3, TWO_KEYS, copy).with(ANY_KEY | DENY_OOM).acl(category::KEYSPACE),
    Spec::write("flushdb", -1, NO_KEY, flushdb)
        .with(FULL_PERMISSIONS)
        .acl(category::KEYSPACE | category::DANGEROUS),
    Spec::write("flushall", -1, NO_KEY, flushall)
        .with(FULL_PERMISSIONS)
        .acl(category::KEYSPACE | category::DANGEROUS),
];

const NO_SUCH_KEY: Reply = Reply::static_error("ERR no such key");

fn del(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(Reply::count(args[1..].iter().filter(|key| draft.delete(key)).count()))
}

fn exists(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(Reply::count(args[1..].iter().filter(|key| draft.contains(key)).count()))
}

/// Like `EXISTS`, but marks the items as used, even after `CLIENT NO-TOUCH`.
fn touch(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let peeks = std::mem::take(&mut draft.peeks);
    let found = args[1..].iter().filter(|key| draft.get(key).is_some()).count();
    draft.peeks = peeks;
    Ok(Reply::count(found))
}

fn type_of(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(Reply::status(draft.peek(&args[1]).map_or("none", |item| item.item_type.name())))
}

/// Stores an item, and publishes the `new` event even if it replaces another item.
pub(super) fn put_as_new(draft: &mut Draft<'_>, key: &Bytes, item: Item) -> Result<(), Reply> {
    let replaces = draft.notifies(Class::New) && draft.peek(key).is_some();
    draft.put(key, item)?;
    if replaces {
        draft.notify(Class::New, "new", key);
    }
    Ok(())
}

fn rename(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let from = &args[1];
    let to = &args[2];
    let item = draft.get(from).ok_or(NO_SUCH_KEY)?;
    if from != to {
        let item = draft.make_movable(from, item)?;
        put_as_new(draft, to, item)?;
        draft.remove(from);
        draft.notify(Class::Generic, "rename_from", from);
        draft.notify(Class::Generic, "rename_to", to);
    }
    Ok(Reply::OK)
}

fn renamenx(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    draft.get(&args[1]).ok_or(NO_SUCH_KEY)?;
    if draft.get(&args[2]).is_some() {
        return Ok(Reply::Integer(0));
    }
    rename(draft, args).map(|_| Reply::Integer(1))
}

fn copy(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let from = &args[1];
    let to = &args[2];
    let mut options = args[3..].iter();
    let mut db = draft.db();
    let mut replaces = false;
    while let Some(option) = options.next() {
        if is_keyword(option, "replace") {
            replaces = true;
        } else {
            let arg = options.next().filter(|_| is_keyword(option, "db")).ok_or(SYNTAX_ERROR)?;
            db = draft.checked_db(database(arg)?)?;
        }
    }
    if db == draft.db() && from == to {
        return Err(SAME_OBJECT);
    }
    let Some(item) = draft.get(from) else { return Ok(Reply::Integer(0)) };
    if !replaces && draft.within(db, |draft| draft.get(to).is_some()) {
        return Ok(Reply::Integer(0));
    }
    let item = draft.make_movable(from, item)?;
    draft.within(db, |draft| {
        put_as_new(draft, to, item)?;
        draft.notify(Class::Generic, "copy_to", to);
        Ok(Reply::Integer(1))
    })
}

fn flushdb(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    flush(draft, args, draft.db()..draft.db() + 1)
}

/// Flushes all client databases. Loaded scripts are kept.
fn flushall(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    flush(draft, args, 0..DATABASES)
}

fn flush(draft: &mut Draft<'_>, args: &[Bytes], databases: std::ops::Range<Db>) -> CommandResult {
    if !is_flush_mode(&args[1..]) {
        return Err(SYNTAX_ERROR);
    }
    let is_all = databases.len() > 1;
    draft.require_at_rest(&if is_all {
        Slots::all()
    } else {
        Slots::of_database(databases.start)
    })?;
    unacked::forget_databases(draft, &databases)?;
    migration::record_flush(draft, &databases)?;
    match databases.len() {
        1 => draft.flush(databases.start),
        _ => draft.databases_in_use().for_each(|db| draft.flush(db)),
    }
    Ok(Reply::OK)
}
