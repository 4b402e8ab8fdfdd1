//! The HTTP port's handle to the server or load balancer that it belongs to.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::os::systemd;
use bytes::{Bytes, BytesMut};
use cluster::control::{Order, OrderOutcome, Report};
use cluster::json::Json;
use cluster::readiness::{self, NotReady, WaitingFor};
use cluster::status::{NodeKind, Status, read_json};
use frontend::channels::OtherShards;
use frontend::{Counters, Service};
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::request::Request;
use model::shards::ShardId;
use model::transaction::{ReplyEncoding, Transaction, put_single};
use tokio::sync::{Semaphore, mpsc};

use crate::auth::Token;
use crate::submit::submit;

/// How long a reply from the node is cached, so that frequent scrapes put almost no load on it.
const CACHE_TTL: Duration = Duration::from_millis(200);

/// The maximum number of key browsers that wait for changes at the same time. Each holds one of the
/// port's connections, so further ones get an immediate response.
const MAX_WATCHERS: usize = 4;

type Readiness = Result<(), NotReady>;

/// The access control settings of the HTTP port.
#[derive(Clone, Default, Debug)]
pub struct HttpAccess {
    /// The file with the administrator token, or `None` to disable administration.
    pub token_file: Option<PathBuf>,
    /// Host names with dots under which browsers may access the port, such as that of a proxy.
    pub hosts: Vec<String>,
    /// If true, the dashboard and the metrics are restricted to this machine whenever clients of
    /// the store must log in.
    pub private_if_login_required: bool,
}

impl HttpAccess {
    /// Checks that the token can be read, as starting the port would.
    ///
    /// # Errors
    /// Fails if the token file is unreadable or its token is invalid.
    pub fn check(&self) -> std::io::Result<()> {
        self.token_file.iter().try_for_each(|file| Token::new(file.clone()).read().map(drop))
    }
}

/// The channels through which an administrator at the HTTP port sends orders to the leader.
#[derive(Debug)]
pub struct Administrator {
    /// The address of the browser.
    pub from: SocketAddr,
    /// The administrator's orders. The channel closes when the HTTP request ends.
    pub orders: mpsc::Receiver<Order>,
    /// The channel for the outcome of each order.
    pub outcomes: mpsc::Sender<OrderOutcome>,
}

/// A server or load balancer, as seen by its HTTP port.
pub struct Node {
    pub(crate) kind: NodeKind,
    service: Arc<dyn Service>,
    /// A load balancer's links to the other shards.
    other_shards: Option<Arc<dyn OtherShards>>,
    pub(crate) counters: Arc<Counters>,
    /// The administrator token. Without one, administration is disabled.
    pub(crate) token: Option<Arc<Token>>,
    /// See [`HttpAccess::hosts`].
    pub(crate) hosts: Arc<[String]>,
    /// See [`HttpAccess::private_if_login_required`].
    private_if_login_required: bool,
    /// The channel that hands administrators' orders to the load balancer.
    pub(crate) orders: Option<mpsc::Sender<Administrator>>,
    /// The permits for key browsers that wait for changes.
    pub(crate) watchers: Semaphore,
    /// The cached reply to each `stats WHAT`, and when it arrived.
    stats_cache: tokio::sync::Mutex<HashMap<&'static str, (Instant, Bytes)>>,
    /// The cached result of [`Node::ready`], and when it was computed.
    readiness: tokio::sync::Mutex<Option<(Instant, Readiness)>>,
}

impl Node {
    /// Creates a handle from the service and the counters behind the node's client port.
    pub fn new(kind: NodeKind, service: Arc<dyn Service>, counters: Arc<Counters>) -> Self {
        let (hosts, private_if_login_required, stats_cache, readiness) = Default::default();
        let token = None;
        let orders = None;
        let watchers = Semaphore::new(MAX_WATCHERS);
        Node {
            kind,
            service,
            other_shards: None,
            counters,
            token,
            hosts,
            private_if_login_required,
            orders,
            watchers,
            stats_cache,
            readiness,
        }
    }

    /// Applies the `access` settings. A load balancer also passes the channel on which it receives
    /// administrators' `orders`.
    #[must_use]
    pub fn with_access(
        self,
        access: HttpAccess,
        orders: Option<mpsc::Sender<Administrator>>,
    ) -> Self {
        let HttpAccess { token_file, hosts, private_if_login_required } = access;
        let token = token_file.map(|file| Arc::new(Token::new(file)));
        Node { token, hosts: hosts.into(), private_if_login_required, orders, ..self }
    }

    /// Lets the dashboard of a load balancer reach the other shards of its deployment.
    #[must_use]
    pub fn with_shards(self, other_shards: Arc<dyn OtherShards>) -> Self {
        Node { other_shards: Some(other_shards), ..self }
    }

    /// Returns whether the dashboard and the metrics are currently restricted to this machine.
    pub(crate) fn is_private(&self) -> bool {
        self.private_if_login_required
            && (self.counters.needs_login()
                || self.counters.is_in_protected_mode()
                || self.counters.closed_reason().is_some())
    }

    /// Returns a server's report on itself and its cluster, or `None` if it does not reply.
    pub(crate) async fn report(&self) -> Option<Report> {
        self.stats_json("json", "report").await
    }

    /// Returns a load balancer's view of the cluster, or `None` if it does not reply.
    pub(crate) async fn status(&self) -> Option<Status> {
        self.stats_json("json", "status").await
    }

    /// Parses the JSON value called `name` in the reply to `stats WHAT`.
    pub(crate) async fn stats_json<T: Json>(&self, what: &'static str, name: &str) -> Option<T> {
        read_json(name, &self.stats(what).await)
    }

    /// Returns the reply to `stats WHAT`, which may be cached, or an empty buffer if the node does
    /// not reply.
    async fn stats(&self, what: &'static str) -> Bytes {
        // Hold the lock during the request, so that concurrent callers wait and share the reply.
        let mut answers = self.stats_cache.lock().await;
        if let Some((at, reply)) = answers.get(what)
            && at.elapsed() < CACHE_TTL
        {
            return reply.clone();
        }
        let request = Request::Stats { what: Bytes::from_static(what.as_bytes()) };
        let reply = self.call(request).await.unwrap_or_default();
        answers.insert(what, (Instant::now(), reply.clone()));
        reply
    }

    /// Sends a request directly to the node, bypassing the client port with its limits and
    /// counters. Returns `None` if there is no reply.
    pub(crate) async fn call(&self, request: Request) -> Option<Bytes> {
        self.call_all(vec![request]).await
    }

    /// Like [`Node::call`], for a pipeline. Returns the replies one after another.
    pub(crate) async fn call_all(&self, requests: Vec<Request>) -> Option<Bytes> {
        submit(&*self.service, requests).await
    }

    /// Sends one of the dashboard's commands to a load balancer of another shard. Returns `None` if
    /// there is no reply.
    pub(crate) async fn call_shard(&self, shard: ShardId, args: &[&[u8]]) -> Option<Bytes> {
        let mut body = BytesMut::new();
        put_single(0, args.iter().copied(), &mut body);
        let command =
            Transaction::new(body.freeze(), ReplyEncoding::Packed, DEFAULT_MAX_VALUE_BYTES);
        let service = self.other_shards.as_ref()?.service(shard);
        submit(&*service, vec![Request::Transaction(command.ok()?)]).await
    }

    /// Checks whether the node is ready; see [`readiness`].
    ///
    /// # Errors
    /// Returns the reason if the node is not ready.
    pub(crate) async fn ready(&self) -> Readiness {
        if systemd::is_stopping() {
            return Err(NotReady {
                needs: WaitingFor::Time,
                why: "the node is stopping".to_owned(),
            });
        }
        // Hold the lock during the check, so that concurrent callers wait and share the result.
        let mut latest = self.readiness.lock().await;
        if let Some((at, result)) = &*latest
            && at.elapsed() < CACHE_TTL
        {
            return result.clone();
        }
        let result = match self.kind {
            NodeKind::Server => readiness::check_server(|what| self.fresh_report(what)).await,
            NodeKind::LoadBalancer => match self.status().await {
                Some(status) => readiness::check_balancer(&status),
                None => {
                    let why = "the load balancer does not answer".to_owned();
                    Err(NotReady { needs: WaitingFor::Time, why })
                }
            },
        };
        latest.insert((Instant::now(), result)).1.clone()
    }

    /// Requests a fresh report from the server with `stats WHAT`, bypassing the cache.
    async fn fresh_report(&self, what: &'static str) -> Result<Report, String> {
        let request = Request::Stats { what: Bytes::from_static(what.as_bytes()) };
        let reply = self.call(request).await.unwrap_or_default();
        read_json("report", &reply).ok_or_else(|| "it is starting or stopping".to_owned())
    }
}
