//! `store reset-time`: resets a cluster time that has run ahead to the time of the servers' clocks.

use cluster::control::Order;
use host::operator::orders;
use host::output::{CommandResult, say};

use crate::command_line::ClusterArgs;

/// Runs `store reset-time`.
pub(crate) fn run(args: &ClusterArgs) -> CommandResult {
    say!("{}.", orders::order(args, &Order::ResetTime)?);
    Ok(())
}
