//! `store removelb`: has the cluster forget a load balancer that is gone for good.

use cluster::control::Order;

use host::operator::orders;
use host::options::command_line::RemoveLbArgs;
use host::output::{CommandResult, say};

/// Runs `store removelb`.
pub(crate) fn run(args: &RemoveLbArgs) -> CommandResult {
    say!("{}.", orders::order(&args.cluster, &Order::RemoveLb { name: args.name.clone() })?);
    Ok(())
}
