//! Frames from other servers, and forwarded batches. These come from servers that do not lead, and
//! from load balancers.

use bytes::{Bytes, BytesMut};
use common::cluster::forward::{self, ForwardFrame};
use common::port::Batch;
use common::quic::Lane;
use raft::NodeId;

use super::wire;
use crate::control::{Devices, Replica};
use crate::requests::{DigestReport, ForwardId, Forwarder, Now};

impl Replica {
    /// Takes a frame from a member. The error says why it is refused.
    pub(crate) fn frame<D: Devices>(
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
                if (envelope.from, envelope.to) != (from, self.id()) {
                    return Err(format!("a message from {} to {}", envelope.from, envelope.to));
                }
                self.joining.hear(now, envelope.to, &envelope.message);
                self.driver.handle_message(now, envelope);
                Ok(())
            }
            Lane::Request | Lane::Large => {
                match forward::decode_forward(frame).map_err(|error| error.to_string())? {
                    ForwardFrame::Reply { number, reply } => {
                        self.driver.handle_forward_reply(now, from, number, &reply);
                        Ok(())
                    }
                    ForwardFrame::Digest { index, digest } => {
                        let report = DigestReport { index, digest };
                        self.driver.handle_digest(now, from, report);
                        Ok(())
                    }
                    ForwardFrame::Pace(pace) => {
                        self.health.reported(now, from, pace);
                        Ok(())
                    }
                    request => self.execute(now, Forwarder::Peer(from), request, devices),
                }
            }
            Lane::Control => {
                self.peer_message(now, from, frame, devices);
                Ok(())
            }
        }
    }

    /// Takes a frame from a load balancer on the request lane. The error says why it is refused.
    pub(crate) fn routed<D: Devices>(
        &mut self,
        now: Now,
        link: u64,
        frame: &Bytes,
        devices: &mut D,
    ) -> Result<(), String> {
        match forward::decode_forward(frame).map_err(|error| error.to_string())? {
            ForwardFrame::Reply { .. } | ForwardFrame::Digest { .. } | ForwardFrame::Pace(_) => {
                Err("nothing was asked".to_owned())
            }
            request => self.execute(now, Forwarder::LoadBalancer(link), request, devices),
        }
    }

    fn execute<D: Devices>(
        &mut self,
        now: Now,
        from: Forwarder,
        request: ForwardFrame,
        devices: &mut D,
    ) -> Result<(), String> {
        let ForwardFrame::Requests { number, ids, requests } = request else { return Ok(()) };
        let bytes = requests.len();
        let (requests, encoded) =
            forward::decode_batch(requests).map_err(|error| error.to_string())?;
        let id = ForwardId { from, number };
        if let Some(way_back) = devices.way_back(id) {
            let mut batch = Batch::new(requests, BytesMut::new(), bytes, way_back);
            batch.encoded = encoded;
            self.driver.handle_forwarded(now, id, ids, batch);
        }
        Ok(())
    }

    /// Answers all forwarded batches, because this server starts anew. That may take long, and the
    /// links to load balancers stay open meanwhile.
    pub fn abandon<D: Devices>(&mut self, now: Now, devices: &mut D) {
        for refused in self.driver.abandon_forwarded(now) {
            devices.say(refused.id.from, Lane::Request, |out| refused.encode(out));
        }
    }
}
