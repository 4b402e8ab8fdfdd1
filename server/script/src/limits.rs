//! The limits of scripts. A transaction that exceeds one has no effect.

use std::time::Duration;

use model::limits::{MAX_ITEM_BYTES, MAX_READ_REPLY_BYTES, MAX_REPLY_DEPTH, MAX_STRING_BYTES};
use model::transaction::{Aborted, REPLY_TOO_LARGE, Reply};
use model::units::duration_text;

/// The time that a step counts for when the clock is ignored. A step is about one instruction.
pub const STEP_TIME: Duration = Duration::from_nanos(250);

/// What the scripts of one transaction may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Most processor time for all of them.
    pub time: Duration,
    /// Most memory of one script.
    pub memory_bytes: usize,
    /// Longest source. Nothing can interrupt the compiler.
    pub source_bytes: usize,
    /// Most steps of the compiler where it is quadratic. Each takes less than a nanosecond.
    pub compiler_steps: usize,
    /// Most bytes of a reply.
    pub reply_bytes: usize,
    /// Most instructions between two checks of these limits.
    pub interval: usize,
}

impl Limits {
    /// Those on a server's loop. With so little memory, even the slowest instruction is short.
    pub const TURN: Limits = Limits {
        time: Duration::from_millis(5),
        memory_bytes: 512 * 1024,
        source_bytes: 64 * 1024,
        compiler_steps: 16_000_000,
        reply_bytes: 1024 * 1024,
        interval: 128,
    };

    /// Those on a thread of their own, with the time that the cluster's setting gives.
    pub const fn whole(time: Duration) -> Limits {
        Limits {
            time,
            memory_bytes: 2 * MAX_STRING_BYTES,
            source_bytes: MAX_ITEM_BYTES,
            compiler_steps: 4_000_000_000,
            reply_bytes: MAX_READ_REPLY_BYTES,
            interval: 128,
        }
    }

    /// The error for a script that has not ended in time.
    pub fn too_slow(&self) -> Reply {
        self.error(Limit::Time).0
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits::TURN
    }
}

/// Most memory of the Lua state between runs, in bytes. It is nearly all compiled scripts. Beyond
/// it they are dropped, and each is compiled again when it is needed.
pub const MAX_CACHE_BYTES: usize = 8 * 1024 * 1024;

/// Most tables within each other in JSON and MessagePack, and most choices that a pattern may have
/// open. Each takes room on the thread's stack.
pub const MAX_NESTING: usize = 100;

/// Most results of a function. mlua can refer to 9,000 values at a time.
pub(crate) const MAX_RESULTS: usize = 8_000;

/// Most steps of a library's code outside of its functions. Redis allows half a second, which is
/// about as much.
pub(crate) const MAX_LOAD_STEPS: usize = 50_000_000;

/// A limit that a script has exceeded.
#[derive(Clone, Debug)]
pub(crate) enum Limit {
    Time,
    LoadTime,
    Memory,
    Source,
    Complexity,
    Nesting,
    Results,
    ReplyDepth,
    ReplySize,
    /// One of the transaction, which a command has met.
    Command(Aborted),
}

impl From<Aborted> for Limit {
    fn from(aborted: Aborted) -> Limit {
        Limit::Command(aborted)
    }
}

impl Limits {
    pub(crate) fn error(&self, limit: Limit) -> Aborted {
        let (what, advice) = match limit {
            Limit::Time => (
                format!("the time limit of {}", duration_text(self.time)),
                "do less in one transaction, or raise the setting script-time",
            ),
            Limit::Memory => (
                format!("the memory limit of {} MiB", self.memory_bytes >> 20),
                "use smaller strings and tables",
            ),
            Limit::Source => {
                (format!("the size limit of {} KiB", self.source_bytes >> 10), "pass data in ARGV")
            }
            Limit::LoadTime => {
                let text = "ERR Error registering functions: ERR FUNCTION LOAD timeout";
                return Aborted(Reply::fixed_error(text));
            }
            Limit::Command(aborted) => return aborted,
            Limit::Complexity => {
                ("the compiler's limit of branches and variables".to_owned(), "split it")
            }
            Limit::Nesting => (
                format!("the limit of {MAX_NESTING} nested tables or choices of a pattern"),
                "use flatter data, or a simpler pattern",
            ),
            Limit::Results => {
                (format!("the limit of {MAX_RESULTS} results of a function"), "unpack less at once")
            }
            Limit::ReplyDepth => (
                format!("the limit of {MAX_REPLY_DEPTH} nested tables in a reply"),
                "return a flatter table",
            ),
            Limit::ReplySize => return Aborted(REPLY_TOO_LARGE),
        };
        Aborted(Reply::error(format!(
            "STORELIMIT the script exceeded {what}, not executed: {advice}"
        )))
    }
}
