//! The dashboard of a load balancer: its static files, and the event stream that feeds it.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::from_fn_with_state;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use base::os::time::unix_ms;
use cluster::control::Backups;
use cluster::health::{self, Finding};
use cluster::samples::{Sample, Samples};
use cluster::status::{ClusterEvent, Status};
use futures_util::{Stream, StreamExt, stream};
use serde::Serialize;
use tokio::sync::broadcast;
use tokio::time::{MissedTickBehavior, interval};

use crate::auth;
use crate::node::Node;

/// The interval between updates.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long a browser waits before it reconnects after losing the stream.
const RETRY: Duration = Duration::from_secs(1);

/// The maximum number of open dashboards. The port's remaining connections are reserved for metrics
/// and health checks.
const MAX_OPEN_DASHBOARDS: usize = 48;

/// Expands to the path, media type and contents of a static file.
macro_rules! asset {
    ($name:literal, $media_type:expr) => {
        (concat!("/", $name), $media_type, include_str!(concat!("../assets/", $name)))
    };
}

const SCRIPT: &str = "text/javascript; charset=utf-8";

const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("../assets/index.html")),
    asset!("style.css", "text/css; charset=utf-8"),
    asset!("icon.svg", "image/svg+xml"),
    asset!("administration.js", SCRIPT),
    asset!("charts.js", SCRIPT),
    asset!("cluster.js", SCRIPT),
    asset!("dashboard.js", SCRIPT),
    asset!("dom.js", SCRIPT),
    asset!("elements.js", SCRIPT),
    asset!("events.js", SCRIPT),
    asset!("findings.js", SCRIPT),
    asset!("format.js", SCRIPT),
    asset!("items.js", SCRIPT),
    asset!("keys.js", SCRIPT),
    asset!("listing.js", SCRIPT),
    asset!("load.js", SCRIPT),
    asset!("queues.js", SCRIPT),
    asset!("ranking.js", SCRIPT),
    asset!("session.js", SCRIPT),
    asset!("settings.js", SCRIPT),
    asset!("shards.js", SCRIPT),
    asset!("traffic.js", SCRIPT),
    asset!("watch.js", SCRIPT),
];

/// The header that makes nginx forward each update immediately instead of buffering.
const UNBUFFERED: [(&str, &str); 1] = [("x-accel-buffering", "no")];

/// The dashboard's shared state.
pub(crate) struct Dashboard {
    current: Mutex<DashboardState>,
    /// See [`HttpAccess::hosts`](crate::HttpAccess::hosts).
    hosts: Arc<[String]>,
}

impl Dashboard {
    /// Creates the dashboard for `node`.
    pub(crate) fn new(node: &Node) -> Self {
        let current = Mutex::new(DashboardState::new(node.token.is_some()));
        Dashboard { current, hosts: Arc::clone(&node.hosts) }
    }

    /// Polls the state of the cluster and publishes updates. Never returns.
    pub(crate) async fn poll_cluster(&self, node: &Node) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let status = node.status().await;
            let events = node.stats_json("json events", "events").await.unwrap_or_default();
            self.current().update(status, events, unix_ms());
        }
    }

    /// Returns the routes for the static files and the event stream.
    pub(crate) fn routes(self: &Arc<Self>) -> Router {
        let files = FILES.iter().fold(Router::new(), |router, (path, media_type, content)| {
            router.route(path, get(([(CONTENT_TYPE, *media_type)], *content)))
        });
        let nothing = (StatusCode::NOT_FOUND, "There is nothing here. The dashboard is at /\n");
        files
            .route("/api/stream", get(open))
            .with_state(Arc::clone(self))
            .fallback(move || async move { nothing })
            .layer(from_fn_with_state(Arc::clone(&self.hosts), auth::reject_cross_site))
    }

    fn current(&self) -> MutexGuard<'_, DashboardState> {
        // Ignore poisoning, because no panic within a critical section can leave the state
        // inconsistent.
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Handles `/api/stream`, which sends the complete state, and then an update every second.
async fn open(State(dashboard): State<Arc<Dashboard>>) -> Response {
    let mut current = dashboard.current();
    if current.subscriber_count() >= MAX_OPEN_DASHBOARDS {
        let why = format!("{MAX_OPEN_DASHBOARDS} dashboards are open already\n");
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    }
    (UNBUFFERED, Sse::new(updates(&mut current))).into_response()
}

/// Returns a stream of the complete state followed by all updates. The stream ends if the browser
/// reads too slowly, and the browser then reconnects.
fn updates(current: &mut DashboardState) -> impl Stream<Item = Result<Event, Infallible>> + use<> {
    let (whole, updates) = current.subscribe();
    let updates = stream::unfold(updates, |mut updates| async move {
        Some((updates.recv().await.ok()?, updates))
    });
    let event = |json: Arc<str>| Ok(Event::default().retry(RETRY).data(json));
    stream::iter([whole]).chain(updates).map(event)
}

// The data that the dashboard shows: the state of the cluster and its findings, its latest events,
// and the load of the last few minutes.

/// The maximum number of updates queued for one browser.
const MAX_QUEUED_UPDATES: usize = 8;

/// The maximum number of events that a browser receives when it connects.
const MAX_EVENTS: usize = 256;

/// A cluster event with an absolute timestamp.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct DatedEvent {
    number: u64,
    /// Unix time in milliseconds.
    at_ms: u64,
    is_warning: bool,
    text: String,
    is_failover: bool,
    /// The events that make up this failover. The page removes those that it has already listed
    /// separately.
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

/// One message of the event stream, serialized as JSON.
#[derive(Serialize)]
struct Update<'a> {
    /// The cluster's status, or `null` if the load balancer does not reply.
    status: Option<&'a Status>,
    /// The findings about the cluster, most severe first.
    findings: Vec<Finding>,
    /// The state of the scheduled backups, or `null` if there is no schedule.
    backups: Option<Backups>,
    /// New events, oldest first.
    events: &'a [DatedEvent],
    /// New samples, oldest first.
    samples: Vec<&'a Sample>,
    /// Whether an administrator token is configured.
    administered: bool,
}

/// The current state, and the channel to the browsers that follow it.
struct DashboardState {
    status: Option<Status>,
    events: Vec<DatedEvent>,
    samples: Samples,
    administered: bool,
    updates: broadcast::Sender<Arc<str>>,
}

impl DashboardState {
    /// Creates an empty state. `administered` says whether administrators can log in.
    fn new(administered: bool) -> Self {
        DashboardState {
            status: None,
            events: Vec::new(),
            samples: Samples::default(),
            administered,
            updates: broadcast::Sender::new(MAX_QUEUED_UPDATES),
        }
    }

    /// Returns the number of open dashboards.
    fn subscriber_count(&self) -> usize {
        self.updates.receiver_count()
    }

    /// Returns the complete state for a new browser, and a subscription to later updates.
    fn subscribe(&self) -> (Arc<str>, broadcast::Receiver<Arc<str>>) {
        let samples = self.samples.list().iter().collect();
        (self.to_json(&self.events, samples), self.updates.subscribe())
    }

    /// Applies the load balancer's latest status and events, and sends what is new to the browsers.
    fn update(&mut self, status: Option<Status>, events: Vec<ClusterEvent>, now_ms: u64) {
        let last = self.events.last().map_or(0, |event| event.number);
        let new = events.into_iter().filter(|event| event.number > last);
        let new: Vec<_> = new.map(|event| DatedEvent::new(event, now_ms)).collect();
        let sample = status.as_ref().map(|status| self.samples.add(status, now_ms));
        self.status = status;
        if self.subscriber_count() > 0 {
            // Sending fails only if the last browser has just disconnected.
            let _ = self.updates.send(self.to_json(&new, sample.iter().collect()));
        }

        // A failover event replaces the earlier events that it lists as its steps.
        let steps = || new.iter().flat_map(|event| &event.steps);
        self.events.retain(|old| steps().all(|step| step.number != old.number));
        self.events.extend(new);
        let surplus = self.events.len().saturating_sub(MAX_EVENTS);
        self.events.drain(..surplus);
    }

    /// Serializes an update with the current status and the given events and samples.
    fn to_json(&self, events: &[DatedEvent], samples: Vec<&Sample>) -> Arc<str> {
        let status = self.status.as_ref();
        let update = Update {
            status,
            findings: status.map_or_else(|| vec![health::no_reply_finding()], health::findings),
            backups: status.and_then(Status::backups),
            events,
            samples,
            administered: self.administered,
        };
        // Serialization cannot fail, because all fields are names, numbers and strings.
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
    fn page_receives_the_full_state_and_then_only_new_events() {
        let mut current = DashboardState::new(false);
        current.update(None, vec![event(1)], 1000);
        let (whole, mut updates) = current.subscribe();
        assert!(whole.contains(r#""number":1,"at_ms":995"#), "{whole}");
        current.update(None, vec![event(1), event(2)], 2000);
        let update = updates.try_recv().unwrap();
        assert!(update.contains("event 2") && !update.contains("event 1"), "{update}");
    }

    #[test]
    fn failover_event_replaces_its_steps() {
        let mut current = DashboardState::new(false);
        current.update(None, vec![event(1), event(2)], 1000);
        let failover = ClusterEvent { is_failover: true, steps: vec![event(2)], ..event(3) };
        current.update(None, vec![event(1), failover], 2000);
        let numbers: Vec<_> = current.events.iter().map(|event| event.number).collect();
        assert_eq!(numbers, [1, 3]);
        let (whole, _) = current.subscribe();
        assert!(whole.contains(r#""is_failover":true,"steps":[{"number":2,"#), "{whole}");
    }

    #[test]
    fn a_load_balancer_that_does_not_answer_is_a_finding() {
        let (whole, _) = DashboardState::new(false).subscribe();
        assert!(whole.contains(r#""findings":[{"id":"no-answer""#), "{whole}");
    }

    #[test]
    fn a_page_that_does_not_read_loses_the_stream() {
        let mut current = DashboardState::new(false);
        let (_, mut updates) = current.subscribe();
        for _ in 0..=MAX_QUEUED_UPDATES {
            current.update(None, Vec::new(), 0);
        }
        assert_eq!(updates.try_recv(), Err(TryRecvError::Lagged(1)));
        drop(updates);
        assert_eq!(current.subscriber_count(), 0);
    }
}
