//! Messages from load balancers, and the orders of operators that they bring.
//!
//! The leader carries out an order, and the other servers pass it on to the leader. They keep no
//! record of it, because the answer names the load balancer that it is for. If an order gets lost,
//! the load balancer repeats it.

use std::net::SocketAddr;
use std::sync::Arc;

use common::cluster::control::{Order, OrderOutcome, ToLb, ToPeer, ToServer};
use common::quic::Lane;
use raft::NodeId;

use super::membership::{Place, ends_refused, hands_orders_to, not_handed_on};
use super::{Devices, Ending, Replica};
use crate::config::Progress;
use crate::requests::{Forwarder, Now};

impl Replica {
    pub(super) fn lb_message<D: Devices>(
        &mut self,
        now: Now,
        lb: SocketAddr,
        message: ToServer,
        devices: &mut D,
    ) {
        match message {
            ToServer::Registered { lb: name, waiting_for, .. } => {
                tracing::info!(%lb, name, "registered");
                devices.tell(Progress::Registered { lb, waiting_for });
            }
            ToServer::Refused { why, cluster, dismissed } => {
                let refused = format!("load balancer {lb} refused this server: {why}");
                let own = self.driver.process().cluster;
                if dismissed && cluster == Some(own) {
                    self.leaving.end(Ending::Removed(refused));
                } else if ends_refused(&self.driver, own, cluster, self.settings.lbs) {
                    self.leaving.refuse(refused);
                } else {
                    tracing::warn!(%lb, why, "a load balancer of another cluster, not listened to");
                }
            }
            ToServer::Whereabouts { members } => devices.set_whereabouts(&members),
            ToServer::Adopt { cluster, id, voters, campaign } => {
                self.take_place(now, lb, &Place { cluster, id, voters, campaign });
            }
            order @ (ToServer::Operate { .. } | ToServer::Admit { .. }) => {
                self.order(now, lb, order, devices);
            }
            ToServer::AskSettings => {
                let settings = Box::new(self.in_force.settings().clone());
                devices.tell_lb(lb, ToLb::Settings { settings });
            }
            // Neither is for a replica.
            ToServer::Operated(_) | ToServer::RegisterWith { .. } => {}
            // The load balancer sees that the leader of `term` is gone, and that this server has the
            // longest log.
            ToServer::Campaign { term } => {
                let node = self.driver.node_mut();
                if node.term() == term && node.leader().is_none() {
                    node.campaign(now.mono_us);
                }
            }
        }
    }

    /// Carries out an order of the load balancer at `lb`, or passes it to the leader.
    fn order<D: Devices>(&mut self, now: Now, lb: SocketAddr, order: ToServer, devices: &mut D) {
        let answer = match hands_orders_to(&self.driver) {
            Some(leader) => {
                let refusal = not_handed_on(&self.driver, &order);
                let order = ToPeer::Order { lb, order: Box::new(order) };
                if tell_peer(leader, &order, devices) { None } else { refusal }
            }
            None => self.carry_out(now, &order, devices),
        };
        if let Some(answer) = answer {
            devices.tell_lb(lb, answer);
        }
    }

    /// Carries out an order, or refuses it. Returns the answer, if there is one already.
    fn carry_out<D: Devices>(
        &mut self,
        now: Now,
        order: &ToServer,
        devices: &mut D,
    ) -> Option<ToLb> {
        if let ToServer::Operate { number, wanted, .. } = order
            && let Some(outcome) = self.operate(now, wanted, devices)
        {
            return Some(ToLb::Operated { number: *number, outcome });
        }
        let voters = |replica: &Self| replica.driver.node().membership().voters().count();
        let before = voters(self);
        let answer = self.members.order(&mut self.driver, now, order);
        if matches!(order, ToServer::Operate { .. }) && voters(self) < before {
            self.want_fewer_voters(now);
        }
        answer
    }

    /// Carries out an operator's order, unless it concerns the members. A cluster without a load
    /// balancer takes these orders, too.
    pub fn operate<D: Devices>(
        &mut self,
        now: Now,
        order: &Order,
        devices: &mut D,
    ) -> Option<OrderOutcome> {
        match order {
            Order::BackUp => Some(self.back_up_now(now, devices)),
            Order::ResetTime => Some(self.driver.reset_time(now)),
            Order::Configure { change } => Some(self.configure(now, change)),
            Order::ReadSettings => Some(self.read_settings()),
            Order::Remove { .. } | Order::Transfer { .. } | Order::Introduce { .. } => None,
        }
    }

    /// Takes another server's message about orders, settings, backups or the time.
    pub(super) fn peer_message<D: Devices>(
        &mut self,
        now: Now,
        from: NodeId,
        frame: &[u8],
        devices: &mut D,
    ) {
        let message = match serde_json::from_slice(frame) {
            Ok(message) => message,
            // The message may be from a newer version. The link stays, since it has other uses.
            Err(error) => {
                return tracing::warn!(from = from.0, %error, "message of a server refused");
            }
        };
        match message {
            // This server carries the order out or refuses it. An order that was passed on again
            // might never arrive.
            ToPeer::Order { lb, order } => {
                if let Some(answer) = self.carry_out(now, &order, devices) {
                    tell_peer(from, &ToPeer::Answer { lb, answer: Box::new(answer) }, devices);
                }
            }
            ToPeer::Options { confirmed, differing } => {
                self.told_options(now, from, (confirmed, differing), devices);
            }
            ToPeer::Settings { settings } => {
                self.take_settings(now, Arc::from(settings), true, devices);
            }
            ToPeer::Backups(backups) => self.told_of_backups(now, from, backups),
            ToPeer::BackUp => self.begin_backup(devices),
            ToPeer::Ping { sent_us, to_majority } => {
                self.pinged(now, from, sent_us, to_majority, devices);
            }
            ToPeer::Pong { sent_us, majority_us } => {
                self.ponged(now, from, sent_us, majority_us, devices);
            }
            ToPeer::AskTime { .. } | ToPeer::Time { .. } => {
                if let Some(answer) = self.driver.handle_time_message(now, from, &message) {
                    tell_peer(from, &answer, devices);
                }
            }
            ToPeer::Answer { lb, answer } => {
                if matches!(*answer, ToLb::Operated { .. } | ToLb::Admitted { .. }) {
                    devices.tell_lb(lb, *answer);
                }
            }
        }
    }
}

/// Sends a message to a server. Returns whether it has left.
pub(super) fn tell_peer<D: Devices>(peer: NodeId, message: &ToPeer, devices: &mut D) -> bool {
    serde_json::to_vec(message).is_ok_and(|json| {
        devices.say(Forwarder::Peer(peer), Lane::Control, |out| out.extend_from_slice(&json))
    })
}
