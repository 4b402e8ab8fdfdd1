//! Sends the clients' batches of requests to servers and load balancers.

use frontend::FinishedBatch;
use model::request::{Request, WriteIds};
use replica::control::Input;

use crate::clients::{Answer, When};
use crate::event::Event;
use crate::world::World;

/// The approximate length of a request.
pub(crate) const REQUEST_BYTES: usize = 64;

impl World {
    pub(crate) fn when(&mut self) -> When {
        let applied = self.out.watch.log.len() as u64;
        When {
            at: self.now,
            moment: self.out.watch.moment(),
            applied,
            hidden_ms: self.times.hidden_ms,
        }
    }

    pub(crate) fn client(&mut self, client: usize) {
        if self.healed && self.ending.clients_stop(self.now) {
            return;
        }
        let running = self.running();
        let host = self.host_for(client, &running);
        if running.is_empty() {
            return self.client_thinks(client);
        }
        let when = self.when();
        let (batch, requests) = self.clients.next(client, when);
        self.dispatch(client, host, batch, requests);
    }

    /// Sends a batch to `host`, or to a load balancer if the client uses one.
    fn dispatch(&mut self, client: usize, host: usize, batch: u64, requests: Vec<Request>) {
        match self.customers.choose(client, self.lbs.len()) {
            Some(lb) => self.send_to_lb(lb, batch, requests),
            None => self.send_batch(host, batch, requests),
        }
        self.consider_hanging_up(client, batch);
    }

    fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].process.is_some()).collect()
    }

    /// Chooses a server for `client`: usually the leader, otherwise one of `running`.
    fn host_for(&mut self, client: usize, running: &[usize]) -> usize {
        let (elsewhere, choice) = self.clients.choose(client);
        let leader = self.leader().filter(|_| !elsewhere);
        let other = || running.get(choice as usize % running.len().max(1)).copied();
        leader.or_else(other).unwrap_or(0)
    }

    /// May break the connection while the host continues with the batch.
    fn consider_hanging_up(&mut self, client: usize, batch: u64) {
        if let Some(after) = self.clients.hangs_up(client, batch) {
            self.queue.push(self.now + after, Event::Answer { batch, answer: Answer::Broken });
        }
    }

    /// Sends a batch again if its answer leaves the outcome open.
    fn send_again(&mut self, batch: u64, answer: &Answer) -> bool {
        if !self.clients.wants_again(batch, answer) {
            return false;
        }
        let running = self.running();
        let Some(requests) = self.requests.get(&batch).filter(|_| !running.is_empty()).cloned()
        else {
            return false;
        };
        let Some((client, next)) = self.clients.again(batch) else { return false };
        self.clients.note_unknown_outcomes(next, answer);
        // It may go to another server, and the previous sending may still arrive.
        let host = self.host_for(client, &running);
        self.dispatch(client, host, next, requests);
        true
    }

    /// Sends a batch to a host.
    pub(crate) fn send_batch(&mut self, host: usize, batch: u64, requests: Vec<Request>) {
        self.out.watch.trace.note(|| format!("batch {batch} to h{host}: {requests:?}"));
        self.requests.insert(batch, requests);
        let at = self.now + self.network.client_latency();
        self.queue.push(at, Event::Request { host, batch });
    }

    pub(crate) fn request(&mut self, host: usize, batch: u64) {
        self.fingerprint(6, host);
        let process = self.hosts[host].process.as_ref().filter(|process| !process.ports.closed);
        let Some(process) = process else {
            let at = self.now + self.network.client_latency();
            return self.queue.push(at, Event::Answer { batch, answer: Answer::Refused });
        };
        if let Some(requests) = self.requests.get(&batch) {
            let ids = self.clients.ids(batch);
            let bytes = requests.len() * REQUEST_BYTES;
            let input = Input::Client(process.ports.batch(batch, ids, requests.clone(), bytes));
            self.lone_write = self.arrives_alone(host, batch).then_some(batch);
            self.give(host, input);
            self.lone_write = None;
        }
    }

    /// Delivers the answer to a finished batch.
    pub(crate) fn take_back(&mut self, batch: u64, finished: FinishedBatch) {
        let answer = match finished.complete {
            true => Answer::Replies(finished.out.into_text()),
            false => Answer::Broken,
        };
        let at = self.now + self.network.client_latency();
        self.queue.push(at, Event::Answer { batch, answer });
    }

    /// Gives a host the requests again that it has left for later, as a real connection does.
    pub(crate) fn go_on(&mut self, host: usize, batch: u64, finished: FinishedBatch) {
        let Some(ids) = self.ids_of_rest(batch, &finished) else { return };
        let Some(process) = &self.hosts[host].process else {
            return self.take_back(batch, FinishedBatch { complete: false, ..finished });
        };
        let requests = finished.rest.requests;
        let bytes = requests.len() * REQUEST_BYTES;
        let mut rest = process.ports.batch(batch, ids, requests, bytes);
        rest.out = finished.out;
        self.give(host, Input::Client(rest));
    }

    /// The ids of the requests that were left for later. `None` if the client has gone.
    pub(crate) fn ids_of_rest(&self, batch: u64, finished: &FinishedBatch) -> Option<WriteIds> {
        let ids = self.clients.ids(batch);
        let answered = self.requests.get(&batch)?.len().checked_sub(finished.rest.requests.len());
        let first_sequence = ids.first_sequence + answered.unwrap_or(0) as u64;
        Some(if ids.session == 0 { ids } else { WriteIds { first_sequence, ..ids } })
    }

    pub(crate) fn answer(&mut self, batch: u64, answer: &Answer) {
        self.fingerprint(7, batch as usize & 0xff);
        self.steady.hung_up(batch);
        if self.watchers.has_sent(batch) {
            return self.watcher_answered(batch, answer);
        }
        if self.clients.is_given_up(batch) || self.send_again(batch, answer) {
            return;
        }
        let when = self.when();
        let Some(requests) = self.requests.remove(&batch) else { return };
        self.out.watch.trace.note(|| format!("batch {batch} came back: {answer:?}"));
        self.measure_delay(batch);
        match self.clients.answered(batch, &requests, answer, when) {
            Ok(client) if client < self.plan.work.clients => self.client_thinks(client),
            Ok(_) => {}
            Err(why) => self.fail("an answer that cannot be", why),
        }
    }
}
