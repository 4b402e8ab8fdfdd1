//! Helpers that submit client requests to a test cluster.

use super::super::{Answer, ids, requests};
use super::*;

impl Cluster {
    /// Submits `text` as one client batch, without running a turn. If the first request has a
    /// token, it supplies the batch's write IDs.
    pub(in crate::requests::tests) fn ask(&mut self, id: u64, text: &str) -> Answer {
        self.ask_sized(id, text, text.len())
    }

    /// Like [`Cluster::ask`], but the batch is accounted as having `bytes` bytes.
    pub(in crate::requests::tests) fn ask_sized(
        &mut self,
        id: u64,
        text: &str,
        bytes: usize,
    ) -> Answer {
        self.ask_batch(id, text, bytes, Duration::ZERO)
    }

    /// Like [`Cluster::ask`], but the batch has already spent `waited` behind other batches.
    pub(in crate::requests::tests) fn ask_after(
        &mut self,
        id: u64,
        waited: Duration,
        text: &str,
    ) -> Answer {
        self.ask_batch(id, text, text.len(), waited)
    }

    /// Like [`Cluster::play`], but as on a port with `--answer-within`, whose deadlines are not
    /// extended for slow disks.
    pub(in crate::requests::tests) fn play_punctual(&mut self, id: u64, text: &str) -> Answer {
        let answer = self.hand_over(id, requests(text), |batch| {
            batch.bytes = text.len();
            batch.waits_for_disk = false;
        });
        self.run();
        answer
    }

    fn ask_batch(&mut self, id: u64, text: &str, bytes: usize, waited: Duration) -> Answer {
        self.hand_over(id, requests(text), |batch| {
            batch.bytes = bytes;
            batch.ids = ids(text);
            batch.waited = waited;
        })
    }

    pub(in crate::requests::tests) fn hand_over(
        &mut self,
        id: u64,
        requests: Vec<Request>,
        set: impl FnOnce(&mut Box<Batch>),
    ) -> Answer {
        let answer = Answer::default();
        let mut batch = Batch::new(requests, BytesMut::new(), 0, Arc::new(answer.clone()));
        set(&mut batch);
        let now = self.now_at(id);
        self.driver(id).handle_client(now, batch);
        answer
    }

    /// Returns how many load balancer questions a server has confirmed since the last call.
    pub(in crate::requests::tests) fn take_confirmations(&mut self, id: u64) -> usize {
        std::mem::take(&mut self.server(id).actions.confirm).len()
    }

    /// Submits these requests as one batch, and runs the cluster until it is idle.
    pub(in crate::requests::tests) fn play_requests(
        &mut self,
        id: u64,
        requests: Vec<Request>,
    ) -> Answer {
        let answer = self.hand_over(id, requests, |_| {});
        self.run();
        answer
    }

    pub(in crate::requests::tests) fn play(&mut self, id: u64, text: &str) -> Answer {
        let answer = self.ask(id, text);
        self.run();
        answer
    }
}
