//! The errors that several commands have in common.

use super::draft::Reply;

/// The error for a command or a key that is outside of the client's
/// [`Scope`](crate::transaction::Scope).
pub const NO_PERMISSION: Reply = Reply::fixed_error(
    "NOPERM this user has no permissions to run this command or to access one of its keys",
);

/// The error for a command that would write a file, at a server that has none.
pub const MEMORY_ONLY: Reply = Reply::fixed_error(
    "ERR this server runs with --memory-only, and writes no file: redis-cli --rdb fetches a copy",
);

/// The error for a command that concerns the connection, in a transaction.
pub const NOT_IN_A_TRANSACTION: Reply =
    Reply::fixed_error("ERR Command not allowed inside a transaction");

/// The error for an unknown option, or for options that exclude each other.
pub const SYNTAX_ERROR: Reply = Reply::fixed_error("ERR syntax error");

/// The error for a word that [`integer`](super::integer) refuses.
pub const NOT_AN_INTEGER: Reply = Reply::fixed_error("ERR value is not an integer or out of range");

/// The error for copying or moving an item to where it is.
pub(super) const SAME_OBJECT: Reply =
    Reply::fixed_error("ERR source and destination objects are the same");

/// An error quotes at most this many bytes of a client's word.
const QUOTED_BYTES: usize = 128;

/// The error for a command with too few or too many words.
pub fn wrong_arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// The error for a command that this store lacks. It begins with the whole text of Redis, which
/// clients look for.
#[cold]
pub fn unknown_command<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> Reply {
    let name = quoted(words.next().unwrap_or_default());
    let mut arguments = Vec::new();
    for word in words {
        let Some(room @ 1..) = QUOTED_BYTES.checked_sub(arguments.len()) else { break };
        arguments.extend([b"'", &word[..word.len().min(room)], b"' "].concat());
    }
    let (begin, middle) = (&b"ERR unknown command '"[..], b"', with args beginning with: ");
    Reply::error([begin, name, middle, &arguments, b"(this store lacks the command)"].concat())
}

/// It points to `HELP` as Redis does, or else lists the subcommands.
pub(super) fn unknown_subcommand<'a>(
    known: impl Iterator<Item = &'static str>,
    mut words: impl Iterator<Item = &'a [u8]>,
) -> Reply {
    let name = words.nth(1).unwrap_or_default();
    let known = known.map(|name| name.replace('|', " ").to_uppercase());
    let known: Vec<_> = known.collect();
    let hint = match known.iter().find(|known| known.ends_with(" HELP")) {
        Some(help) => format!("'. Try {help}."),
        None => format!("'. This store lacks it: it has {}.", known.join(", ")),
    };
    quoting("ERR unknown subcommand '", name, &hint)
}

/// An error with a client's word in it.
pub fn quoting(before: &str, word: &[u8], after: &str) -> Reply {
    Reply::error([before.as_bytes(), quoted(word), after.as_bytes()].concat())
}

fn quoted(word: &[u8]) -> &[u8] {
    &word[..word.len().min(QUOTED_BYTES)]
}

/// The error for a command that needs a newer format than its cluster writes.
#[cold]
pub(super) fn not_upgraded(name: &str) -> Reply {
    Reply::error(format!(
        "STORELIMIT '{name}' needs the new release on all servers, not executed: finish the upgrade"
    ))
}

/// The error for a command that has come through a node which does not know it.
#[cold]
pub(super) fn through_older_node(name: &str) -> Reply {
    Reply::error(format!(
        "STORELIMIT '{name}' has come through a node of an earlier release, not executed: upgrade that node"
    ))
}
