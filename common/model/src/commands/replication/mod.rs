//! Translates the commands in a Redis replication stream or AOF into this store's commands.
//!
//! Most commands pass through unchanged, because Redis has already replaced random choices and
//! scripts with their effects. However, every expiry time is [held](held_ms), and newer command
//! forms are rewritten to older ones where an equivalent exists. Redis propagates a command only if
//! it had an effect, so conditions on the command as a whole can be dropped.
//!
//! *Holding* an expiry time postpones it far into the future, so that only the Redis server decides
//! when a key expires.
//!
//! Every translated command must pass through [`Skipped::filter`], which keeps track of the data
//! that this store cannot hold.

mod arguments;
mod moves;
mod skipped;

use collections::types::ItemType;
use rdb::{Element, Payload, ValueType};

use super::families::streams::content_digest;
use super::{Spec, held_ms, integer};
use crate::limits::MAX_ELEMENT_BYTES;
use arguments::{build_command, destination, is_any_of, split_counted};
use skipped::placeholder;

pub use super::families::payloads::lacks_type;
pub use arguments::OwnedArgs;
pub use skipped::Skipped;

/// The maximum number of bytes of a command's name that an error message shows.
const MAX_SHOWN_NAME_BYTES: usize = 60;

/// The writes that leave their first key with a value that this store cannot hold: a set with
/// expiring members, an array, a vector set, a rate limiter or a path hash.
const UNSUPPORTED_WRITES: &str = "saddex sexpire sexpireat spexpire spexpireat ardel ardelrange \
     arinsert armset arring arseek arset vadd vrem vsetattr gcra gcrasetvalue phdel phmset \
     phpathdel phset";

/// A script that emulates `HSETEX ... KEEPTTL`, which Redis 8 also sends for `HINCRBYFLOAT`.
const SET_FIELDS_KEEPING_EXPIRY: &[u8] = b"\
for i = 1, #ARGV, 2 do
  local at = redis.call('hpexpiretime', KEYS[1], 'fields', 1, ARGV[i])[1]
  redis.call('hset', KEYS[1], ARGV[i], ARGV[i + 1])
  if at > 0 then redis.call('hpexpireat', KEYS[1], string.format('%.0f', at), 'fields', 1, ARGV[i]) end
end";

/// Translates one stream of commands.
#[derive(Clone, Copy, Debug)]
pub struct Translator {
    /// The only database to follow, or `None` to follow all of them.
    only_db: Option<u8>,
    /// The highest database number that can be followed.
    pub last_db: u8,
    /// The database currently selected in the Redis stream.
    db: i64,
    /// Whether `EVAL` is passed through. Old versions of Redis log scripts instead of their writes.
    pub runs_scripts: bool,
    /// Whether the stream is between a `MULTI` and its `EXEC`.
    pub is_in_multi: bool,
}

/// Returns whether this is a command that Redis sends when a key or field expires.
pub fn may_be_expiry(args: &OwnedArgs) -> bool {
    is_any_of(&args[0], "del unlink hdel")
}

impl Translator {
    /// Creates a translator that follows all databases, or just the database `only`.
    pub fn new(only_db: Option<u8>) -> Self {
        Translator { only_db, last_db: u8::MAX, db: 0, runs_scripts: false, is_in_multi: false }
    }

    /// Translates one Redis command into zero or more commands, each paired with its database.
    /// Returns an explanation if the command cannot be translated.
    pub fn translate(
        &mut self,
        mut args: OwnedArgs,
        now_ms: u64,
    ) -> Result<Vec<(u8, OwnedArgs)>, String> {
        args[0].make_ascii_lowercase();
        let name = args[0].clone();
        let error = |problem: &str| has_run(&name, problem);
        let unsupported = || {
            error(
                "which the store cannot repeat: change the program that uses it. If the name comes from \
             rename-command, give the store that directive, too",
            )
        };
        let is_followed = |db: &[u8]| self.only_db.is_none_or(|it| integer(db) == Some(it.into()));
        let follows_selected_db = self.only_db.is_none_or(|only| self.db == i64::from(only));
        match (&name[..], &args[1..]) {
            (b"select", [db]) => self.db = integer(db).ok_or_else(unsupported)?,
            (b"multi" | b"exec", _) => self.is_in_multi = name == b"multi",
            // Published messages are not copied, because subscribers switch to this store together
            // with their applications. `PFCOUNT` can be skipped too: Redis propagates it only
            // because it cached its result in the value.
            (b"ping" | b"replconf" | b"publish" | b"spublish" | b"pfcount", _) => {}
            (b"script", [verb, _]) if is_any_of(verb, "load") => return Ok(vec![(0, args)]),
            (b"script", _) => {}
            (b"function", _) if self.only_db.is_none() => return Ok(vec![(0, args)]),
            // When following a single database, never remove a library, because applications that
            // use the cluster's other databases may need it.
            (b"function", [verb, .., code]) if is_any_of(verb, "load") => {
                return Ok(vec![(0, build_command(&[&name, verb, b"replace", code], &[]))]);
            }
            (b"function", [verb, payload, ..]) if is_any_of(verb, "restore") => {
                return Ok(vec![(0, build_command(&[&name, verb, payload, b"replace"], &[]))]);
            }
            (b"function", [verb, ..]) if is_any_of(verb, "delete flush") => {}
            (b"eval" | b"evalsha", _) if !self.runs_scripts => {
                return Err(error(
                    "and sent the script, not its writes: set lua-replicate-commands",
                ));
            }
            (b"flushall", _) if self.only_db.is_none() && self.last_db == u8::MAX => {
                return Ok(vec![(0, vec![name])]);
            }
            (b"flushall", _) => {
                let databases = self.only_db.map_or(0..=self.last_db, |db| db..=db);
                return Ok(databases.map(|db| (db, build_command(&[b"flushdb"], &[]))).collect());
            }
            (b"swapdb", both) if !both.iter().any(|db| is_followed(db)) => {}
            (b"swapdb", both) if both.iter().all(|db| is_followed(db)) => {
                return Ok(vec![(0, args)]);
            }
            (b"swapdb", _) => return Err(error("with another database: follow all of them")),
            _ => {
                // `MOVE` and `COPY` may involve two databases, of which only one may be followed.
                // Moving a key out of the followed database is a deletion.
                let commands = match (
                    follows_selected_db,
                    destination(&args).map_or(follows_selected_db, is_followed),
                ) {
                    (true, true) => rewrite(args, now_ms).ok_or_else(unsupported)?,
                    (true, false) if name == b"move" => {
                        vec![build_command(&[b"del", &args[1]], &[])]
                    }
                    (_, false) => return Ok(Vec::new()),
                    (false, true) => {
                        return Err(error("from another database: follow all of them"));
                    }
                };
                let db = u8::try_from(self.db).ok().filter(|db| *db <= self.last_db);
                let db = db.ok_or_else(|| {
                    error(&format!("in database {}, which the store lacks", self.db))
                })?;
                return Ok(commands.into_iter().map(|args| (db, args)).collect());
            }
        }
        Ok(Vec::new())
    }
}

/// Rewrites a command into equivalent commands of this store, or returns `None` if there are none.
fn rewrite(args: OwnedArgs, now_ms: u64) -> Option<Vec<OwnedArgs>> {
    let expire = |key: &[u8], unit: &[u8], time: &[u8]| {
        Some(vec![build_command(&[b"pexpireat", key, &held_time_arg(unit, time, now_ms)?], &[])])
    };
    match (&args[0][..], &args[1..]) {
        (b"set", [key, value, options @ ..]) if !options.is_empty() => {
            Some(vec![build_command(&[b"set", key, value], &expiry_args(options, now_ms)?)])
        }
        (name @ (b"setex" | b"psetex"), [key, time, value]) => {
            let at = held_time_arg(if name == b"setex" { b"ex" } else { b"px" }, time, now_ms)?;
            Some(vec![build_command(&[b"set", key, value, b"pxat", &at], &[])])
        }
        (b"msetex", counted) => {
            let (pairs, options) = split_counted(counted, 2)?;
            let lifetime = expiry_args(options, now_ms)?;
            Some(
                pairs
                    .chunks(2)
                    .map(|it| build_command(&[b"set", &it[0], &it[1]], &lifetime))
                    .collect(),
            )
        }
        (b"expire", [key, time, ..]) => expire(key, b"ex", time),
        (b"pexpire", [key, time, ..]) => expire(key, b"px", time),
        (b"expireat", [key, time, ..]) => expire(key, b"exat", time),
        (b"pexpireat", [key, time, ..]) => expire(key, b"pxat", time),
        (b"hpexpireat", [key, time, rest @ ..]) => {
            let (names, conditions) = split_fields(rest, 1)?;
            Some(vec![expire_fields(
                key,
                &held_time_arg(b"pxat", time, now_ms)?,
                &conditions,
                names,
            )])
        }
        (b"hsetex", [key, rest @ ..]) => {
            let (pairs, options) = split_fields(rest, 2)?;
            Some(set_fields(key, pairs, &expiry_args(&options, now_ms)?))
        }
        (b"delex", [key, ..]) => Some(vec![build_command(&[b"del", key], &[])]),
        (b"hgetdel", [key, rest @ ..]) => {
            Some(vec![build_command(&[b"hdel", key], split_fields(rest, 1)?.0)])
        }
        (b"restore" | b"restore-asking", [key, time, payload, options @ ..]) => {
            let mut commands = restore(key, payload)?;
            if time != b"0" {
                let is_absolute = options.iter().any(|option| is_any_of(option, "absttl"));
                commands.extend(expire(key, if is_absolute { b"pxat" } else { b"px" }, time)?);
            }
            Some(commands)
        }
        (b"xadd" | b"xtrim", _) => Some(add_or_trim(args)),
        // The receipt's entry may have been trimmed, which `XIDMPRECORD` would reject.
        (b"xidmprecord", [key, producer, message, id]) => {
            Some(vec![build_command(&[b"stream.receipt", key, producer, message, id, b"new"], &[])])
        }
        (b"move", [key, db, _replace]) => Some(vec![
            build_command(&[b"copy", key, key, b"db", db, b"replace"], &[]),
            build_command(&[b"del", key], &[]),
        ]),
        (b"lmovem", rest) => Some(vec![moves::lmovem(rest)?]),
        (b"zmove", rest) => Some(vec![moves::zmove(rest)?]),
        (b"zmovemember", rest) => Some(vec![moves::zmovemember(rest)?]),
        // A native bitmap is a string here. Converting a missing key creates an empty one.
        (b"bitconvert", [key]) => Some(vec![build_command(&[b"append", key, b""], &[])]),
        (b"bitroarop", rest) => Some(vec![build_command(&[b"bitop"], rest)]),
        (b"saddex", [key, rest @ ..]) if let Some(members) = members_without_expiry(rest) => {
            Some(vec![build_command(&[b"sadd", key], members)])
        }
        // These only remove what the store never has.
        (b"spersist", _) => Some(Vec::new()),
        (b"bless", [verb, ..]) if is_any_of(verb, "clear") => Some(Vec::new()),
        _ if Spec::named(&args[0]).is_some_and(|spec| !spec.is_internal()) => Some(vec![args]),
        _ => Some(vec![unsupported_write(&args)?]),
    }
}

/// Returns a placeholder for a command that the store lacks, or `None` if it is unknown which data
/// the command changes. A module's commands have a dot in their names, and their key comes first.
fn unsupported_write(args: &OwnedArgs) -> Option<OwnedArgs> {
    let name = &args[0][..];
    let is_keyless = name == b"bless" || name.starts_with(b"ft.") || name.starts_with(b"_ft.");
    let is_known = is_keyless || name.contains(&b'.') || is_any_of(name, UNSUPPORTED_WRITES);
    let key = args.get(1).filter(|_| !is_keyless).map(Vec::as_slice);
    is_known.then(|| placeholder(&has_run(name, "which the store lacks"), key))
}

fn has_run(name: &[u8], problem: &str) -> String {
    let shown = name[..name.len().min(MAX_SHOWN_NAME_BYTES)].to_ascii_uppercase();
    format!("the Redis has run {}, {problem}", shown.escape_ascii())
}

/// Returns the members that a `SADDEX` adds, unless it gives them an expiry time.
fn members_without_expiry(args: &[Vec<u8>]) -> Option<&[Vec<u8>]> {
    let at = args.iter().position(|arg| is_any_of(arg, "members"))?;
    let (members, after) = split_counted(&args[at + 1..], 1)?;
    args[..at].iter().chain(after).all(|it| is_any_of(it, "mnx mxx keepttl")).then_some(members)
}

/// Converts a time argument to held Unix milliseconds. Redis 6 sends relative times.
fn held_time_arg(unit: &[u8], time: &[u8], now_ms: u64) -> Option<Vec<u8>> {
    let (step_ms, zero_ms) = match &unit.to_ascii_lowercase()[..] {
        b"ex" => (1000, now_ms),
        b"px" => (1, now_ms),
        b"exat" => (1000, 0),
        b"pxat" => (1, 0),
        _ => return None,
    };
    let unix_ms = zero_ms.saturating_add_signed(integer(time)?.saturating_mul(step_ms));
    Some(held_ms(unix_ms).to_string().into_bytes())
}

/// Reduces the options of `SET` and similar commands to nothing, to `keepttl`, or to `pxat` and a
/// time.
fn expiry_args(mut options: &[Vec<u8>], now_ms: u64) -> Option<OwnedArgs> {
    let mut lifetime = Vec::new();
    while let Some(option) = options.split_off_first() {
        if is_any_of(option, "keepttl") {
            lifetime = build_command(&[b"keepttl"], &[]);
        } else if is_any_of(option, "ifeq ifne ifdeq ifdne") {
            options.split_off_first()?;
        } else if !is_any_of(option, "nx xx fnx fxx get") {
            lifetime = build_command(
                &[b"pxat", &held_time_arg(option, options.split_off_first()?, now_ms)?],
                &[],
            );
        }
    }
    Some(lifetime)
}

/// Returns the arguments announced by `FIELDS count`, and the options that surround them.
fn split_fields(args: &[Vec<u8>], width: usize) -> Option<(&[Vec<u8>], OwnedArgs)> {
    let at = args.iter().position(|arg| is_any_of(arg, "fields"))?;
    let (fields, after) = split_counted(&args[at + 1..], width)?;
    Some((fields, [&args[..at], after].concat()))
}

fn expire_fields(key: &[u8], at: &[u8], conditions: &[Vec<u8>], names: &[Vec<u8>]) -> OwnedArgs {
    let fields = build_command(&[b"fields", names.len().to_string().as_bytes()], names);
    [build_command(&[b"hpexpireat", key, at], conditions), fields].concat()
}

/// Returns commands that set hash fields. `lifetime` holds the expiry arguments: nothing,
/// `keepttl`, or `pxat` and a time.
fn set_fields(key: &[u8], pairs: &[Vec<u8>], lifetime: &[Vec<u8>]) -> Vec<OwnedArgs> {
    match lifetime {
        [] => vec![build_command(&[b"hset", key], pairs)],
        [_keepttl] => vec![build_command(&[b"eval", SET_FIELDS_KEEPING_EXPIRY, b"1", key], pairs)],
        [.., at] => {
            let names: Vec<_> = pairs.iter().step_by(2).cloned().collect();
            vec![build_command(&[b"hset", key], pairs), expire_fields(key, at, &[], &names)]
        }
    }
}

/// Translates `RESTORE`. Expiring hash fields are set again afterward, because the expiry times
/// inside the payload are not held.
fn restore(key: &[u8], bytes: &[u8]) -> Option<Vec<OwnedArgs>> {
    let mut commands = vec![build_command(&[b"restore", key, b"0", bytes, b"replace"], &[])];
    let payload = Payload::open(bytes)?;
    let value_type = payload.value_type().ok()?;
    if let ValueType::Other(name) = &value_type {
        return Some(vec![placeholder(&lacks_type(name), Some(key))]);
    }
    if value_type == ValueType::Known(ItemType::Hash) {
        let read = payload.value(MAX_ELEMENT_BYTES, &mut |element: Element<'_>| {
            if let Element::Field(name, value, Some(at_ms)) = element {
                let lifetime =
                    build_command(&[b"pxat", held_ms(at_ms).to_string().as_bytes()], &[]);
                commands.extend(set_fields(key, &build_command(&[name, value], &[]), &lifetime));
            }
            Ok(())
        });
        read.ok()?;
    }
    Some(commands)
}

/// Translates `XADD` or `XTRIM`, in which Redis sends combinations that only replicas accept.
///
/// Redis rewrites approximate trimming as exact trimming but keeps the `LIMIT`. It also keeps
/// `IDMP` beside the ID that it has chosen, so the receipt needs a command of its own.
fn add_or_trim(mut args: OwnedArgs) -> Vec<OwnedArgs> {
    let mut at = 2;
    let mut names = Vec::new();
    while let [option, next, rest @ ..] = args.get(at..).unwrap_or_default() {
        match &option.to_ascii_lowercase()[..] {
            b"nomkstream" | b"delref" | b"acked" => at += 1,
            b"maxlen" | b"minid" => at += 2 + usize::from(is_any_of(next, "= ~")),
            b"limit" => drop(args.drain(at..at + 2)),
            b"keepref" => drop(args.remove(at)),
            b"idmp" if !rest.is_empty() => names = args.drain(at..at + 3).skip(1).collect(),
            b"idmpauto" => names = args.drain(at..at + 2).skip(1).collect(),
            _ => break,
        }
    }
    let (Some(producer), Some([id, fields @ ..])) = (names.first(), args.get(at..)) else {
        return vec![args];
    };
    // If the ID is still `*`, the command was a duplicate, for which Redis added nothing.
    if id == b"*" {
        return Vec::new();
    }
    let message =
        names.get(1).cloned().unwrap_or_else(|| content_digest(fields.as_chunks().0).to_vec());
    let receipt =
        build_command(&[b"stream.receipt", &args[1], producer, &message, id, b"new"], &[]);
    vec![args, receipt]
}
