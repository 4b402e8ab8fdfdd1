//! The Lua scripts that the simulated clients run.
//!
//! Most scripts take two keys in the same database. `ARGV` holds the operation's tag, an amount and
//! the second key again. A script that can fail does so before it writes anything.

use model::item::SCRIPTS_DB;

use crate::history::{Key, key_in};

/// No transfer by a script takes an account further below zero.
pub(crate) const OVERDRAFT: i64 = 100;

const TRANSFER: &str = "
local balance, amount = tonumber(redis.call('GET', KEYS[1]) or 0), tonumber(ARGV[2])
if balance - amount < -100 then return {ARGV[1], balance} end
redis.call('SET', KEYS[1], balance - amount)
return {ARGV[1], balance, redis.call('INCRBY', KEYS[2], amount)}";

const COPY: &str = "
local value = redis.call('GET', KEYS[1])
if value then redis.call('SET', ARGV[3], value) else redis.call('DEL', ARGV[3]) end
return {ARGV[1], value and #value or -1}";

const LIST: &str = "
local keys = redis.call('KEYS', '*')
table.sort(keys)
return {ARGV[1], keys}";

const EACH: &str = "
local replies, at = {ARGV[1]}, 2
while ARGV[at] do
  local last = at + tonumber(ARGV[at])
  replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, last))
  at = last + 1
end
return replies";

/// A script.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Script {
    /// Moves the amount from one account to another, within the [`OVERDRAFT`].
    Transfer,
    /// Makes the second key equal to the first. It does not declare the second one.
    Copy,
    /// Lists the keys of the database.
    List,
    /// Runs the commands that follow the tag in `ARGV`, each after its number of words.
    Each,
}

impl Script {
    pub(crate) const ALL: [Script; 4] =
        [Script::Transfer, Script::Copy, Script::List, Script::Each];

    pub(crate) fn source(self) -> &'static str {
        match self {
            Script::Transfer => TRANSFER,
            Script::Copy => COPY,
            Script::List => LIST,
            Script::Each => EACH,
        }
    }

    /// The SHA-1 of its source.
    pub(crate) fn sha(self) -> &'static str {
        match self {
            Script::Transfer => "1716a68a547834836283999d9257fb1e4703da3d",
            Script::Copy => "accb1b595b613bba5fa5a57c7eb68fac32bcfe4d",
            Script::List => "f561d51be92c31462f989f130867feb96b0fdf61",
            Script::Each => "6889c793df12bfe0d5fde004eab7ffba5a6acb3e",
        }
    }

    /// The key under which the store keeps it.
    pub(crate) fn key(self) -> Key {
        key_in(SCRIPTS_DB, self as Key)
    }
}
