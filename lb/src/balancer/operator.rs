//! Relays operators' orders to the leader.
//!
//! An *order* is an administrative request, such as removing a server, that only the leader can
//! carry out. An operator's command authenticates with the cluster key, sends the order to a load
//! balancer, and receives the leader's reply.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::{Order, OrderOutcome, ToLb, ToServer};
use cluster::ids::ServerId;

use super::{Balancer, Output};
use crate::cluster::events::{Event, Severity};
use crate::cluster::registry::{Entry, LinkId};

/// The maximum lifetime of an operator's link. Commands normally finish much sooner.
const OPERATOR_LINK_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the leader's reply before telling the operator to retry. The order or its
/// reply can be lost when it passes through a relaying server.
const ORDER_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of concurrent operator links.
const MAX_OPERATORS: usize = 64;

/// The operators' links and their pending orders.
#[derive(Debug, Default)]
pub(super) struct Operators {
    links: BTreeMap<LinkId, Operator>,
    next_number: u64,
    pending: BTreeMap<u64, PendingOrder>,
}

/// A connected operator command.
#[derive(Debug)]
struct Operator {
    /// The time when its link was opened.
    since: Duration,
    /// The operator's name, as reported by the command itself.
    who: String,
    from: SocketAddr,
    /// The most recently audited order. A command repeats its order until it is carried out, and
    /// the repetitions are not audited.
    last_audited: String,
}

/// An order that the leader has not answered yet.
#[derive(Debug)]
struct PendingOrder {
    operator: LinkId,
    /// The link that the order was sent over: the leader's, or that of a server that relays it.
    link: LinkId,
    sent_at: Duration,
    order: Order,
}

impl Balancer {
    pub(super) fn handle_operator_opened(&mut self, link: LinkId, from: SocketAddr, who: String) {
        if self.operators.links.len() >= MAX_OPERATORS {
            let reason = format!("{MAX_OPERATORS} operators are already connected");
            return self.outputs.push_back(Output::Close { link, reason });
        }
        let operator = Operator { since: self.now, who, from, last_audited: String::new() };
        self.operators.links.insert(link, operator);
    }

    /// Handles `message` if it came from an operator. Returns whether it did.
    pub(super) fn handle_operator_message(&mut self, link: LinkId, message: &ToLb) -> bool {
        if !self.operators.links.contains_key(&link) {
            return false;
        }
        match message {
            ToLb::Operate(wanted) => self.handle_order(link, wanted.clone()),
            ToLb::Survey => self.send_server_addresses(link),
            _ => {
                self.operators.links.remove(&link);
                let reason = "unexpected message on an operator's link".to_owned();
                self.outputs.push_back(Output::Close { link, reason });
            }
        }
        true
    }

    /// Handles an order from the operator on link `from`, by replying to it here or forwarding it
    /// to the leader.
    fn handle_order(&mut self, from: LinkId, wanted: Order) {
        // Audit the order, unless it only reads the settings or repeats the previous one.
        let act = format_order(&wanted);
        if let Some(operator) = self.operators.links.get_mut(&from)
            && wanted != Order::ReadSettings
            && operator.last_audited != act
        {
            operator.last_audited.clone_from(&act);
            let who = operator.who.clone();
            let from = operator.from;
            self.outputs.push_back(Output::Audit { who, from, act });
        }

        // This is the only order that does not involve the leader.
        if let Order::Introduce { lb } = wanted {
            let outcome = self.introduce(lb);
            return self.send(from, ToServer::Operated(outcome));
        }
        if let Some(why) = self.why_target_cannot_lead(&wanted) {
            // If a switchover is already in progress, the leader continues it. Report it as
            // pending, because a refusal would make the operator believe that nothing is changing.
            let outcome = match matches!(wanted, Order::Switchover { .. }) && self.is_switching() {
                true => OrderOutcome::Pending(why),
                false => OrderOutcome::Refused(why),
            };
            return self.send(from, ToServer::Operated(outcome));
        }
        let Some(link) = self.link_to_leader() else {
            let outcome = OrderOutcome::Pending("no server leads".to_owned());
            return self.send(from, ToServer::Operated(outcome));
        };

        // Forward the order under a new number, which the leader's reply will carry.
        self.operators.next_number += 1;
        let number = self.operators.next_number;
        let asked = PendingOrder { operator: from, link, sent_at: self.now, order: wanted.clone() };
        self.operators.pending.insert(number, asked);
        let incarnation =
            |entry: &Entry| Some((entry.report.info.folder, entry.report.info.incarnation?));
        let incarnations = self.registry.iter().filter_map(incarnation).collect();
        self.send(link, ToServer::Operate { number, wanted, incarnations });
    }

    /// Tells all current and future servers to also register with the load balancer at `lb`. The
    /// outcome lists the names of the servers that are currently connected.
    fn introduce(&mut self, lb: SocketAddr) -> OrderOutcome {
        self.persistence.introduce(self.now, lb);
        let live = self.registry.iter().filter(|entry| entry.is_live());
        let connected: Vec<_> =
            live.filter_map(|entry| Some((entry.link?, entry.name().to_owned()))).collect();
        for (link, _) in &connected {
            self.send(*link, ToServer::RegisterWith { lb });
        }
        let mut names: Vec<_> = connected.into_iter().map(|(_, name)| name).collect();
        names.sort_unstable();
        OrderOutcome::Done(names.join(", "))
    }

    /// Returns the reason why the target of a transfer or switchover cannot lead now, if there is
    /// one. Rejecting the order here spares clients from waiting while the leader attempts the
    /// handover.
    fn why_target_cannot_lead(&self, wanted: &Order) -> Option<String> {
        match wanted {
            Order::Transfer { to } => self.why_server_cannot_lead(to.as_ref()?),
            Order::Switchover { to, .. } => to.iter().find_map(|server| {
                self.why_server_cannot_lead(server).or_else(|| self.why_closed(server))
            }),
            _ => None,
        }
    }

    fn is_switching(&self) -> bool {
        self.registry.iter().any(|it| it.is_live() && it.report.settings.switchover.is_some())
    }

    fn live_server(&self, to: &str) -> Option<&Entry> {
        let id = to.trim_prefix('#').parse().ok().map(ServerId);
        let live = || self.registry.iter().filter(|entry| entry.is_live());
        let has_id = |entry: &&Entry| id.is_some() && entry.report.member.map(|(_, id)| id) == id;
        // Names take precedence over ids, as they do on the leader.
        live().find(|entry| entry.name() == to).or_else(|| live().find(has_id))
    }

    fn why_closed(&self, to: &str) -> Option<String> {
        let entry = self.live_server(to)?;
        Some(format!("{} serves no clients: {}", entry.name(), entry.report.closed.as_ref()?))
    }

    fn why_server_cannot_lead(&self, to: &str) -> Option<String> {
        let entry = self.live_server(to)?;
        let trouble = entry.report.trouble.filter(|trouble| trouble.prevents_leading())?;
        Some(format!("{} cannot lead now: {}", entry.name(), trouble.name()))
    }

    /// Passes the leader's answer to the operator.
    pub(super) fn handle_order_outcome(
        &mut self,
        over: LinkId,
        number: u64,
        outcome: OrderOutcome,
    ) {
        let asked = &mut self.operators.pending;
        if asked.get(&number).is_none_or(|asked| asked.link != over) {
            return;
        }
        let Some(PendingOrder { operator, order, .. }) = asked.remove(&number) else { return };

        // The leader does not know a server that has already been removed, but that server's
        // process may still be connected here.
        let outcome = match (&order, outcome) {
            (Order::Remove { server, .. }, OrderOutcome::Unknown(why)) => {
                match self.dismissed_but_running(server) {
                    Some(name) => OrderOutcome::Stops(format!("{name} is told to stop")),
                    None => OrderOutcome::Unknown(why),
                }
            }
            (_, outcome) => outcome,
        };
        self.log_outcome(&order, &outcome);
        self.send(operator, ToServer::Operated(outcome));
    }

    /// Logs a change made by an operator. Commands repeat their orders until they are carried out,
    /// so recent duplicates are skipped.
    fn log_outcome(&mut self, wanted: &Order, outcome: &OrderOutcome) {
        let text = match (wanted, outcome) {
            (Order::Transfer { .. }, OrderOutcome::HandsOver(to)) => {
                format!("an operator has requested a leadership handover to {to}")
            }
            (Order::Remove { only_look: false, .. }, OrderOutcome::Removes { name, .. }) => {
                format!("an operator is removing {name}")
            }
            (Order::Configure { change }, OrderOutcome::Done(_)) => {
                format!("an operator has changed the settings: {}", change.in_words())
            }
            (Order::Switchover { to, .. }, OrderOutcome::Done(_)) => {
                format!("an operator has moved the voters to {}", to.join(", "))
            }
            _ => return,
        };
        let is_known =
            |event: &Event| event.text == text && self.now - event.at < OPERATOR_LINK_TIMEOUT;
        if !self.events.iter().any(is_known) {
            self.log(Severity::Info, text);
        }
    }

    /// Handles a closed link, which may belong to an operator or have carried orders to the leader.
    pub(super) fn operator_link_closed(&mut self, link: LinkId) {
        self.operators.links.remove(&link);
        let why = "the leader was lost before it answered";
        self.abandon_orders(why, |asked| asked.operator == link || asked.link == link);
    }

    /// Drops the pending orders that match `which`, and tells their operators, if still connected,
    /// that no reply arrived.
    fn abandon_orders(&mut self, why: &str, which: impl Fn(&PendingOrder) -> bool) {
        let lost = self.operators.pending.extract_if(.., |_, asked| which(asked));
        let waiting: Vec<_> = lost.map(|(_, asked)| asked.operator).collect();
        for operator in waiting {
            if self.operators.links.contains_key(&operator) {
                let outcome = OrderOutcome::Pending(why.to_owned());
                self.send(operator, ToServer::Operated(outcome));
            }
        }
    }

    pub(super) fn close_overdue_operators(&mut self) {
        let now = self.now;
        let unanswered = |asked: &PendingOrder| now.saturating_sub(asked.sent_at) >= ORDER_TIMEOUT;
        self.abandon_orders("the leader has not answered", unanswered);
        let overdue = |_: &LinkId, operator: &mut Operator| {
            now.saturating_sub(operator.since) >= OPERATOR_LINK_TIMEOUT
        };
        let over: Vec<_> = self.operators.links.extract_if(.., overdue).collect();
        for (link, _) in over {
            self.operator_link_closed(link);
            let reason = "the operator's link is no longer needed".to_owned();
            self.outputs.push_back(Output::Close { link, reason });
        }
    }
}

/// Formats an order as it would be typed on the command line. `removesrv` sends two orders, which
/// are formatted differently: the first has the operator's argument and looks up the server, and
/// the second has the server's id.
fn format_order(order: &Order) -> String {
    match order {
        Order::Remove { server, force, only_look: _ } => {
            format!("removesrv {server}{}", if *force { " --force" } else { "" })
        }
        Order::RemoveLb { name } => format!("removelb {name}"),
        Order::Transfer { to: None } => "transfer".to_owned(),
        Order::Transfer { to: Some(to) } => format!("transfer {to}"),
        Order::Switchover { to, force } => {
            format!("switchover {}{}", to.join(" "), if *force { " --force" } else { "" })
        }
        Order::BackUp => "backup".to_owned(),
        Order::ResetTime => "reset-time".to_owned(),
        Order::Configure { change } => change.in_words(),
        Order::ReadSettings => "config".to_owned(),
        Order::Introduce { lb } => format!("introduce {lb}"),
    }
}
