//! Orders from load balancers, which only the leader can carry out.

use cluster::control::{Order, OrderOutcome, ToLb, ToServer};

use super::Members;
use crate::requests::{Driver, Now};

impl Members {
    /// Carries out an order from a load balancer. Returns the answer, if there is one already.
    pub fn order(&mut self, driver: &mut Driver, now: Now, order: &ToServer) -> Option<ToLb> {
        match order {
            ToServer::Operate { number, wanted, incarnations } => {
                let outcome = self.operate(driver, now, wanted, incarnations);
                Some(ToLb::Operated { number: *number, outcome })
            }
            ToServer::Admit { info, incarnations } => {
                let result = self.admit(driver, now, info, incarnations)?;
                Some(ToLb::Admitted { folder: info.folder, result })
            }
            _ => None,
        }
    }
}

/// The operator's answer for an order that could not be passed on.
pub fn not_handed_on(driver: &Driver, order: &ToServer) -> Option<ToLb> {
    let ToServer::Operate { number, wanted, .. } = order else { return None };
    let what = match wanted {
        Order::Remove { .. } | Order::RemoveLb { .. } => "removal",
        Order::Transfer { .. } => "transfer",
        Order::BackUp => "backup",
        Order::ResetTime => "reset of the time",
        Order::Configure { .. } => "change",
        Order::ReadSettings => "question",
        Order::Introduce { .. } => "introduction",
    };
    let name = &driver.process().info.name;
    let why = format!("{name} has no link to the leader now, to hand the {what} on");
    Some(ToLb::Operated { number: *number, outcome: OrderOutcome::Pending(why) })
}
