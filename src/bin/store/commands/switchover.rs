//! `store switchover`: makes a different set of servers the voters.

use std::time::Instant;

use cluster::control::{Order, OrderOutcome};
use host::operator::orders::{self, OrderChannel, RETRY_INTERVAL};
use host::output::{CommandResult, Failure, complain};

use crate::command_line::SwitchoverArgs;

/// Runs `store switchover`. The order is sent repeatedly to learn the leader's progress.
pub(crate) fn run(args: &SwitchoverArgs) -> CommandResult {
    let to = args
        .servers
        .iter()
        .flat_map(|list| list.split(','))
        .map(orders::server_name_for_order)
        .collect();
    let order = Order::Switchover { to, force: args.force };
    let began = Instant::now();
    let mut printed_states: Vec<String> = Vec::new();
    loop {
        // True while the last reply reported progress. If the link is then lost, the command
        // reconnects.
        let mut may_resume = false;
        let result = orders::run(&args.cluster, async |mut channel: OrderChannel| {
            loop {
                channel.reset_deadline();
                let outcome = channel.ask(&order).await?;
                may_resume = false;
                let state = match outcome {
                    OrderOutcome::Done(text) => return Ok(format!("{text}.")),
                    OrderOutcome::Pending(state) => state,
                    OrderOutcome::Unknown(why) | OrderOutcome::Refused(why) => {
                        return Err(Failure::refused(why));
                    }
                    other => return Err(Failure::refused(format!("unexpected reply: {other:?}"))),
                };
                if began.elapsed() >= args.timeout {
                    return Err(Failure::unreachable(format!(
                        "not done within {} s: {state}. The leader finishes a switchover that has begun, which `store status` shows. Run this again to keep waiting, or with the former voters to go back",
                        args.timeout.as_secs()
                    )));
                }
                if !printed_states.contains(&state) {
                    complain!("store: {state}");
                    printed_states.push(state);
                }
                may_resume = true;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
        if !may_resume {
            return result;
        }
    }
}
