//! The port itself: its thread, its limits, and its paths.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::Response;
use axum::routing::get;
use base::os::handover;
use cluster::status::NodeKind;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

use crate::dashboard::Dashboard;
use crate::node::Node;
use crate::{admin, auth, health, metrics};

/// Most connections at a time. A process keeps 128 files for itself when it decides how many
/// clients it serves, and these are among them.
const MAX_CONNECTIONS: usize = 64;

/// Most bytes of a request's line and headers.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// A client must send a request's line and headers within this time.
const HEAD_WITHIN: Duration = Duration::from_secs(5);

/// A connection is closed after this time, so that clients that read nothing cannot hold all of
/// them for ever. A dashboard connects again by itself.
const LIFETIME: Duration = Duration::from_secs(120);

/// The pause between two connections. Each has one request, so greedy clients get some hundred
/// answers each second, and leave the processor to the node.
const PACE: Duration = Duration::from_millis(2);

/// The pause after a failed accept. The most likely reason is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A connection from another machine ends within this time once the node is private.
const REVIEW_EVERY: Duration = Duration::from_millis(250);

const PRIVATE: &str = "Clients of this cluster must log in, so only the load balancer's own machine \
                       sees this page. Use ssh -L, or open it to all with the option --http.\n";

/// At a restart, the connections that are accepted already have this long for their answers.
const LAST_ANSWERS: Duration = Duration::from_millis(100);

/// A page loads and asks only what is on this port, and no other site shows it in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

/// An HTTP port that is open. It is closed when this is dropped.
#[derive(Debug)]
pub struct HttpPort {
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl HttpPort {
    /// Serves HTTP on `listener`, on a new thread.
    ///
    /// # Errors
    /// The system gives no thread, the socket cannot be used, or the file with the token.
    pub fn start(listener: TcpListener, node: Node) -> io::Result<Self> {
        node.token.as_ref().map(|token| token.read()).transpose()?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _within = runtime.enter();
            tokio::net::TcpListener::from_std(listener)?
        };
        let listening = handover::listening(&listener);
        let port = listener.local_addr()?.port();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let serving = move || {
            runtime.block_on(stopped.run_until_cancelled(serve(&listener, node)));
            drop((listener, listening));
            if handover::stays_open(port) && runtime.metrics().num_alive_tasks() > 0 {
                runtime.block_on(async { tokio::time::sleep(LAST_ANSWERS).await });
            }
        };
        let thread = std::thread::Builder::new().name("http".to_owned()).spawn(serving)?;
        Ok(HttpPort { stop, thread: Some(thread) })
    }
}

impl Drop for HttpPort {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Accepts connections, and keeps the dashboard up to date. Never returns.
async fn serve(listener: &tokio::net::TcpListener, node: Node) {
    let node = Arc::new(node);
    match node.kind {
        NodeKind::Server => accept(listener, &node, &paths(&node).fallback(no_dashboard)).await,
        NodeKind::LoadBalancer => {
            let dashboard = Arc::new(Dashboard::of(&node));
            let paths = paths(&node).merge(dashboard.paths());
            tokio::join!(dashboard.follow(&node), accept(listener, &node, &paths));
        }
    }
}

/// The paths that every node has.
fn paths(node: &Arc<Node>) -> Router {
    let own_pages = from_fn_with_state(Arc::clone(&node.hosts), auth::refuse_other_pages);
    Router::new()
        .route(
            "/health/cluster",
            get(health::cluster).options(health::cluster).layer(own_pages.clone()),
        )
        .route("/metrics", get(metrics::scrape).layer(own_pages))
        .with_state(Arc::clone(node))
        .merge(public_paths(node))
}

/// The paths that other machines keep while the node is private: probes, and those behind the token.
fn public_paths(node: &Arc<Node>) -> Router {
    Router::new()
        // haproxy checks with OPTIONS, unless it is told otherwise.
        .route("/health", get("alive\n").options("alive\n"))
        .route("/ready", get(ready).options(ready))
        .with_state(Arc::clone(node))
        .merge(admin::paths(node))
}

async fn ready(State(node): State<Arc<Node>>) -> (StatusCode, String) {
    match node.ready().await {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

async fn no_dashboard() -> (StatusCode, &'static str) {
    let paths =
        "A server has /health, /ready and /metrics. The dashboard is at its load balancer.\n";
    (StatusCode::NOT_FOUND, paths)
}

/// Headers of every answer. No browser keeps it, or gives it to another site.
async fn guarded(mut answer: Response) -> Response {
    for (name, value) in [
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    answer
}

async fn accept(listener: &tokio::net::TcpListener, node: &Arc<Node>, paths: &Router) {
    let public =
        public_paths(node).fallback((StatusCode::FORBIDDEN, PRIVATE)).layer(map_response(guarded));
    let paths = paths.clone().layer(map_response(guarded));
    let mut open = VecDeque::<AbortHandle>::new();
    loop {
        tokio::time::sleep(PACE).await;
        match listener.accept().await {
            Ok((socket, mut from)) => {
                // At `[::]`, a client with IPv4 has a mapped address.
                from.set_ip(from.ip().to_canonical());
                open.retain(|connection| !connection.is_finished());
                // Clients that send nothing must not keep out those that ask for the health.
                if open.len() >= MAX_CONNECTIONS
                    && let Some(oldest) = open.pop_front()
                {
                    oldest.abort();
                }
                let task = if is_local(&socket, from) {
                    tokio::spawn(serve_one(socket, from, paths.clone()))
                } else if node.is_private() {
                    tokio::spawn(serve_one(socket, from, public.clone()))
                } else {
                    tokio::spawn(until_private(
                        Arc::clone(node),
                        serve_one(socket, from, paths.clone()),
                    ))
                };
                open.push_back(task.abort_handle());
            }
            Err(error) => {
                tracing::debug!(%error, "could not accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Whether the client is on this machine.
fn is_local(socket: &TcpStream, from: SocketAddr) -> bool {
    from.ip().is_loopback()
        || socket.local_addr().is_ok_and(|own| own.ip().to_canonical() == from.ip())
}

/// Ends a connection when the node becomes private. An open dashboard would still get updates.
async fn until_private(node: Arc<Node>, serving: impl Future<Output = ()>) {
    let mut serving = std::pin::pin!(serving);
    while tokio::time::timeout(REVIEW_EVERY, &mut serving).await.is_err() && !node.is_private() {}
}

async fn serve_one(socket: TcpStream, from: SocketAddr, paths: Router) {
    let paths = paths.layer(Extension(from));
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .header_read_timeout(HEAD_WITHIN)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(socket), TowerToHyperService::new(paths));
    // Requests that are malformed, too long or too slow end the connection. Only administrators may
    // send a body.
    if let Ok(Err(error)) = tokio::time::timeout(LIFETIME, serving).await {
        tracing::debug!(%error, "an HTTP connection ended early");
    }
}
