//! `store transfer`: hands leadership to another server.

use cluster::control::{Order, OrderOutcome};
use host::operator::orders::{self, OrderChannel};
use host::output::{CommandResult, Failure};

use crate::command_line::TransferArgs;

/// Runs `store transfer`.
pub(crate) fn run(args: &TransferArgs) -> CommandResult {
    orders::run(&args.cluster, async |mut channel: OrderChannel| {
        let mut to = args.server.as_deref().map(orders::server_name_for_order);
        loop {
            match channel.ask(&Order::Transfer { to: to.clone() }).await? {
                OrderOutcome::Done(text) => return Ok(format!("{text}.")),
                OrderOutcome::HandsOver(name) => {
                    channel.wait_before_retry(&format!("leadership goes to {name}")).await?;

                    // Name the chosen server in the retries, so that they do not start a transfer
                    // to yet another one.
                    to = Some(name);
                }
                OrderOutcome::Pending(why) | OrderOutcome::Stops(why) => {
                    channel.wait_before_retry(&why).await?;
                }
                OrderOutcome::Removes { name, .. } => {
                    return Err(Failure::refused(format!("{name} is being removed instead")));
                }
                OrderOutcome::Unknown(why) | OrderOutcome::Refused(why) => {
                    return Err(Failure::refused(why));
                }
            }
        }
    })
}
