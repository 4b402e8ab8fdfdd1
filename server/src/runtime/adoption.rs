//! The event loop of a server that is not a member yet. It feeds events to a [`PendingMember`] and
//! carries out its decisions. The loop ends with the server's *adoption*, when a load balancer
//! assigns it to a cluster.

use std::net::SocketAddr;

use cluster::control::ToServer;
use cluster::ids::{ClusterId, ServerId};
use replica::control::Input;
use replica::control::pending_member::{LbMessageOutcome, PendingMember};

use super::inbox::InboxEvent;
use super::network::reply_path;
use super::{Resources, startup};
use crate::config::StartupStep;

/// Handles events until a load balancer assigns this server to a cluster. Returns `None` if the
/// server is asked to stop first.
pub(super) async fn wait_for_adoption(
    resources: &mut Resources,
) -> anyhow::Result<Option<(ClusterId, ServerId)>> {
    (resources.progress)(StartupStep::Serving {
        client: resources.info.client,
        peer: resources.info.peer,
        replayed: 0,
        format: model::version::FIRST_FORMAT,
    });
    let mut pending = PendingMember::new(resources.reports.borrow().clone());
    let mut events = Vec::new();
    let mut adopted = None;
    loop {
        resources.inbox.wait().await;
        resources.inbox.take(&mut events);
        let mut moved = Vec::new();
        for event in events.drain(..) {
            match event {
                InboxEvent::Replica(Input::Client(batch)) => pending.reply_to_client(batch),
                InboxEvent::Routed { .. } | InboxEvent::Direct { .. } => reply_path::refuse(&event),
                InboxEvent::Link { link, .. } => {
                    link.close("this server is no member of a cluster yet");
                }
                // The server has just been adopted, so requeue the message for the member's loop.
                InboxEvent::Replica(Input::FromLb { .. }) if adopted.is_some() => {
                    resources.inbox.push(event);
                }
                InboxEvent::Replica(Input::FromLb { lb, message }) => {
                    adopted = handle_lb_message(resources, &mut pending, lb, message)?;
                }
                InboxEvent::Introduced(lb) => resources.register_with(lb),
                InboxEvent::LbMoved(lb) => moved.push(lb),
                InboxEvent::Replica(Input::Stop) => return Ok(None),
                // These events are left over from a member that previously ran in this process.
                InboxEvent::Replica(_)
                | InboxEvent::Frame { .. }
                | InboxEvent::LinkClosed { .. }
                | InboxEvent::LbLost(_)
                | InboxEvent::Order(..)
                | InboxEvent::Survey(_)
                | InboxEvent::BackupAsked(_)
                | InboxEvent::BackupConfirmed(..) => {}
            }
        }
        if adopted.is_some() {
            return Ok(adopted);
        }
        // Register again only after handling the events. Otherwise, queued replies that arrived on
        // the old links would count as replies to the new registrations.
        for lb in moved {
            resources.register_again(&lb);
            pending = PendingMember::new(resources.reports.borrow().clone());
        }
    }
}

/// Handles a message from the load balancer `lb`. Returns the cluster and this server's ID if the
/// message assigns the server to a cluster.
fn handle_lb_message(
    resources: &mut Resources,
    pending: &mut PendingMember,
    lb: SocketAddr,
    message: ToServer,
) -> anyhow::Result<Option<(ClusterId, ServerId)>> {
    match pending.handle_lb_message(lb, message) {
        LbMessageOutcome::Registered { lb: name, waiting_for, report_changed } => {
            let what = waiting_for.as_ref().map(|waiting| &*waiting.what);
            tracing::info!(%lb, name, waiting_for = what, "registered");
            if report_changed {
                resources.reports.send_replace(pending.report().clone());
            }
            (resources.progress)(StartupStep::Registered { lb, waiting_for });
            Ok(None)
        }
        LbMessageOutcome::Stops(why) => anyhow::bail!("load balancer {lb} {why}"),
        LbMessageOutcome::Dismissed(why) => {
            Err(resources.removed(format!("load balancer {lb} {why}")).into())
        }
        LbMessageOutcome::Joins(assignment) => {
            let cluster = assignment.cluster;
            let id = assignment.id;
            startup::adopt(resources, cluster, id, &assignment.voters)?;
            tracing::info!(%cluster, %id, voters = assignment.voters.len(), "taken into a cluster");
            if !assignment.voters.is_empty() {
                resources.inbox.push(Input::FromLb { lb, message: assignment.to_message() });
            }
            Ok(Some((cluster, id)))
        }
        LbMessageOutcome::Nothing => Ok(None),
    }
}
