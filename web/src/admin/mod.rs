//! The administration API of the HTTP port. Every request requires the token or a session, and
//! takes its argument as the body:
//!
//! - `POST /api/login` does nothing. The response shows whether the token is correct.
//! - `POST /api/session` and `/api/logout` start and end a browser's session. See `auth`.
//! - `POST /api/read` reads an item or lists keys with one of the memcached-style commands `mg`,
//!   `me` and `ml`, such as `mg user:7 v`.
//! - `POST /api/write` runs a memcached command that changes one item, such as `md user:7`. A value
//!   goes on the second line.
//! - `POST /api/keys`, `/api/item` and `/api/change` list, read and change the items that
//!   memcached's commands cannot access. See `items`.
//! - `POST /api/watch` waits for keys to change. See `watch`.
//! - `POST /api/longest` returns the longest queues with their keys, and `/api/traffic` returns hot
//!   keys and slow requests. With shards, the body is a shard's number, or empty for all shards.
//! - `POST /api/transfer` transfers the leadership to a server such as `srv-2` or, if the body is
//!   empty, to the most up-to-date voter.
//! - `POST /api/remove` removes a server such as `srv-3`, as `store removesrv` does.
//! - `POST /api/backup` makes a server write a scheduled backup now.
//! - `POST /api/log` sets the log levels until the process exits. The body has the syntax of
//!   `STORE_LOG`, such as `store_lb=debug`.
//!
//! Transfer, remove and backup are *orders*: an operator's requests to the leader. Only load
//! balancers serve these three routes.
//!
//! With shards, a load balancer reaches the items of all of them. A server refuses requests that need
//! another shard.

mod calls;
mod collections;
mod items;
mod reports;
mod watch;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, State};
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use base::telemetry::{audit, log_levels};
use bytes::{Bytes, BytesMut};
use cluster::control::{Order, OrderOutcome};
use cluster::status::NodeKind;
use model::commands::GET_LAYOUT;
use model::operation::{Target, packed_keys};
use model::request::{ListFormat, Request};
use model::shards::{Layout, Slots};
use model::transaction::Reply;
use protocol::Parsed;
use protocol::memcached::Parser;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use crate::auth;
use crate::node::{Administrator, Node};

/// The maximum size of a one-line request body. A key has up to 250 bytes.
const MAX_LINE_BYTES: usize = 4096;

/// The maximum size of a request that stores an item.
const MAX_ITEM_BYTES: usize = 64 * 1024;

/// The time limit for carrying out an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before an order is sent to the leader again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A response body, or an HTTP status with an error message.
type ApiResult = Result<String, (StatusCode, String)>;

/// Returns the administration routes, or an empty router if no token is configured.
pub(crate) fn routes(node: &Arc<Node>) -> Router {
    let Some(token) = &node.token else { return Router::new() };
    let write = post(write).layer(DefaultBodyLimit::max(MAX_ITEM_BYTES));
    let items = Router::new()
        .route("/api/keys", post(items::keys))
        .route("/api/item", post(items::item))
        .route("/api/change", post(items::change))
        .route("/api/watch", post(watch::step))
        .layer(DefaultBodyLimit::max(items::MAX_REQUEST_BYTES));
    let paths = items
        .route("/api/login", post("The token is right.\n"))
        .route("/api/session", post(auth::start_session))
        .route("/api/logout", post(auth::end_session))
        .route("/api/longest", post(reports::longest))
        .route("/api/traffic", post(reports::traffic))
        .route("/api/read", post(read))
        .route("/api/write", write)
        .route("/api/log", post(log));
    let paths = match node.orders {
        None => paths,
        Some(_) => paths
            .route("/api/transfer", post(transfer))
            .route("/api/remove", post(remove))
            .route("/api/backup", post(back_up)),
    };
    paths
        .with_state(Arc::clone(node))
        .layer(DefaultBodyLimit::max(MAX_LINE_BYTES))
        .layer(from_fn_with_state(Arc::clone(token), auth::require_token))
        .layer(from_fn_with_state(Arc::clone(&node.hosts), auth::reject_cross_site))
}

/// Handles `/api/read`. The response body is the reply in memcached's protocol.
async fn read(State(node): State<Arc<Node>>, line: Bytes) -> Response {
    let Some(request) = parse_read_only(&line) else {
        let why = "Only mg, me and ml are allowed here, without flags that write.\n";
        return (StatusCode::BAD_REQUEST, why).into_response();
    };
    if matches!(request, Request::List(_)) && would_list_one_shard(&node).await {
        return calls::other_shard().into_response();
    }
    forward_to_node(&node, request).await
}

/// Returns whether the node is a server whose shard has only a part of database 0. Its listing would
/// silently omit the keys of the other shards. If the store is unavailable, the listing reports that.
async fn would_list_one_shard(node: &Node) -> bool {
    if node.kind != NodeKind::Server {
        return false;
    }
    let reply = calls::call(node, 0, &[GET_LAYOUT.as_bytes()]).await;
    let Ok(Reply::Array(parts)) = reply else { return false };
    let Some(Reply::Bulk(json)) = parts.first() else { return false };
    String::from_utf8_lossy(json).parse::<Layout>().is_ok_and(|layout| {
        let owned = layout.slots.slots_of(layout.own).hash_slots();
        layout.is_established() && layout.forwards() && owned != Slots::of_database(0)
    })
}

async fn forward_to_node(node: &Node, request: Request) -> Response {
    match node.call(request).await {
        Some(answer) => answer.into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "The store did not reply.\n").into_response(),
    }
}

/// Handles `/api/write`, which changes one item. The response body is the reply in memcached's
/// protocol.
async fn write(
    State(node): State<Arc<Node>>,
    Extension(from): Extension<SocketAddr>,
    text: Bytes,
) -> Response {
    let Some((request, description)) = parse_single_write(&text, |key| key_for_log(&node, key))
    else {
        let why = "Only a command that changes one key and returns a reply is allowed here.\n";
        return (StatusCode::BAD_REQUEST, why).into_response();
    };
    audit::record("http", from, &description);
    forward_to_node(&node, request).await
}

/// Parses `text` as a memcached request, and returns it with a description for the audit log.
/// Returns `None` unless it is a single request that changes one key and expects a reply.
fn parse_single_write(
    text: &[u8],
    show_key: impl Fn(&[u8]) -> String,
) -> Option<(Request, String)> {
    let mut text = BytesMut::from(text);
    text.extend_from_slice(b"\r\n");
    let parsed = Parser::new(MAX_ITEM_BYTES).next(&mut text);
    let Parsed::Request(request) = parsed else { return None };
    let Request::Write { operation, .. } = &request else { return None };
    let key = match operation.target() {
        Target::Item(key) => key,
        Target::Items(keys) if packed_keys(keys).count() == 1 => packed_keys(keys).next()?,
        Target::Items(_) | Target::Prefix(_) | Target::All(_) | Target::Session(_) => return None,
    };
    let description = format!("{} {}", operation.describe().name, show_key(key));
    (text.is_empty() && !request.noreply()).then_some((request, description))
}

/// Returns `key` as the audit log may show it.
fn key_for_log(node: &Node, key: &[u8]) -> String {
    String::from_utf8_lossy(if node.counters.slow().logs_keys() { key } else { b"a key" }).into()
}

/// Parses `line` as a memcached request, and returns it only if it changes nothing. The key need
/// not be UTF-8.
fn parse_read_only(line: &[u8]) -> Option<Request> {
    let mut line = BytesMut::from(&[line.trim_ascii_end(), b"\r\n"].concat()[..]);
    let Parsed::Request(mut request) = Parser::new(0).next(&mut line) else { return None };
    // Do not claim the right to recompute a stale item, which belongs to a real client.
    if let Request::MetaGet { claims, .. } = &mut request {
        *claims = false;
    }
    let is_page =
        matches!(&request, Request::List(list) if matches!(list.form, ListFormat::Keys(_)));
    (is_page || matches!(request, Request::MetaGet { .. })).then_some(request)
}

async fn log(Extension(from): Extension<SocketAddr>, levels: String) -> ApiResult {
    let levels = levels.trim();
    log_levels::set(levels).map_err(|why| (StatusCode::BAD_REQUEST, why + "\n"))?;
    audit::record("http", from, &format!("log {levels}"));
    Ok(format!("The log has {levels} from now on.\n"))
}

async fn transfer(
    State(node): State<Arc<Node>>,
    Extension(from): Extension<SocketAddr>,
    to: String,
) -> ApiResult {
    let to = Some(to.trim().to_owned()).filter(|to| !to.is_empty());
    send_order(&node, from, Order::Transfer { to }).await
}

async fn remove(
    State(node): State<Arc<Node>>,
    Extension(from): Extension<SocketAddr>,
    server: String,
) -> ApiResult {
    // The first order only looks up the server's id, because once the server is gone, its name may
    // refer to another one.
    let order = Order::Remove { server: server.trim().to_owned(), force: false, only_look: true };
    send_order(&node, from, order).await
}

async fn back_up(
    State(node): State<Arc<Node>>,
    Extension(from): Extension<SocketAddr>,
) -> ApiResult {
    send_order(&node, from, Order::BackUp).await
}

/// Sends an order repeatedly until it has been carried out, is refused or times out.
async fn send_order(node: &Node, from: SocketAddr, order: Order) -> ApiResult {
    let unavailable = |why: &str| Err((StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")));
    let (orders, order_receiver) = mpsc::channel(1);
    let (sender, mut outcomes) = mpsc::channel(1);
    let administrator = Administrator { from, orders: order_receiver, outcomes: sender };
    let accepted = node.orders.as_ref().map(|all| all.try_send(administrator));
    if !matches!(accepted, Some(Ok(()))) {
        return unavailable("The load balancer is busy.");
    }
    let mut pending = PendingOrder { order, removed: None };
    let deadline = Instant::now() + ORDER_TIMEOUT;
    loop {
        // Sending fails only if the load balancer is stopping, which the receive below reports.
        let _ = orders.send(pending.order.clone()).await;
        match timeout_at(deadline, outcomes.recv()).await {
            Ok(Some(outcome)) => {
                if let Some(answer) = pending.handle_outcome(outcome) {
                    return answer;
                }
            }
            Ok(None) => return unavailable("The load balancer is stopping."),
            Err(_) => return unavailable("Not done within 5 s: the dashboard shows the outcome."),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// An order that is repeated until it is carried out.
struct PendingOrder {
    /// The order to send next.
    order: Order,
    /// The name of the server that is being removed.
    removed: Option<String>,
}

impl PendingOrder {
    /// Processes the outcome of the last attempt. Returns the response if the order is finished, or
    /// `None` if it must be sent again.
    fn handle_outcome(&mut self, outcome: OrderOutcome) -> Option<ApiResult> {
        match (outcome, &self.removed) {
            (OrderOutcome::Done(text), _) => return Some(Ok(format!("{text}.\n"))),
            (OrderOutcome::Pending(_), _) => {}
            (OrderOutcome::HandsOver(name), _) => self.order = Order::Transfer { to: Some(name) },
            // The leader has resolved the server's name, so address it by id from now on.
            (OrderOutcome::Removes { id, name, .. }, _) => {
                let server = format!("#{id}");
                self.order = Order::Remove { server, force: false, only_look: false };
                self.removed = Some(name);
            }
            (OrderOutcome::Stops(_) | OrderOutcome::Unknown(_), Some(name)) => {
                return Some(Ok(format!("{name} is removed. Its data stays.\n")));
            }
            (OrderOutcome::Stops(why) | OrderOutcome::Unknown(why), None)
            | (OrderOutcome::Refused(why), _) => {
                return Some(Err((StatusCode::CONFLICT, format!("{why}\n"))));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_endpoint_rejects_commands_that_write() {
        for line in ["mg a v t", "me a", "ml user/ s t N10", "ml * b"] {
            assert!(parse_read_only(line.as_bytes()).is_some(), "{line}");
        }
        for line in ["mg a v T30", "mg a N30", "md a", "ms a 1\r\nx", "mx a", "set a 0 0 1", ""] {
            assert!(parse_read_only(line.as_bytes()).is_none(), "{line}");
        }
        for line in ["lru_crawler metadump all", "stats", "flush_all", "quit", "get a"] {
            assert!(parse_read_only(line.as_bytes()).is_none(), "{line}");
        }
        let stale = parse_read_only(b"mg \xff v");
        assert!(matches!(stale, Some(Request::MetaGet { claims: false, .. })), "{stale:?}");
    }

    #[test]
    fn write_endpoint_accepts_only_one_single_key_write() {
        for text in ["md a", "ms a 5 T0\r\nhello", "set a 0 0 2\r\n\r\n", "incr a 1", "touch a 0"] {
            assert!(parse_single_write(text.as_bytes(), |_| String::new()).is_some(), "{text}");
        }
        for text in ["mg a v", "mx a", "flush_all", "gat 0 a b", "delete a noreply", "get a", ""] {
            assert!(parse_single_write(text.as_bytes(), |_| String::new()).is_none(), "{text}");
        }
        for text in ["md a\r\nmd b", "ms a 5\r\nhello again", "ms a 5\r\nhell", "session 1"] {
            assert!(parse_single_write(text.as_bytes(), |_| String::new()).is_none(), "{text}");
        }
    }

    #[test]
    fn an_order_is_repeated_until_it_is_carried_out() {
        let removal = |server: &str, only_look| Order::Remove {
            server: server.to_owned(),
            force: false,
            only_look,
        };
        let meant = OrderOutcome::Removes {
            id: cluster::ids::ServerId(3),
            folder: cluster::ids::FolderId(9),
            name: "srv-3".to_owned(),
        };
        let unknown = OrderOutcome::Unknown("no server has this name".to_owned());
        let mut pending = PendingOrder { order: removal("srv-3", true), removed: None };
        for (outcome, next) in [
            (OrderOutcome::Pending("no server leads".to_owned()), removal("srv-3", true)),
            (meant.clone(), removal("#3", false)),
            (meant, removal("#3", false)),
        ] {
            assert_eq!(pending.handle_outcome(outcome), None);
            assert_eq!(pending.order, next);
        }
        let done = "srv-3 is removed. Its data stays.\n".to_owned();
        assert_eq!(pending.handle_outcome(unknown.clone()), Some(Ok(done)));
        let mut pending = PendingOrder { order: removal("srv-9", true), removed: None };
        assert!(matches!(pending.handle_outcome(unknown), Some(Err((StatusCode::CONFLICT, _)))));
    }
}
