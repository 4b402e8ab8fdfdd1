//! Translates the commands with which Redis 8.10 and later move several elements between two keys.
//!
//! Redis replicates these commands as they are, so which elements move depends on the data. Each
//! becomes a script of commands that this store has.

use super::arguments::{OwnedArgs, build_command, is_any_of, split_counted};
use crate::commands::integer;

/// Takes the commands that pop and push, a count, and whether to push in reverse order. A list that
/// is moved onto itself may be empty in between, so its expiry time is set again.
const MOVE_ELEMENTS: &[u8] = b"\
local at = KEYS[1] == KEYS[2] and redis.call('pexpiretime', KEYS[1]) or -1
local all = redis.call(ARGV[1], KEYS[1], ARGV[3]) or {}
for i = 1, #all do redis.call(ARGV[2], KEYS[2], all[ARGV[4] == '1' and #all + 1 - i or i]) end
if at > 0 then redis.call('pexpireat', KEYS[1], string.format('%.0f', at)) end";

/// Takes the arguments of a `ZRANGE ... WITHSCORES` that selects the members.
const MOVE_RANGE: &[u8] = b"\
if KEYS[1] == KEYS[2] then return end
local all = redis.call('zrange', KEYS[1], unpack(ARGV))
for i = 1, #all, 2 do
  redis.call('zadd', KEYS[2], all[i + 1], all[i])
  redis.call('zrem', KEYS[1], all[i])
end";

/// Takes `nx`, `xx` or an empty string, followed by the members.
const MOVE_MEMBERS: &[u8] = b"\
if KEYS[1] == KEYS[2] then return end
for i = 2, #ARGV do
  local score = redis.call('zscore', KEYS[1], ARGV[i])
  if score and ARGV[1] ~= (redis.call('zscore', KEYS[2], ARGV[i]) and 'nx' or 'xx') then
    redis.call('zadd', KEYS[2], score, ARGV[i])
    redis.call('zrem', KEYS[1], ARGV[i])
  end
end";

/// `LMOVEM source destination LEFT|RIGHT LEFT|RIGHT [COUNT|EXACTLY count OBO|BULK]`
pub(super) fn lmovem(args: &[Vec<u8>]) -> Option<OwnedArgs> {
    let [source, destination, from, to, options @ ..] = args else { return None };
    let (count, keeps_order): (&[u8], _) = match options {
        [] => (b"1", false),
        [_, count, order] => (count, is_any_of(order, "bulk")),
        _ => return None,
    };
    let pop = if is_any_of(from, "left") { b"lpop" } else { b"rpop" };
    let push = if is_any_of(to, "left") { b"lpush" } else { b"rpush" };
    // Popping and pushing at the same end reverses the elements, which `BULK` must undo.
    let reverses = if keeps_order && from.eq_ignore_ascii_case(to) { b"1" } else { b"0" };
    let script_args = build_command(&[pop, push, count, reverses], &[]);
    Some(build_command(&[b"eval", MOVE_ELEMENTS, b"2", source, destination], &script_args))
}

/// `ZMOVE source destination MIN|MAX|BYSCORE min max [COUNT count]`
pub(super) fn zmove(args: &[Vec<u8>]) -> Option<OwnedArgs> {
    let [source, destination, selector, options @ ..] = args else { return None };
    let (bounds, count) = match options {
        [bounds @ .., keyword, count] if is_any_of(keyword, "count") => (bounds, Some(&count[..])),
        bounds => (bounds, None),
    };
    let mut range = match bounds {
        [min, max] => {
            build_command(&[min, max, b"byscore", b"limit", b"0", count.unwrap_or(b"-1")], &[])
        }
        [] => {
            let last = count.map_or(Some(1), integer)?.checked_sub(1)?;
            build_command(&[b"0", last.to_string().as_bytes()], &[])
        }
        _ => return None,
    };
    range.extend(is_any_of(selector, "max").then(|| b"rev".to_vec()));
    range.push(b"withscores".to_vec());
    Some(build_command(&[b"eval", MOVE_RANGE, b"2", source, destination], &range))
}

/// `ZMOVEMEMBER source destination [NX|XX] MEMBERS count member... [NX|XX]`
pub(super) fn zmovemember(args: &[Vec<u8>]) -> Option<OwnedArgs> {
    let [source, destination, rest @ ..] = args else { return None };
    let at = rest.iter().position(|arg| is_any_of(arg, "members"))?;
    let (members, after) = split_counted(&rest[at + 1..], 1)?;
    let condition = rest[..at].first().or(after.first()).map(|it| it.to_ascii_lowercase());
    let condition = condition.unwrap_or_default();
    Some(build_command(&[b"eval", MOVE_MEMBERS, b"2", source, destination, &condition], members))
}
