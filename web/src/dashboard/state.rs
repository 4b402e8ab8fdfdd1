//! What the dashboard shows: the state of the cluster and its findings, its latest events, and the
//! load of the last minutes.

use std::sync::Arc;

use cluster::control::Backups;
use cluster::health::{self, Finding};
use cluster::samples::{Sample, Samples};
use cluster::status::{ClusterEvent, Status};
use serde::Serialize;
use tokio::sync::broadcast;

/// Most updates that wait for a page.
const MAX_WAITING: usize = 8;

/// Most events that a page gets when it connects.
const MAX_EVENTS: usize = 256;

/// An event with its time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct DatedEvent {
    number: u64,
    /// Unix time in milliseconds.
    at_ms: u64,
    is_warning: bool,
    text: String,
    is_failover: bool,
    /// A page drops those of them that it has listed as events.
    steps: Vec<DatedEvent>,
}

impl DatedEvent {
    fn new(event: ClusterEvent, now_ms: u64) -> DatedEvent {
        DatedEvent {
            number: event.number,
            at_ms: now_ms.saturating_sub(event.ago_ms),
            is_warning: event.is_warning,
            text: event.text,
            is_failover: event.is_failover,
            steps: event.steps.into_iter().map(|step| DatedEvent::new(step, now_ms)).collect(),
        }
    }
}

/// What a page gets at once, as JSON.
#[derive(Serialize)]
struct Update<'a> {
    /// `null` if the load balancer does not answer.
    status: Option<&'a Status>,
    /// The health of the cluster, the worst first.
    findings: Vec<Finding>,
    /// `null` if there is no schedule.
    backups: Option<Backups>,
    /// New events, oldest first.
    events: &'a [DatedEvent],
    /// New samples, oldest first.
    samples: Vec<&'a Sample>,
    /// Whether there is a token with which administrators log in.
    administered: bool,
}

/// The current state, and the pages that follow it.
pub(super) struct Current {
    status: Option<Status>,
    events: Vec<DatedEvent>,
    samples: Samples,
    administered: bool,
    updates: broadcast::Sender<Arc<str>>,
}

impl Current {
    /// Nothing is known yet. `administered`: whether administrators can log in.
    pub(super) fn new(administered: bool) -> Self {
        Current {
            status: None,
            events: Vec::new(),
            samples: Samples::default(),
            administered,
            updates: broadcast::Sender::new(MAX_WAITING),
        }
    }

    /// How many pages are open.
    pub(super) fn pages(&self) -> usize {
        self.updates.receiver_count()
    }

    /// The whole state for a new page, and the updates that follow.
    pub(super) fn open(&self) -> (Arc<str>, broadcast::Receiver<Arc<str>>) {
        let samples = self.samples.list().iter().collect();
        (self.to_json(&self.events, samples), self.updates.subscribe())
    }

    /// Takes what the load balancer says now, and tells the pages what is new.
    pub(super) fn update(
        &mut self,
        status: Option<Status>,
        events: Vec<ClusterEvent>,
        now_ms: u64,
    ) {
        let last = self.events.last().map_or(0, |event| event.number);
        let new = events.into_iter().filter(|event| event.number > last);
        let new: Vec<_> = new.map(|event| DatedEvent::new(event, now_ms)).collect();
        let sample = status.as_ref().map(|status| self.samples.add(status, now_ms));
        self.status = status;
        if self.pages() > 0 {
            // Fails if the last page has just gone.
            let _ = self.updates.send(self.to_json(&new, sample.iter().collect()));
        }
        let steps = || new.iter().flat_map(|event| &event.steps);
        self.events.retain(|old| steps().all(|step| step.number != old.number));
        self.events.extend(new);
        let surplus = self.events.len().saturating_sub(MAX_EVENTS);
        self.events.drain(..surplus);
    }

    /// An update with the current status.
    fn to_json(&self, events: &[DatedEvent], samples: Vec<&Sample>) -> Arc<str> {
        let status = self.status.as_ref();
        let update = Update {
            status,
            findings: status.map_or_else(|| vec![health::no_answer()], health::findings),
            backups: status.and_then(Status::backups),
            events,
            samples,
            administered: self.administered,
        };
        // Always succeeds, because the fields are names, numbers and texts.
        serde_json::to_string(&update).unwrap_or_default().into()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::broadcast::error::TryRecvError;

    use super::*;

    fn event(number: u64) -> ClusterEvent {
        ClusterEvent { number, ago_ms: 5, text: format!("event {number}"), ..Default::default() }
    }

    #[test]
    fn a_page_gets_everything_and_then_what_is_new() {
        let mut current = Current::new(false);
        current.update(None, vec![event(1)], 1000);
        let (whole, mut updates) = current.open();
        assert!(whole.contains(r#""number":1,"at_ms":995"#), "{whole}");
        current.update(None, vec![event(1), event(2)], 2000);
        let update = updates.try_recv().unwrap();
        assert!(update.contains("event 2") && !update.contains("event 1"), "{update}");
    }

    #[test]
    fn a_failover_takes_the_place_of_its_steps() {
        let mut current = Current::new(false);
        current.update(None, vec![event(1), event(2)], 1000);
        let failover = ClusterEvent { is_failover: true, steps: vec![event(2)], ..event(3) };
        current.update(None, vec![event(1), failover], 2000);
        let numbers: Vec<_> = current.events.iter().map(|event| event.number).collect();
        assert_eq!(numbers, [1, 3]);
        let (whole, _) = current.open();
        assert!(whole.contains(r#""is_failover":true,"steps":[{"number":2,"#), "{whole}");
    }

    #[test]
    fn a_load_balancer_that_does_not_answer_is_a_finding() {
        let (whole, _) = Current::new(false).open();
        assert!(whole.contains(r#""findings":[{"id":"no-answer""#), "{whole}");
    }

    #[test]
    fn a_page_that_does_not_read_loses_the_stream() {
        let mut current = Current::new(false);
        let (_, mut updates) = current.open();
        for _ in 0..=MAX_WAITING {
            current.update(None, Vec::new(), 0);
        }
        assert_eq!(updates.try_recv(), Err(TryRecvError::Lagged(1)));
        drop(updates);
        assert_eq!(current.pages(), 0);
    }
}
