//! Decides what a replicated command means if the source or the destination has several parts.

use std::convert::Infallible;

use model::commands::{Place, Spec};

use super::backlog::OwnedArgs;
use crate::transfer::redis::cluster::SlotFilter;
use crate::transfer::redis::report::escape_truncated;

/// The effect that a primary's command has on the data of its whole Redis Cluster.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Effect {
    Run(OwnedArgs),
    /// Deletes the primary's keys in the command's database.
    FlushDatabase,
    /// Deletes the primary's keys in all databases.
    FlushAll,
    /// Runs a `FUNCTION DELETE`, for which the library need not exist.
    DeleteLibrary(OwnedArgs),
}

/// Returns the effect of a command from one of several primaries, or an error message.
///
/// Operators repeat each change of a function library on all primaries. The destination receives it
/// once from each, so the change is made idempotent.
pub(super) fn effect_in_cluster(mut args: OwnedArgs) -> Result<Effect, String> {
    let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    match (&args[0][..], &args[1..]) {
        (b"flushdb", _) => return Ok(Effect::FlushDatabase),
        (b"flushall", _) => return Ok(Effect::FlushAll),
        (b"swapdb", _) => {
            let why = "the Redis Cluster has run SWAPDB, which cannot be repeated for one primary";
            return Err(why.to_owned());
        }
        (b"function", [verb, _]) if is(verb, "delete") => return Ok(Effect::DeleteLibrary(args)),
        (b"function", [verb, _]) if is(verb, "load") => args.insert(2, b"replace".into()),
        (b"function", [verb, _, policy @ ..])
            if is(verb, "restore") && policy.iter().all(|it| is(it, "append")) =>
        {
            args.truncate(3);
            args.push(b"replace".into());
        }
        _ => {}
    }
    Ok(Effect::Run(args))
}

pub(super) fn keys_of(args: &OwnedArgs) -> impl Iterator<Item = &[u8]> {
    let words = args.iter().map(Vec::as_slice);
    Spec::of(words.clone()).map(|spec| spec.keys_of(words)).into_iter().flatten()
}

/// Returns the databases that a command in `db` needs on one shard, as `SWAPDB` and `MOVE` do.
fn databases_joined_by(db: u8, args: &OwnedArgs) -> Vec<u8> {
    let words = args.iter().map(Vec::as_slice);
    let Some(spec) = Spec::of(words.clone()) else { return Vec::new() };
    let mut joined = Vec::new();
    let Ok(()) = spec.try_places(db.into(), words, |place| {
        if let Place::Database(other) = place {
            joined.extend(u8::try_from(other));
        }
        Ok::<_, Infallible>(())
    });
    if !joined.is_empty() && keys_of(args).next().is_some() {
        joined.insert(0, db);
    }
    joined
}

/// Divides a command in the database `db` among the destinations that have these `filters`, and
/// returns the parts with the indexes of their destinations. `FLUSHDB` goes to the owners of its
/// database, and other commands without keys or databases go to all destinations.
///
/// Returns an error message if the command makes the data of one shard depend on those of another.
pub(super) fn divide(
    db: u8,
    args: OwnedArgs,
    filters: &[&SlotFilter],
) -> Result<Vec<(usize, OwnedArgs)>, String> {
    let count = filters.len();
    if count == 1 {
        return Ok(vec![(0, args)]);
    }
    let owners = |databases: &[u8]| {
        let has_any = |to: &usize| databases.iter().any(|db| filters[*to].selects_database(*db));
        Vec::from_iter((0..count).filter(has_any))
    };
    let joined = databases_joined_by(db, &args);
    if let [one, .., other] = joined[..] {
        let [to] = owners(&joined)[..] else {
            let name = escape_truncated(&args[0].to_ascii_uppercase());
            return Err(format!(
                "the Redis has run {name} on the databases {one} and {other}, which are not whole \
                 and on one shard: see `store status`, and `store shards move --database`"
            ));
        };
        return Ok(vec![(to, args)]);
    }
    let Some(first) = keys_of(&args).next() else {
        let all = if args[0] == b"flushdb" { owners(&[db]) } else { (0..count).collect() };
        return Ok(all.into_iter().map(|to| (to, args.clone())).collect());
    };
    let owner = |key: &[u8]| {
        filters.iter().position(|to| to.selects(db, key)).expect("each slot has a destination")
    };
    let to = owner(first);
    let Some(other) = keys_of(&args).find(|key| owner(key) != to) else {
        return Ok(vec![(to, args)]);
    };
    // Redis replicates `MSETNX` only if none of the keys existed, so each part succeeds too.
    let args_per_key = match &args[0][..] {
        b"del" | b"unlink" => 1,
        b"mset" | b"msetnx" => 2,
        name => {
            let [name, first, other] =
                [&name.to_ascii_uppercase()[..], first, other].map(escape_truncated);
            return Err(format!(
                "the Redis has run {name} on `{first}` and `{other}`, which belong to different \
                 shards: give such keys the same hash tag, as shards require"
            ));
        }
    };
    let mut parts = vec![vec![args[0].clone()]; count];
    for of_key in args[1..].chunks(args_per_key) {
        parts[owner(&of_key[0])].extend_from_slice(of_key);
    }
    Ok(parts.into_iter().enumerate().filter(|(_, part)| part.len() > 1).collect())
}

#[cfg(test)]
mod tests {
    use model::shards::{SlotRange, Slots, slot_of};

    use super::*;

    fn args(line: &str) -> OwnedArgs {
        line.split(' ').map(Vec::from).collect()
    }

    /// Divides a command among three shards. In database 0, the keys `0a` to `2c` belong to the shard
    /// whose index they begin with. The second shard has the databases 1 and 2, and the third has 3.
    fn divided_in(db: u8, line: &str) -> Result<Vec<(usize, OwnedArgs)>, String> {
        let filters = [(0, &[][..]), (1, &[1, 2]), (2, &[3])].map(|(index, databases)| {
            let slot = |letter| SlotRange::single(slot_of(format!("{index}{letter}").as_bytes()));
            let hashed = Slots::from_iter(['a', 'b', 'c'].map(slot));
            let add = |all: Slots, db: &u16| &all | &Slots::of_database(*db);
            SlotFilter::of_shard(&databases.iter().fold(hashed, add))
        });
        divide(db, args(line), &filters.each_ref())
    }

    fn divided(line: &str) -> Result<Vec<(usize, OwnedArgs)>, String> {
        divided_in(0, line)
    }

    #[test]
    fn divide_sends_commands_in_whole_databases_to_their_owners() {
        for (db, line, to) in [
            (1, "rename 0a 2b", 1),
            (3, "mset 0a x 1a y", 2),
            (3, "flushdb", 2),
            (0, "swapdb 1 2", 1),
            (1, "move 0a 2", 1),
            (2, "copy 0a 2b db 1", 1),
        ] {
            assert_eq!(divided_in(db, line), Ok(vec![(to, args(line))]), "{line}");
        }
        for (db, line) in [(0, "swapdb 2 3"), (0, "move 1a 1"), (1, "copy 0a 0b db 3")] {
            assert!(divided_in(db, line).unwrap_err().contains("on one shard"), "{line}");
        }
    }

    #[test]
    fn divide_sends_each_key_to_its_owner_and_keyless_commands_to_all() {
        for (line, parts) in [
            ("set 1a 2b", &[(1, "set 1a 2b")][..]),
            ("rename 2a 2b", &[(2, "rename 2a 2b")]),
            ("eval script 1 2a 0b", &[(2, "eval script 1 2a 0b")]),
            ("stream.receipt 1a p m 1-1 new", &[(1, "stream.receipt 1a p m 1-1 new")]),
            ("xgroup create 2a g 0", &[(2, "xgroup create 2a g 0")]),
            ("del 2a 0b 2c", &[(0, "del 0b"), (2, "del 2a 2c")]),
            ("mset 1a x 0b y 1a z", &[(0, "mset 0b y"), (1, "mset 1a x 1a z")]),
            ("flushdb", &[(0, "flushdb"), (1, "flushdb"), (2, "flushdb")]),
        ] {
            let parts = parts.iter().map(|(to, part)| (*to, args(part))).collect();
            assert_eq!(divided(line), Ok(parts), "{line}");
        }
    }

    #[test]
    fn divide_rejects_commands_that_move_data_between_shards() {
        for line in ["rename 0a 1b", "sunionstore 0a 0c 1b", "sort 0a store 1b", "copy 0a 1b"] {
            assert!(divided(line).unwrap_err().contains("on `0a` and `1b`"), "{line}");
        }
    }

    #[test]
    fn changes_of_libraries_can_be_repeated_for_each_primary() {
        for (line, repeatable) in [
            ("function LOAD code", "function LOAD replace code"),
            ("function load REPLACE code", "function load REPLACE code"),
            ("function restore dump", "function restore dump replace"),
            ("function restore dump APPEND", "function restore dump replace"),
            ("function restore dump FLUSH", "function restore dump FLUSH"),
        ] {
            assert_eq!(effect_in_cluster(args(line)), Ok(Effect::Run(args(repeatable))));
        }
    }
}
