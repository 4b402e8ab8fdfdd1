//! The limits of scripts. A transaction that exceeds one has no effect.

use std::time::Duration;

use model::limits::MAX_REPLY_DEPTH;
use model::transaction::{Aborted, REPLY_TOO_LARGE, Reply};

/// Most processor time for all scripts of one transaction: a quarter of the default election
/// timeout.
pub const MAX_TIME: Duration = Duration::from_millis(50);

/// The same limit when the clock is ignored. A step is about one instruction.
pub const MAX_STEPS: u32 = 200_000;

/// Most memory of the Lua state, in bytes.
pub const MAX_MEMORY_BYTES: usize = 32 * 1024 * 1024;

/// Longest string that a library function makes, and most bytes in the words of one command.
pub const MAX_STRING_BYTES: usize = MAX_MEMORY_BYTES / 4;

/// Longest source of a script, in bytes. Nothing can interrupt the compiler.
pub const MAX_SOURCE_BYTES: usize = 64 * 1024;

/// Most memory of the Lua state between runs, in bytes. It is nearly all compiled scripts. Beyond
/// it they are dropped, and each is compiled again when it is needed.
pub const MAX_CACHE_BYTES: usize = 2 * 1024 * 1024;

/// Most tables within each other in JSON and MessagePack, and most choices that a pattern may have
/// open. Each takes room on the thread's stack.
pub const MAX_NESTING: usize = 100;

/// A limit that a script has exceeded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    Time,
    Memory,
    Source,
    Complexity,
    ReplyDepth,
    ReplySize,
}

impl From<Limit> for Aborted {
    fn from(limit: Limit) -> Aborted {
        let (what, advice) = match limit {
            Limit::Time => (
                format!("the time limit of {} ms", MAX_TIME.as_millis()),
                "do less in one transaction",
            ),
            Limit::Memory => (
                format!("the memory limit of {} MiB, or grew too fast", MAX_MEMORY_BYTES >> 20),
                "use smaller strings and tables",
            ),
            Limit::Source => {
                (format!("the size limit of {} KiB", MAX_SOURCE_BYTES >> 10), "pass data in ARGV")
            }
            Limit::Complexity => {
                ("the compiler's limit of branches and variables".to_owned(), "split it")
            }
            Limit::ReplyDepth => (
                format!("the limit of {MAX_REPLY_DEPTH} nested tables in a reply"),
                "return a flatter table",
            ),
            Limit::ReplySize => return Aborted(REPLY_TOO_LARGE),
        };
        Aborted(Reply::error(format!("ERR the script exceeded {what}, not executed: {advice}")))
    }
}
