//! Serves a [newcomer](crate::control::lifecycle::pending_member): passes on what arrives, and carries out what follows.

use std::net::SocketAddr;

use common::cluster::control::ToServer;
use common::cluster::ids::{ClusterId, ServerId};

use super::inbox::Arrival;
use super::network::reply_path;
use super::{Shell, startup};
use crate::config::Progress;
use crate::control::Input;
use crate::control::lifecycle::pending_member::{Heard, Newcomer};

/// Serves until a load balancer names a cluster. Returns `None` if the server is asked to stop.
pub(super) async fn wait_for_adoption(
    shell: &mut Shell,
) -> anyhow::Result<Option<(ClusterId, ServerId)>> {
    (shell.progress)(Progress::Serving {
        client: shell.info.client,
        peer: shell.info.peer,
        replayed: 0,
    });
    let mut newcomer = Newcomer::new(shell.reports.borrow().clone());
    let mut events = Vec::new();
    let mut adopted = None;
    loop {
        shell.inbox.wait().await;
        shell.inbox.take(&mut events);
        for event in events.drain(..) {
            match event {
                Arrival::Replica(Input::Client(batch)) => newcomer.answer(batch),
                Arrival::Routed { link, frame } => reply_path::refuse(&link, &frame),
                Arrival::Link { link, .. } => {
                    link.close("this server is no member of a cluster yet");
                }
                // The message is for the member that this server has just become.
                Arrival::Replica(Input::FromLb { .. }) if adopted.is_some() => {
                    shell.inbox.push(event);
                }
                Arrival::Replica(Input::FromLb { lb, message }) => {
                    adopted = hear(shell, &mut newcomer, lb, message)?;
                }
                Arrival::Introduced(lb) => shell.register_with(lb),
                Arrival::Replica(Input::Stop) => return Ok(None),
                // These concern a member that has ended in this process.
                Arrival::Replica(_)
                | Arrival::Frame { .. }
                | Arrival::LinkClosed { .. }
                | Arrival::LbLost(_)
                | Arrival::Order(..)
                | Arrival::BackupAsked(_)
                | Arrival::BackupConfirmed(..) => {}
            }
        }
        if adopted.is_some() {
            return Ok(adopted);
        }
    }
}

fn hear(
    shell: &mut Shell,
    newcomer: &mut Newcomer,
    lb: SocketAddr,
    message: ToServer,
) -> anyhow::Result<Option<(ClusterId, ServerId)>> {
    match newcomer.hear(lb, message) {
        Heard::Registered { lb: name, waiting_for, is_news } => {
            let what = waiting_for.as_ref().map(|waiting| &*waiting.what);
            tracing::info!(%lb, name, waiting_for = what, "registered");
            if is_news {
                shell.reports.send_replace(newcomer.report().clone());
            }
            (shell.progress)(Progress::Registered { lb, waiting_for });
            Ok(None)
        }
        Heard::Stops(why) => anyhow::bail!("load balancer {lb} {why}"),
        Heard::Dismissed(why) => Err(shell.removed(format!("load balancer {lb} {why}")).into()),
        Heard::Joins(place) => {
            let (cluster, id) = (place.cluster, place.id);
            startup::adopt(shell, cluster, id, &place.voters)?;
            tracing::info!(%cluster, %id, voters = place.voters.len(), "taken into a cluster");
            if place.campaign {
                shell.inbox.push(Input::FromLb { lb, message: place.to_message() });
            }
            Ok(Some((cluster, id)))
        }
        Heard::Nothing => Ok(None),
    }
}
