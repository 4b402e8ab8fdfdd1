//! The timeouts of nodes and clients.
//!
//! `faults` and `shipping` have the default ones. `processes` must pass on a machine that stalls for
//! seconds. An election or a refusal would then be right, but its tests are about something else.
//! So their nodes wait longer, unless a test gives the option itself. A leader that is killed or
//! stopped is still replaced at once.

use std::time::Duration;

use super::cluster::PATIENCE;
use super::memcached::ANSWER;
use super::suite::allows_slow_machines;

const ANSWERS: (&str, &str) = ("STORE_ANSWER_WITHIN", "10s");
const ELECTIONS: (&str, &str) = ("STORE_ELECTION_TIMEOUT", "2s..3s");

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
