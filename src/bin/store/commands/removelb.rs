//! `store removelb`: makes the cluster forget a load balancer that is permanently gone.

use cluster::control::Order;
use host::operator::orders;
use host::output::{CommandResult, say};

use crate::command_line::RemoveLbArgs;

/// Runs `store removelb`.
pub(crate) fn run(args: &RemoveLbArgs) -> CommandResult {
    say!("{}.", orders::send_order(&args.cluster, &Order::RemoveLb { name: args.name.clone() })?);
    Ok(())
}
