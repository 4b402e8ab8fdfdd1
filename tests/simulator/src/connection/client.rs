//! A simulated client that behaves like go-redis. It writes an entire pipeline, reads all the
//! replies, and resends the pipeline if the first reply is `TRYAGAIN` or `LOADING`.

use bytes::{Buf, BytesMut};
use protocol::Protocol;

use super::service::Service;
use crate::oracle::Violation;
use crate::rng::Rng;

pub(super) struct Client {
    protocol: Protocol,
    /// The commands of the current pipeline, each with the start of its right reply.
    pipeline: Vec<(String, String)>,
    pub(super) unsent: BytesMut,
    received: BytesMut,
    answered: usize,
    repeats: bool,
    pipelines_left: u64,
    next_key: u64,
}

impl Client {
    /// A client that logs in first.
    pub(super) fn new(protocol: Protocol, pipelines: u64) -> Self {
        let (login, reply) = match protocol {
            Protocol::Resp => ("AUTH app secret\r\n", "+OK"),
            Protocol::Memcached => ("set _ 0 0 10\r\napp secret\r\n", "STORED"),
        };
        Client {
            protocol,
            pipeline: vec![(login.to_owned(), reply.to_owned())],
            unsent: login.into(),
            received: BytesMut::new(),
            answered: 0,
            repeats: false,
            pipelines_left: pipelines,
            next_key: 0,
        }
    }

    pub(super) fn has_logged_in(&self) -> bool {
        self.next_key > 0
    }

    pub(super) fn is_done(&self) -> bool {
        self.pipeline.is_empty()
    }

    pub(super) fn pipeline_bytes(&self) -> usize {
        self.pipeline.iter().map(|(command, _)| command.len()).sum()
    }

    /// Checks each reply against what the service has done.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        service: &Service,
        rng: &mut Rng,
    ) -> Result<(), Violation> {
        self.received.extend_from_slice(bytes);
        while let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
            let line = String::from_utf8_lossy(self.received[..end].trim_ascii_end());
            let right = self.pipeline.get(self.answered).map(|(_, right)| right);
            let is_denied = line.starts_with("-NOPERM") || line.starts_with("CLIENT_ERROR");
            let is_right = right.is_some_and(|right| {
                if line.ends_with("not executed") || (is_denied && !service.may_write) {
                    return !service.has_written(&right[1..]);
                }
                line.starts_with(right) || line.ends_with("outcome unknown")
            });
            if !is_right {
                let detail = format!("{line:.60} in place of {right:?}");
                return Err(Violation::new(
                    "each request of a connection gets its own reply",
                    detail,
                ));
            }
            let invites = line.starts_with("-TRYAGAIN ") || line.starts_with("-LOADING ");
            self.repeats |= self.answered == 0 && invites;
            self.answered += 1;
            self.received.advance(end + 1);
        }
        if self.answered == self.pipeline.len() {
            if !std::mem::take(&mut self.repeats) {
                self.draw_pipeline(rng);
            }
            self.answered = 0;
            self.pipeline.iter().for_each(|(it, _)| self.unsent.extend_from_slice(it.as_bytes()));
        }
        Ok(())
    }

    fn draw_pipeline(&mut self, rng: &mut Rng) {
        self.pipeline.clear();
        let Some(left) = self.pipelines_left.checked_sub(1) else { return };
        self.pipelines_left = left;
        let writes = *rng.pick(&[0, 500, 1000]);
        // With the longest value, a `SET` fills exactly one packet.
        let (count, length) =
            *rng.pick(&[(1, 1), (5, 1), (600, 1), (100, 200), (1, 587), (3, 587)]);
        let value = "v".repeat(length);
        for _ in 0..count {
            self.next_key += 1;
            let key = format!("{:06}", self.next_key);
            let command = match (self.protocol, rng.chance(writes)) {
                (Protocol::Resp, true) => format!("SET {key} {value}\r\n"),
                (Protocol::Resp, false) => format!("GET {key}\r\n"),
                (Protocol::Memcached, true) => format!("set {key} 0 0 {length}\r\n{value}\r\n"),
                (Protocol::Memcached, false) => format!("mg {key} v\r\n"),
            };
            self.pipeline.push((command, format!("+{key}")));
        }
    }
}
