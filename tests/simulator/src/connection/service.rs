//! A stand-in for the cluster behind a connection. It may reply late, in parts or with refusals.

use std::collections::BTreeSet;
use std::time::Duration;

use frontend::Batch;
use model::operation::Operation;
use model::request::{DeferredCount, Request, RequestKind};
use model::response::{Refusal, Response};

use crate::oracle::Violation;
use crate::rng::Rng;

pub(super) struct Service {
    /// The batch, when it is answered, and how many of a thousand requests then fail.
    batch: Option<(Box<Batch>, Duration, u64)>,
    written: BTreeSet<Vec<u8>>,
    /// The rights of the client's user.
    pub(super) may_read: bool,
    pub(super) may_write: bool,
    pub(super) value_bytes: usize,
    /// How many of a thousand batches meet a fault.
    faults: u64,
    /// Whether each of those is a long lack of a leader.
    has_outages: bool,
    /// When the current batch came.
    called_at: Duration,
    pub(super) has_refused: bool,
}

impl Service {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Service {
            batch: None,
            written: BTreeSet::new(),
            may_read: true,
            may_write: true,
            value_bytes: *rng.pick(&[0, 100]),
            faults: *rng.pick(&[0, 100, 400]),
            has_outages: rng.chance(400),
            called_at: Duration::ZERO,
            has_refused: false,
        }
    }

    pub(super) fn has_written(&self, key: &str) -> bool {
        self.written.contains(key.as_bytes())
    }

    /// For how long it has had the current batch, unless it returns that now.
    pub(super) fn delay(&self, now: Duration) -> Option<Duration> {
        self.batch.as_ref().filter(|(_, at, _)| now < *at).map(|_| now - self.called_at)
    }

    pub(super) fn call(
        &mut self,
        now: Duration,
        batch: Box<Batch>,
        rng: &mut Rng,
    ) -> Result<(), Violation> {
        let is_forbidden = |request: &&Request| match request.kind() {
            RequestKind::Write => !self.may_write,
            RequestKind::Read => !self.may_read,
            RequestKind::Cluster | RequestKind::Local => false,
        };
        if let Some(request) = batch.requests.iter().find(is_forbidden) {
            let rule = "a request runs only with the rights that its user has then";
            return Err(Violation::new(rule, format!("{request:?}")));
        }
        assert!(self.batch.is_none(), "a connection has two batches under way");
        let (delay_ms, failures) = match rng.chance(self.faults) {
            true if self.has_outages => (2300, 1000),
            true => *rng.pick(&[(0, 1000), (0, 500), (2300, 1000), (2000, 0)]),
            false => (rng.below(20), 0),
        };
        self.called_at = now;
        self.batch = Some((batch, now + Duration::from_millis(delay_ms), failures));
        Ok(())
    }

    /// Answers the batch if it is due.
    pub(super) fn answer(&mut self, now: Duration, rng: &mut Rng) -> Result<(), Violation> {
        let Some((mut batch, _, failures)) = self.batch.take_if(|(_, at, _)| now >= *at) else {
            return Ok(());
        };
        if rng.chance(200) {
            batch.defer(DeferredCount {
                requests: rng.below(batch.requests.len() as u64) as usize,
                keys: 0,
            });
        }
        // Without a leader, all requests have the same fate.
        let refusals = [Refusal::NoLeader, Refusal::Busy, Refusal::OutcomeUnknown];
        let refusals = &refusals[..if self.has_outages { 1 } else { *rng.pick(&[1, 3, 3]) }];
        for position in 0..batch.requests.len() {
            let request = &batch.requests[position];
            let is_write = request.is_write();
            let Some(key) = key_of(request).map(<[u8]>::to_vec) else {
                batch.responder(position).send(Response::Done);
                continue;
            };
            let refusal = rng.chance(failures).then(|| *rng.pick(refusals));
            self.has_refused |= refusal.is_some();
            let is_executed = !refusal.is_some_and(Refusal::is_retryable);
            if is_write && is_executed && !self.written.insert(key.clone()) {
                let rule = "no reply makes a client repeat what was executed";
                return Err(Violation::new(
                    rule,
                    format!("{} is written twice", key.escape_ascii()),
                ));
            }
            match refusal {
                Some(why) => batch.responder(position).send(Response::Refused(why)),
                None => {
                    let value = vec![b'v'; if is_write { 0 } else { self.value_bytes }];
                    batch.relay(
                        bytes::Bytes::from([b"+", &key[..], &value, b"\r\n"].concat()).into(),
                    );
                }
            }
        }
        batch.finish();
        Ok(())
    }
}

fn key_of(request: &Request) -> Option<&[u8]> {
    if let Request::Write { operation: Operation::Store(store), .. } = request {
        return Some(&store.key);
    }
    let named = request.transaction().and_then(|it| it.keys().next());
    named.map(|(_, key)| key).or_else(|| request.keys_to_read().next())
}
