//! Deadlines of the harness: the only failures that the gate repeats, once (`.ci/attempt`).
//!
//! A machine that other work shares can stand still for seconds. A test that then gives up has
//! learned nothing about the store. That is the case in these places only:
//!
//! - A node on a new folder, a new cluster or another project's program is not ready in time.
//! - A connection is not accepted, or not one byte of an answer comes, and the test unwraps that.
//! - A command of the documents says that the cluster is out of reach.
//!
//! **Any other wait states a promise**, so [`eventually`](super::eventually) is never repeated. If
//! replicas do not become equal, a value does not appear, a node does not start on its old data or
//! no leader follows a dead one, the store is wrong.

use std::fmt::Display;
use std::io::{self, ErrorKind};

use super::cluster::PATIENCE;
use super::waiting::look_for;

/// The beginning of such a failure's message. `.ci/attempt` looks for it.
const MARK: &str = "DEADLINE OF THE HARNESS:";

/// Fails the test in a way that may be repeated.
#[track_caller]
pub fn missed(what: impl Display) -> ! {
    panic!("{MARK} {what}")
}

/// Waits for what a test needs before it can begin.
#[track_caller]
pub fn ready<T>(what: &str, look: impl FnMut() -> Result<T, String>) -> T {
    match look_for(PATIENCE, look) {
        Ok(found) => found,
        Err(why) => missed(format_args!("not within {PATIENCE:?}: {what}: {why}")),
    }
}

/// Marks the timeout of a socket. Other errors stay as they are.
pub fn if_timed_out(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            io::Error::new(error.kind(), format!("{MARK} a socket has timed out"))
        }
        _ => error,
    }
}
