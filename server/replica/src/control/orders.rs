//! Executes or forwards *orders*, the administrative requests of load balancers and operators.
//!
//! The leader executes an order, and other servers forward it to the leader. A server that forwards
//! an order keeps no record of it, because the leader's reply names the load balancer that should
//! receive it. If an order is lost, the load balancer repeats it.

use std::net::SocketAddr;

use cluster::control::{Order, OrderOutcome, ToLb, ToPeer, ToServer};

use super::membership::forward_failure_reply;
use super::network::send_to_peer;
use super::{Devices, Replica};
use crate::requests::Now;

impl Replica {
    /// Executes an order from the load balancer at `lb`, or forwards it to the leader.
    pub(super) fn execute_or_forward_order<D: Devices>(
        &mut self,
        now: Now,
        lb: SocketAddr,
        order: ToServer,
        devices: &mut D,
    ) {
        let reply = match self.driver.local.other_leader() {
            Some(leader) => {
                let refusal = forward_failure_reply(&self.driver, &order);
                let order = ToPeer::Order { lb, order: Box::new(order) };
                if send_to_peer(leader, &order, devices) { None } else { refusal }
            }
            None => self.execute_order(now, &order, devices),
        };
        if let Some(reply) = reply {
            devices.send_to_lb(lb, reply);
        }
    }

    /// Executes or refuses an order on this server. Returns the reply if it is already available.
    pub(super) fn execute_order<D: Devices>(
        &mut self,
        now: Now,
        order: &ToServer,
        devices: &mut D,
    ) -> Option<ToLb> {
        if let ToServer::Operate { number, wanted: Order::Switchover { to, force }, .. } = order {
            return Some(ToLb::Operated {
                number: *number,
                outcome: self.switch_over(now, to, *force),
            });
        }
        if let ToServer::Operate { number, wanted, .. } = order
            && let Some(outcome) = self.handle_order(now, wanted, devices)
        {
            return Some(ToLb::Operated { number: *number, outcome });
        }

        // The remaining orders concern the membership. If an operator has removed a voter, also
        // lower the configured number of voters.
        let voters = |replica: &Self| replica.driver.node().membership().voters().count();
        let before = voters(self);
        let reply = self.members.order(&mut self.driver, now, order);
        if matches!(order, ToServer::Operate { .. }) && voters(self) < before {
            self.settings().lower_voter_target(now);
        }
        reply
    }

    fn switch_over(&mut self, now: Now, to: &[String], force: bool) -> OrderOutcome {
        match self.switchover().order(now, to, force) {
            Ok(result) => OrderOutcome::Done(result),
            Err(outcome) => outcome,
        }
    }

    /// Executes an operator's order, or returns `None` if the order concerns the membership. A
    /// cluster without a load balancer accepts these orders too.
    pub fn handle_order<D: Devices>(
        &mut self,
        now: Now,
        order: &Order,
        devices: &mut D,
    ) -> Option<OrderOutcome> {
        match order {
            Order::BackUp => {
                Some(self.backups.back_up_now(now, &mut self.driver, &self.shutdown, devices))
            }
            Order::RemoveLb { name } => {
                Some(self.balancers.remove(name, &mut self.driver, devices))
            }
            Order::ResetTime => Some(self.driver.local.reset_time(now)),
            Order::Configure { change } => Some(self.settings().configure(now, change)),
            Order::ReadSettings => Some(self.settings().read_settings()),
            Order::Remove { .. }
            | Order::Transfer { .. }
            | Order::Switchover { .. }
            | Order::Introduce { .. } => None,
        }
    }
}
