//! Decodes messages from peers and load balancers, and dispatches each to the responsible
//! component.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster::control::{ToLb, ToPeer, ToServer};
use cluster::forward::{self, Confirmation, ForwardFrame, PROGRESS_FRAME, SYNCING_FRAME};
use cluster::ids::ServerId;
use cluster::json::Json;
use frontend::Batch;
use model::limits::{MAX_LARGE_IN_FLIGHT_BYTES, MAX_PLAIN_TRANSACTION_BYTES};
use model::settings::ClusterSettings;
use raft::NodeId;
use transport::Lane;

use super::{send_to_peer, wire};
use crate::control::membership::tracker::handle_assignment;
use crate::control::membership::{Assignment, stops_after_refusal};
use crate::control::progress::StartupStep;
use crate::control::{Devices, ExitReason, Links, Replica};
use crate::requests::{DigestReport, Driver, Forward, ForwardId, Forwarder, Now};

/// Sends a batch to the leader, or returns it to the driver if it cannot be sent.
pub(crate) fn send_forward(
    now: Now,
    forward: Forward,
    driver: &mut Driver,
    links: &mut impl Links,
) {
    let Forward { to, number, .. } = forward;
    let is_sent = match forward.requests.len() > MAX_LARGE_IN_FLIGHT_BYTES {
        true => links.send_large_frame(Forwarder::Peer(to), forward.into_frame()),
        false => links.send_frame(Forwarder::Peer(to), Lane::Request, |out| forward.encode(out)),
    };
    if !is_sent {
        driver.handle_forward_failed(now, to, number);
    }
}

/// Tells a load balancer that the mandate it asked about still holds. A mandate names the leader's
/// term and the voters, and the load balancer checks it with the followers to make reads
/// linearizable. If the reply is lost, the load balancer asks again.
pub(crate) fn send_confirmation(question: ForwardId, driver: &Driver, links: &mut impl Links) {
    let confirmation = Confirmation { number: question.number, by: ServerId(driver.node().id().0) };
    links.send_unreliably(question.from, |out| forward::encode_confirmation(confirmation, out));
}

impl Replica {
    /// Handles a frame from a member. Returns the reason if the frame is invalid.
    pub(crate) fn handle_peer_frame<D: Devices>(
        &mut self,
        now: Now,
        from: NodeId,
        lane: Lane,
        frame: &Bytes,
        devices: &mut D,
    ) -> Result<(), String> {
        match lane {
            Lane::Urgent | Lane::Bulk | Lane::Snapshot => {
                let envelope = wire::decode(frame).map_err(|error| error.to_string())?;
                if (envelope.from, envelope.to) != (from, self.driver.node().id()) {
                    return Err(format!("a message from {} to {}", envelope.from, envelope.to));
                }
                self.joining.observe_message(envelope.to, &envelope.message);
                self.driver.handle_message(now, envelope);
            }
            Lane::Request | Lane::Large => {
                match forward::decode_forward(frame).map_err(|error| error.to_string())? {
                    ForwardFrame::Reply { number, reply } => {
                        self.driver.handle_forward_reply(now, from, number, &reply);
                    }
                    ForwardFrame::Digest { index, digest } => {
                        let report = DigestReport { index, digest };
                        self.driver.local.handle_digest(now, from, report);
                    }
                    ForwardFrame::Pace(pace) => self.health.reported(now, from, pace),
                    ForwardFrame::Progress => self.driver.handle_progress(now, from),
                    ForwardFrame::Syncing => self.driver.handle_syncing(now, from),
                    request => self.execute(now, Forwarder::Peer(from), request, devices)?,
                }
            }
            Lane::Control => self.peer_message(now, from, frame, devices),
        }
        Ok(())
    }

    /// Handles a frame from a load balancer's request lane. Returns the reason if the frame is
    /// invalid.
    pub(crate) fn handle_lb_frame<D: Devices>(
        &mut self,
        now: Now,
        link: u64,
        frame: &Bytes,
        devices: &mut D,
    ) -> Result<(), String> {
        self.forwarders.add_lb(link);
        match forward::decode_forward(frame).map_err(|error| error.to_string())? {
            ForwardFrame::Question { number, mandate } => {
                let id = ForwardId { from: Forwarder::LoadBalancer(link), number };
                self.driver.handle_mandate_check(now, id, mandate);
                Ok(())
            }
            ForwardFrame::Confirmation(_)
            | ForwardFrame::Reply { .. }
            | ForwardFrame::Digest { .. }
            | ForwardFrame::Syncing
            | ForwardFrame::Pace(_) => Err("received a reply without a request".to_owned()),
            ForwardFrame::Progress => {
                self.driver.local.note_progress(now);
                Ok(())
            }
            request => self.execute(now, Forwarder::LoadBalancer(link), request, devices),
        }
    }

    /// Decodes a forwarded batch and passes it to the driver.
    fn execute<D: Devices>(
        &mut self,
        now: Now,
        from: Forwarder,
        request: ForwardFrame,
        devices: &mut D,
    ) -> Result<(), String> {
        let (number, ids, mandate, requests) = match request {
            ForwardFrame::Requests { number, ids, requests } => (number, ids, None, requests),
            ForwardFrame::Reads { number, ids, mandate, requests } => {
                (number, ids, Some(mandate), requests)
            }
            _ => return Ok(()),
        };
        let bytes = requests.len().min(MAX_PLAIN_TRANSACTION_BYTES);
        let forward::DecodedBatch { requests, writes, layout_version } =
            forward::decode_batch(requests).map_err(|error| error.to_string())?;
        let id = ForwardId { from, number };
        if let Some(way_back) = devices.reply_handle(id) {
            let mut batch = Batch::new(requests, BytesMut::new(), bytes, way_back);
            (batch.encoded, batch.layout_version) = (writes, layout_version);
            match mandate {
                Some(mandate) => self.driver.handle_mandated(now, id, ids, mandate, batch),
                None => self.driver.handle_forwarded(now, id, ids, batch),
            }
        }
        Ok(())
    }

    /// Handles a control message from the load balancer at `lb`.
    pub(crate) fn lb_message<D: Devices>(
        &mut self,
        now: Now,
        lb: SocketAddr,
        message: ToServer,
        devices: &mut D,
    ) {
        match message {
            ToServer::Registered { lb: name, waiting_for, .. } => {
                tracing::info!(%lb, name, "registered");
                devices.report_progress(StartupStep::Registered { lb, waiting_for });
            }
            ToServer::Refused { why, cluster, dismissed } => {
                let refused = format!("load balancer {lb} refused this server: {why}");
                let own = self.driver.process().cluster;
                self.shutdown.end_if_superseded(cluster.unwrap_or(own), &self.driver);
                if dismissed && cluster == Some(own) {
                    self.shutdown.end(ExitReason::Removed(refused));
                } else if stops_after_refusal(&self.driver, own, cluster, self.config.lbs) {
                    self.shutdown.refuse(refused);
                } else if cluster.is_some_and(|it| !it.supersedes(own) && !own.supersedes(it)) {
                    tracing::warn!(%lb, why, "ignoring a load balancer of another cluster");
                }
            }
            ToServer::Whereabouts { members } => devices.set_member_addresses(&members),
            ToServer::Adopt { cluster, id, voters, campaign, formats } => {
                let assignment = Assignment { cluster, id, voters, campaign, formats };
                let is_fixed = self.config.is_fixed;
                handle_assignment(
                    now,
                    lb,
                    &assignment,
                    is_fixed,
                    &mut self.driver,
                    &mut self.shutdown,
                );
            }
            order @ (ToServer::Operate { .. } | ToServer::Admit { .. }) => {
                self.execute_or_forward_order(now, lb, order, devices);
            }
            ToServer::AskSettings => {
                let settings = Box::new(ClusterSettings::clone(self.effective_settings.settings()));
                devices.send_to_lb(lb, ToLb::Settings { settings });
            }
            ToServer::LbReport { report } => {
                self.balancers.handle_report(now, *report, &mut self.driver, devices);
            }
            ToServer::Meet { servers } => {
                for address in servers {
                    devices.probe_rival(address);
                }
            }
            // Load balancers do not send these messages to a replica.
            ToServer::Operated(_) | ToServer::Claim(_) | ToServer::RegisterWith { .. } => {}
            // The load balancer has seen that the leader of `term` is gone and that this server has
            // the longest log.
            ToServer::Campaign { term } => {
                let node = self.driver.node_mut();
                if node.term() == term && node.leader().is_none() {
                    node.campaign(now.mono_us);
                }
            }
        }
    }

    /// Handles a control message from another server, such as an order, settings, or a report.
    fn peer_message<D: Devices>(&mut self, now: Now, from: NodeId, frame: &[u8], devices: &mut D) {
        let message = match ToPeer::from_json(frame) {
            Ok(message) => message,
            // The message may come from a newer release. Keep the link, which also carries other
            // traffic.
            Err(error) => {
                return tracing::warn!(from = from.0, %error, "rejected a message from a server");
            }
        };
        match message {
            // Execute or refuse the order here. If it were forwarded again, it might never arrive.
            ToPeer::Order { lb, order } => {
                if let Some(answer) = self.execute_order(now, &order, devices) {
                    send_to_peer(from, &ToPeer::Answer { lb, answer: Box::new(answer) }, devices);
                }
            }
            ToPeer::Options { confirmed, differing } => {
                self.settings().handle_options_report(now, from, (confirmed, differing), devices);
            }
            ToPeer::Settings { settings } => {
                self.settings().adopt_settings(now, Arc::from(settings), true, devices);
            }
            ToPeer::Backups(backups) => self.backups.record_report(now, from, backups),
            ToPeer::BackUp => self.backups.begin_backup(&mut self.driver, &self.shutdown, devices),
            ToPeer::FindBackup(backup) => {
                self.backups.look_for(backup, &mut self.driver, &self.shutdown, devices);
            }
            ToPeer::BackupLocation { is_unshared } => {
                self.backups.mark_location(is_unshared, &mut self.driver, devices);
            }
            ToPeer::LogTrouble { trouble, takes_deletes } => {
                self.files.write_errors.reported(now, from, trouble, takes_deletes);
            }
            ToPeer::DiskLimit { bytes } => self.files.data_limits.reported(now, from, bytes),
            ToPeer::LbReport { report } => {
                self.balancers.handle_report(now, *report, &mut self.driver, devices);
            }
            ToPeer::LbList { list } => self.balancers.handle_list(&list, &mut self.driver, devices),
            ToPeer::Rival { claim, is_decided } => {
                self.rivals().judge(now.mono_us, *claim, is_decided, devices);
            }
            ToPeer::StoppedRival(rival) => self.rivals().note_stopped(rival),
            ToPeer::TooSlow { term } => self.colocation.note_slow_leader(term),
            ToPeer::Ping { sent_us, to_majority } => {
                self.health.handle_ping(now, from, sent_us, to_majority, &self.driver, devices);
            }
            ToPeer::Pong { sent_us, majority_us } => {
                self.health.handle_pong(now, from, sent_us, majority_us, &self.driver, devices);
            }
            ToPeer::AskTime { .. } | ToPeer::Time { .. } => {
                if let Some(answer) = self.driver.handle_clock_message(now, from, &message) {
                    send_to_peer(from, &answer, devices);
                }
            }
            ToPeer::Answer { lb, answer } => {
                if matches!(*answer, ToLb::Operated { .. } | ToLb::Admitted { .. }) {
                    devices.send_to_lb(lb, *answer);
                }
            }
        }
    }

    /// Closes the link on which an invalid frame arrived.
    pub(crate) fn refuse_frame<D: Devices>(
        &mut self,
        now: Now,
        from: Forwarder,
        why: &str,
        devices: &mut D,
    ) {
        tracing::warn!(?from, why, "frame refused, link closed");
        if devices.close_link(from, &format!("frame refused: {why}"))
            && let Forwarder::Peer(peer) = from
        {
            self.driver.handle_link_lost(now, peer);
        }
    }
}

/// Tells the *forwarders*, the followers and load balancers that send requests to this server, that
/// it is making progress. They then extend the deadlines of those requests.
#[derive(Default)]
pub(crate) struct Forwarders {
    /// The links of the load balancers that have sent requests and understand progress frames.
    lbs: BTreeSet<u64>,
    reported_progress_at: Option<Duration>,
    reported_syncing_at: Option<Duration>,
}

impl Forwarders {
    pub(crate) fn add_lb(&mut self, link: u64) {
        self.lbs.insert(link);
    }

    /// Sends a progress frame to all forwarders if there was progress since the last call.
    pub(crate) fn report_progress(&mut self, driver: &Driver, links: &mut impl Links) {
        let progress = driver.local.progress;
        let has_progressed =
            std::mem::replace(&mut self.reported_progress_at, progress.at) != progress.at;
        let is_syncing = std::mem::replace(&mut self.reported_syncing_at, progress.syncing_at)
            != progress.syncing_at;
        if !has_progressed && !is_syncing {
            return;
        }
        let frame = if has_progressed { PROGRESS_FRAME } else { SYNCING_FRAME };
        let mut send = |to| links.send_frame(to, Lane::Request, |out| out.extend_from_slice(frame));
        for peer in driver.local.progress_recipients() {
            send(Forwarder::Peer(peer));
        }
        self.lbs.retain(|link| send(Forwarder::LoadBalancer(*link)));
    }
}
