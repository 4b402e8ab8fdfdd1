//! The dashboard of a load balancer: its page, and the data behind it.

mod state;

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
use futures_util::{Stream, StreamExt, stream};
use tokio::time::{MissedTickBehavior, interval};

use crate::auth::origin;
use crate::node::Node;
use state::Current;

/// The time between two updates.
const INTERVAL: Duration = Duration::from_secs(1);

/// A browser that has lost the stream waits so long before it connects again.
const RETRY: Duration = Duration::from_secs(1);

/// Most open pages. The port's other connections are for those who ask for metrics and health.
const MAX_PAGES: usize = 48;

/// A file of the page: path, media type, content.
macro_rules! asset {
    ($name:literal, $media_type:expr) => {
        (concat!("/", $name), $media_type, include_str!(concat!("../../assets/", $name)))
    };
}

const SCRIPT: &str = "text/javascript; charset=utf-8";

const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("../../assets/index.html")),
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
    asset!("traffic.js", SCRIPT),
    asset!("watch.js", SCRIPT),
];

/// Has nginx pass each update on at once, instead of collecting some first.
const UNBUFFERED: [(&str, &str); 1] = [("x-accel-buffering", "no")];

/// The dashboard.
pub(crate) struct Dashboard {
    current: Mutex<Current>,
    /// See [`HttpAccess::hosts`](crate::HttpAccess::hosts).
    hosts: Arc<[String]>,
}

impl Dashboard {
    /// The dashboard of `node`.
    pub(crate) fn of(node: &Node) -> Self {
        let current = Mutex::new(Current::new(node.token.is_some()));
        Dashboard { current, hosts: Arc::clone(&node.hosts) }
    }

    /// Follows the state of the cluster. Never returns.
    pub(crate) async fn follow(&self, node: &Node) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let status = node.status().await;
            let events = node.data("json events", "events").await.unwrap_or_default();
            self.current().update(status, events, unix_ms());
        }
    }

    /// The paths of the page and its data.
    pub(crate) fn paths(self: &Arc<Self>) -> Router {
        let files = FILES.iter().fold(Router::new(), |router, (path, media_type, content)| {
            router.route(path, get(([(CONTENT_TYPE, *media_type)], *content)))
        });
        let nothing = (StatusCode::NOT_FOUND, "There is nothing here. The dashboard is at /\n");
        files
            .route("/api/stream", get(open))
            .with_state(Arc::clone(self))
            .fallback(move || async move { nothing })
            .layer(from_fn_with_state(Arc::clone(&self.hosts), origin::refuse_others))
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        // No panic within a critical section can leave the state half changed.
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Answers with a stream: first the whole state, then each second what is new.
async fn open(State(dashboard): State<Arc<Dashboard>>) -> Response {
    let mut current = dashboard.current();
    if current.pages() >= MAX_PAGES {
        let why = format!("{MAX_PAGES} dashboards are open already\n");
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    }
    (UNBUFFERED, Sse::new(updates(&mut current))).into_response()
}

/// The whole state, then all updates. A page that reads too slowly loses the stream, and connects
/// again.
fn updates(current: &mut Current) -> impl Stream<Item = Result<Event, Infallible>> + use<> {
    let (whole, updates) = current.open();
    let updates = stream::unfold(updates, |mut updates| async move {
        Some((updates.recv().await.ok()?, updates))
    });
    let event = |json: Arc<str>| Ok(Event::default().retry(RETRY).data(json));
    stream::iter([whole]).chain(updates).map(event)
}
