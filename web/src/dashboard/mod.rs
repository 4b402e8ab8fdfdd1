//! The dashboard of a load balancer: its static files, and the event stream that feeds it.

mod events;
mod findings;
mod state;

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{StatusCode, Uri};
use axum::middleware::from_fn_with_state;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use base::os::time::unix_ms;
use cluster::json::Json;
use cluster::overview::{GET_OVERVIEW, Overview};
use futures_util::{Stream, StreamExt, stream};
use model::shards::ShardId;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::auth;
use crate::node::Node;
use state::{Choice, DashboardState};

/// The interval between updates.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long an update waits for the overview of another shard.
const OVERVIEW_TIMEOUT: Duration = Duration::from_millis(1500);

/// The maximum size of a deployment in which the other shards are polled even while no dashboard is
/// open, so that the charts have a history. Every load balancer polls every shard, so the cost
/// grows quadratically.
const MAX_ALWAYS_POLLED_SHARDS: usize = 16;

/// How long a browser waits before it reconnects after losing the stream.
const RETRY: Duration = Duration::from_secs(1);

/// The time after which a stream ends and the browser reconnects. The port would otherwise cut the
/// connection a little later, which browsers report as an error.
pub(crate) const STREAM_LIFETIME: Duration = Duration::from_secs(110);

/// The maximum number of open dashboards. The port's remaining connections are reserved for metrics
/// and health checks.
const MAX_OPEN_DASHBOARDS: usize = 48;

/// Expands to the path, media type and contents of a static file.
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
    asset!("choice.js", SCRIPT),
    asset!("cluster.js", SCRIPT),
    asset!("dashboard.js", SCRIPT),
    asset!("dom.js", SCRIPT),
    asset!("elements.js", SCRIPT),
    asset!("events.js", SCRIPT),
    asset!("expiry.js", SCRIPT),
    asset!("findings.js", SCRIPT),
    asset!("format.js", SCRIPT),
    asset!("items.js", SCRIPT),
    asset!("keys.js", SCRIPT),
    asset!("keytable.js", SCRIPT),
    asset!("listing.js", SCRIPT),
    asset!("load.js", SCRIPT),
    asset!("names.js", SCRIPT),
    asset!("placement.js", SCRIPT),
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
            let own = async {
                let status = node.status().await;
                let events = node.stats_json("json events", "events").await.unwrap_or_default();
                self.current().add_own(status, events, unix_ms());
            };
            let others = stream::iter(self.shards_to_poll())
                .for_each_concurrent(None, |shard| self.poll_shard(node, shard));
            tokio::join!(own, others);
            self.current().publish(unix_ms());
        }
    }

    /// Returns the other shards whose overviews are needed now, as
    /// [`DashboardState::other_shards`] lists them.
    fn shards_to_poll(&self) -> Vec<(ShardId, u64, u64)> {
        let current = self.current();
        let others = current.other_shards();
        let is_needed = others.len() < MAX_ALWAYS_POLLED_SHARDS || current.subscriber_count() > 0;
        if is_needed { others } else { Vec::new() }
    }

    /// Fetches and records the overview of another shard, unless the shard does not reply in time.
    async fn poll_shard(&self, node: &Node, (id, process, last_event): (ShardId, u64, u64)) {
        let [process, last_event] = [process, last_event].map(|number| number.to_string());
        let args = [GET_OVERVIEW, &process, &last_event].map(str::as_bytes);
        if let Ok(Some(reply)) = timeout(OVERVIEW_TIMEOUT, node.call_shard(id, &args)).await
            && let Ok(overview) = Overview::from_json(&reply)
        {
            self.current().add_other(id, overview, unix_ms());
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

/// Handles `/api/stream`, which sends the complete state, and then an update every second. With
/// `?shard=N`, the stream has the load and the status of that shard instead of the deployment's.
async fn open(State(dashboard): State<Arc<Dashboard>>, uri: Uri) -> Response {
    let shard = uri.query().and_then(|query| query.strip_prefix("shard="));
    let Ok(choice) = shard.map(str::parse).transpose() else {
        return (StatusCode::BAD_REQUEST, "The shard must be a number.\n").into_response();
    };
    let mut current = dashboard.current();
    if current.subscriber_count() >= MAX_OPEN_DASHBOARDS {
        let why = format!("{MAX_OPEN_DASHBOARDS} dashboards are open already\n");
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    }
    (UNBUFFERED, Sse::new(updates(&mut current, choice))).into_response()
}

/// Returns a stream of the complete state followed by all updates. The stream ends if the browser
/// reads too slowly, and the browser then reconnects.
fn updates(
    current: &mut DashboardState,
    choice: Choice,
) -> impl Stream<Item = Result<Event, Infallible>> + use<> {
    let (whole, updates) = current.subscribe(choice);
    let updates = stream::unfold(updates, |mut updates| async move {
        Some((updates.recv().await.ok()?, updates))
    });
    let event = |json: Arc<str>| Ok(Event::default().retry(RETRY).data(json));
    stream::iter([whole]).chain(updates).map(event).take_until(sleep(STREAM_LIFETIME))
}
