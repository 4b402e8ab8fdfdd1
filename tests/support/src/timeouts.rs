//! Chooses the timeouts of the nodes and clients in tests.
//!
//! The `faults` and `shipping` suites use the defaults. The `processes` suite must pass on a
//! machine that stalls for seconds at a time. An election or a refusal would be the correct
//! reaction to such a stall, but would disturb tests that are about something else. Its nodes
//! therefore use longer timeouts, unless a test sets the option itself. A leader that is killed or
//! stopped is still replaced immediately.
//!
//! The commands of `store` give a node one second to reply, and this timeout is not configurable.
//! See [`until_answered`] and [`promptly`].

use std::process::Command;
use std::time::Duration;

use super::cluster::PATIENCE;
use super::eventually;
use super::memcached::ANSWER;
use super::process::{Finished, finish_in_time};
use super::suite::allows_slow_machines;

const ANSWERS: (&str, &str) = ("STORE_ANSWER_WITHIN", "10s");
const ELECTIONS: (&str, &str) = ("STORE_ELECTION_TIMEOUT", "3s..4s");

/// How commands say that a node has not answered in time.
const SILENCES: [&str; 5] = [
    "no answer in time",
    "no connection within",
    "could not be sent in time",
    "does UDP reach it?",
    "did not report which entries are committed",
];

/// The environment variables of a node on a new folder.
pub fn of_new_node() -> Vec<(&'static str, &'static str)> {
    if allows_slow_machines() { vec![ANSWERS, ELECTIONS] } else { Vec::new() }
}

/// Those of a node that starts again. It may have to elect a leader, which should be quick.
pub(crate) fn of_restarted_node() -> Vec<(&'static str, &'static str)> {
    if allows_slow_machines() { vec![ANSWERS] } else { Vec::new() }
}

/// How long a client waits for an answer.
pub(crate) fn of_client() -> Duration {
    if allows_slow_machines() { PATIENCE } else { ANSWER }
}

/// The option that makes `client` wait as long, unless `args` have it.
pub(crate) fn of_client_program(args: &[&str]) -> Option<String> {
    let is_given = args.iter().any(|word| word.starts_with("--timeout"));
    (allows_slow_machines() && !is_given).then(|| format!("--timeout={}s", PATIENCE.as_secs()))
}

/// Runs a command of `store` to its end. In `processes`, it runs again if a node was silent and the
/// command has changed nothing. The first answer is final, whatever it says.
pub fn until_answered(store: &mut Command) -> Finished {
    let words: Vec<_> = store.get_args().map(|word| word.display().to_string()).collect();
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    eventually("the nodes answer the command", PATIENCE, || {
        let finished = finish_in_time(store);
        match allows_slow_machines() && is_unanswered(&words, finished.code, &finished.err) {
            true => Err(finished.err),
            false => Ok(finished),
        }
    })
}

fn is_unanswered(words: &[&str], code: i32, complaint: &str) -> bool {
    let has_changed_nothing = match words {
        ["status" | "log" | "keystore", ..]
        | ["config"]
        | ["config", "get" | "--json", ..]
        | ["user", "list", ..] => true,
        ["backup" | "transfer" | "removesrv", ..] => {
            code == 3 && complaint.contains("no load balancer ")
        }
        _ => false,
    };
    has_changed_nothing && SILENCES.iter().any(|silence| complaint.contains(silence))
}

/// Checks what is true at once, unless a process stalls. `processes` waits for it, and the other
/// suites look once. So a test that calls this belongs in `faults`, too.
#[track_caller]
pub fn promptly<T>(what: &str, look: impl FnMut() -> Result<T, String>) -> T {
    eventually(what, if allows_slow_machines() { PATIENCE } else { Duration::ZERO }, look)
}

#[test]
fn command_is_not_retried_after_a_reply_or_a_possible_change() {
    let silent = "no load balancer answers at 127.0.0.1:1 (no answer in time)";
    assert!(is_unanswered(&["status"], 3, silent) && is_unanswered(&["transfer"], 3, silent));
    assert!(!is_unanswered(&["backup"], 0, silent));
    assert!(!is_unanswered(&["user", "add", "ada"], 3, silent));
    assert!(!is_unanswered(&["transfer"], 3, "not done within 5 s: no answer came"));
    assert!(!is_unanswered(&["status"], 3, "no load balancer answers (Connection refused)"));
}
