//! Links of operators to this server. They ask for a backup, or give orders where the cluster has no
//! load balancer.

use std::sync::Arc;

use base::telemetry::audit;
use cluster::control::{Order, OrderOutcome, ToLb, ToServer};
use tools::backup::serve;
use transport::{Lane, Link};

use crate::runtime::inbox::{Arrival, Asker, Inbox};

/// Waits for the requests of the operator `who` on this link.
pub(crate) fn listen(link: &Link, who: &str, inbox: &Arc<Inbox>) {
    let backups = Arc::clone(inbox);
    let asked = move |asked| backups.push(Arrival::BackupAsked(Asker::Operator(asked)));
    let (inbox, operator, name) = (Arc::clone(inbox), link.clone(), who.to_owned());
    serve::listen(link, who, asked, move |frame| {
        match serde_json::from_slice(frame) {
            Ok(ToLb::Operate(order)) => {
                if order == Order::ResetTime {
                    audit::note(&name, operator.remote(), "reset-time");
                }
                inbox.push(Arrival::Order(operator.clone(), order));
            }
            Ok(ToLb::Survey) => inbox.push(Arrival::Survey(operator.clone())),
            _ => return false,
        }
        true
    });
}

/// Tells an operator the outcome of its order.
pub(crate) fn answer(link: &Link, outcome: OrderOutcome) {
    let json = serde_json::to_vec(&ToServer::Operated(outcome)).unwrap_or_default();
    if let Err(error) = link.send(Lane::Control, &json) {
        tracing::debug!(%error, "an operator is gone");
    }
}
