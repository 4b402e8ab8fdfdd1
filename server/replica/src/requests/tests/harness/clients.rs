//! What clients of a cluster ask.

use super::super::{Answer, ids, requests};
use super::*;

impl Cluster {
    /// A client's batch, which is one slice if its first request has a token, as
    /// an input of a turn that is still to be played.
    pub(in crate::requests::tests) fn ask(&mut self, id: u64, text: &str) -> Answer {
        self.ask_sized(id, text, text.len())
    }

    /// As [`Cluster::ask`], with a batch that counts as `bytes`.
    pub(in crate::requests::tests) fn ask_sized(
        &mut self,
        id: u64,
        text: &str,
        bytes: usize,
    ) -> Answer {
        self.ask_batch(id, text, bytes, Duration::ZERO)
    }

    /// As [`Cluster::ask`], with a batch that has waited behind others.
    pub(in crate::requests::tests) fn ask_after(
        &mut self,
        id: u64,
        waited: Duration,
        text: &str,
    ) -> Answer {
        self.ask_batch(id, text, text.len(), waited)
    }

    /// As [`Cluster::play`], at a port with `--answer-within`.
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
        set: impl FnOnce(&mut Batch),
    ) -> Answer {
        let answer = Answer::default();
        let mut batch = Batch::new(requests, BytesMut::new(), 0, Arc::new(answer.clone()));
        set(&mut batch);
        let now = self.now_at(id);
        self.driver(id).handle_client(now, batch);
        answer
    }

    /// How many questions of load balancers a server has confirmed since the last call.
    pub(in crate::requests::tests) fn take_confirmations(&mut self, id: u64) -> usize {
        std::mem::take(&mut self.server(id).actions.confirm).len()
    }

    /// Plays these requests of a client.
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
