//! Simulates operators, who send orders to the leader through a load balancer and retry until each
//! order is executed or refused. Some orders must be refused, such as the removal of one of only
//! two voters.
//!
//! A server may be crashed, partitioned or stopped at the moment it is removed. Removed servers
//! then behave as follows:
//!
//! - A third hang, and resume after the removal and one further membership change.
//! - Half of the others are told to stop, and later return with their data or with an empty
//!   directory.
//! - The rest can no longer reach any load balancer and keep running until the end. They must still
//!   reply to their clients, if only with a refusal. They must not disrupt the leader or be
//!   elected.
//!
//! A removed server must never rejoin with the same or an earlier incarnation, regardless of which
//! server leads and what the load balancers have forgotten.

use cluster::control::{Hello, Order, OrderOutcome, Party, ToLb, ToServer};
use lb::balancer::Input;
use lb::cluster::registry::LinkId;
use model::settings::Change;
use raft::NodeId;

use crate::event::Event;
use crate::queue::Micros;
use crate::world::World;

/// Longest wait for an answer.
const ORDER_TIMEOUT: Micros = 1_500_000;

/// The pause between two attempts.
const AGAIN: Micros = 50_000;
const AFTER_REFUSAL: Micros = 300_000;

/// An operator's order.
#[derive(Clone, Debug)]
pub(crate) enum Wish {
    /// Remove a server that is lost with its data.
    Forget(NodeId),
    /// Remove a server. Its host then does this.
    Leave(NodeId, Afterwards),
    /// Transfer leadership to another server.
    Transfer,
    /// Make the servers on these hosts the voters.
    Switchover(std::ops::Range<usize>),
    /// Change the cluster's settings.
    Configure(Change),
}

/// What the host of a removed server does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Afterwards {
    /// Nothing.
    Stays,
    /// It starts over with an empty folder after this time.
    StartsOver(Micros),
    /// It hangs, and continues this long after its removal and after another change of the
    /// membership.
    GoesOn(Micros),
}

/// An operator with an order.
struct Operator {
    wish: Wish,
    /// The operator gives up at this time.
    until: Micros,
    /// Whether leadership must be transferred first.
    hand_over: bool,
    link: Option<(usize, LinkId)>,
    /// The time at which the operator stops waiting for an answer, or asks again.
    next_at: Micros,
    next_lb: usize,
}

/// All operators.
#[derive(Default)]
pub(crate) struct Operators {
    at_work: Vec<Operator>,
    /// Number of hosts that are going to start over.
    pub(crate) starting_over: usize,
    /// Number of orders and answers on their way between servers.
    pub(crate) handed_on: usize,
}

impl Operators {
    /// Whether the removal of this lost server is ordered.
    pub(crate) fn want_gone(&self, id: NodeId) -> bool {
        let wants = |operator: &Operator| matches!(operator.wish, Wish::Forget(own) if own == id);
        self.at_work.iter().any(wants)
    }

    /// Ends the command of a switchover, as Ctrl-C does.
    pub(crate) fn interrupt_switchover(&mut self) {
        let switching = self.at_work.iter_mut().filter(|it| matches!(it.wish, Wish::Switchover(_)));
        switching.for_each(|operator| operator.until = 0);
    }

    /// Whether no removal or switchover is ordered.
    pub(crate) fn want_nobody_gone(&self) -> bool {
        let transfers =
            |operator: &Operator| matches!(operator.wish, Wish::Transfer | Wish::Configure(_));
        self.starting_over == 0 && self.at_work.iter().all(transfers)
    }
}

impl World {
    /// Begins an order, to be carried out within `length`.
    pub(crate) fn wish(&mut self, wish: Wish, length: Micros) {
        self.out.watch.trace.note(|| format!("an operator wants: {wish:?}"));
        self.operators.at_work.push(Operator {
            wish,
            until: self.now.saturating_add(length),
            hand_over: false,
            link: None,
            next_at: self.now,
            next_lb: 0,
        });
    }

    pub(crate) fn is_operator(&self, link: LinkId) -> bool {
        self.operators
            .at_work
            .iter()
            .any(|operator| operator.link.is_some_and(|(_, own)| own == link))
    }

    pub(crate) fn mind_operators(&mut self) {
        self.forget_lost();
        // The leader could not admit or remove servers otherwise, and an operator would repair
        // that.
        if let Some(leader) = self.leader().filter(|leader| self.hosts[*leader].unlisted)
            && self.hosts[leader].disk.id.is_some_and(|id| self.is_member(id))
        {
            self.hosts[leader].unlisted = false;
        }
        let mut at = 0;
        while let Some(operator) = self.operators.at_work.get_mut(at) {
            at += 1;
            if self.now < operator.next_at {
                continue;
            }
            if let Some((lb, link)) = operator.link.take() {
                // Without an answer, the operator asks the next load balancer.
                operator.next_lb += 1;
                let reason = "no answer".to_owned();
                self.balance(lb, Input::Closed { link, reason });
            }
            self.ask(at - 1);
        }
        let now = self.now;
        self.operators.at_work.retain(|operator| now < operator.until);
    }

    fn ask(&mut self, at: usize) {
        let count = self.lbs.len();
        let Some(operator) = self.operators.at_work.get_mut(at) else { return };
        let lb = operator.next_lb % count;
        operator.next_at = self.now + ORDER_TIMEOUT;
        if !self.lbs[lb].is_up() {
            operator.next_lb += 1;
            operator.next_at = self.now + AGAIN;
            return;
        }
        let wanted = match operator.wish {
            _ if operator.hand_over => Order::Transfer { to: None },
            Wish::Transfer => Order::Transfer { to: None },
            Wish::Switchover(ref hosts) => {
                let to = self.hosts[hosts.clone()].iter().map(|it| it.member_info().name.clone());
                self.steady.begin_anew(self.now);
                Order::Switchover { to: to.collect(), force: false }
            }
            Wish::Configure(ref change) => Order::Configure { change: change.clone() },
            Wish::Forget(id) | Wish::Leave(id, _) => {
                Order::Remove { server: format!("#{}", id.0), force: false, only_look: false }
            }
        };
        let link = self.control.number();
        operator.link = Some((lb, link));
        let from = Party::Operator { name: "orders".to_owned() };
        let hello = Hello::new(from);
        let remote = ([10, 0, 1, 1], 1).into();
        self.balance(lb, Input::Opened { link, remote, hello });
        let message = Box::new(ToLb::Operate(wanted));
        self.balance(lb, Input::Message { link, message });
    }

    pub(crate) fn operator_hears(&mut self, link: LinkId, message: ToServer) {
        let ToServer::Operated(outcome) = message else { return };
        let own = |operator: &Operator| operator.link.is_some_and(|(_, own)| own == link);
        let Some(at) = self.operators.at_work.iter().position(own) else { return };
        self.out.watch.trace.note(|| format!("an operator hears: {outcome:?}"));
        let leader = self.leader().and_then(|leader| self.hosts[leader].disk.id);
        let operator = &mut self.operators.at_work[at];
        let Some((lb, _)) = operator.link.take() else { return };
        operator.next_at = self.now + AGAIN;
        let mut done = false;
        match (&operator.wish, outcome) {
            _ if std::mem::take(&mut operator.hand_over) => {}
            (Wish::Transfer, outcome) => done = !matches!(outcome, OrderOutcome::Pending(_)),
            (Wish::Switchover(_), outcome) => done = matches!(outcome, OrderOutcome::Done(_)),
            (Wish::Configure(_), OrderOutcome::Refused(_)) => operator.until = self.now,
            (_, OrderOutcome::Done(_) | OrderOutcome::Unknown(_) | OrderOutcome::Stops(_)) => {
                done = true;
            }
            (Wish::Forget(id) | Wish::Leave(id, _), OrderOutcome::Refused(_)) => {
                operator.hand_over = leader == Some(*id);
                operator.next_at = self.now + AFTER_REFUSAL;
            }
            (
                _,
                OrderOutcome::Removes { .. }
                | OrderOutcome::Pending(_)
                | OrderOutcome::HandsOver(_),
            ) => {}
        }
        if done {
            let Operator { wish, .. } = self.operators.at_work.swap_remove(at);
            match wish {
                Wish::Leave(id, Afterwards::StartsOver(after)) => {
                    self.operators.starting_over += 1;
                    self.queue.push(self.now + after, Event::StartOver(id));
                }
                Wish::Leave(id, Afterwards::GoesOn(after)) => self.let_go_on(id, after),
                Wish::Switchover(_) => self.switched_over(),
                Wish::Configure(change) => self.acknowledge(change),
                _ => {}
            }
        }
        let reason = "answered".to_owned();
        self.balance(lb, Input::Closed { link, reason });
    }

    /// Ends all transfers. Orders that are on their way arrive long before the leader must stay.
    pub(crate) fn give_up_transfers(&mut self) {
        self.operators.at_work.retain(|operator| !matches!(operator.wish, Wish::Transfer));
    }

    /// Tells the operators of a load balancer that it is gone.
    pub(crate) fn lose_operators_of(&mut self, lb: usize) {
        for operator in &mut self.operators.at_work {
            if operator.link.is_some_and(|(at, _)| at == lb) {
                operator.link = None;
                operator.next_lb += 1;
                operator.next_at = self.now + AGAIN;
            }
        }
    }
}
