//! `store reset-time`: resets the cluster's time to the servers' clocks if it has run ahead.

use cluster::control::Order;
use host::operator::orders;
use host::output::{CommandResult, say};

use crate::command_line::ClusterArgs;

/// Runs `store reset-time`.
pub(crate) fn run(args: &ClusterArgs) -> CommandResult {
    say!("{}.", orders::send_order(args, &Order::ResetTime)?);
    Ok(())
}
