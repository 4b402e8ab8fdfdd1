//! Sends *orders* to the leader through a load balancer. An order is an operator's request, such as
//! removing a server. This module also introduces a new load balancer to the servers, so that they
//! register with it. Both require the cluster key.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use client::race;
use cluster::control::{Order, OrderOutcome, Role, ToLb, ToServer};
use cluster::json::Json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};
use transport::{ClusterKey, Endpoint, Lane, Link, Receive};

use super::Cluster;
use super::ClusterArgs;
use super::query::{self, LbLink};
use crate::data_dir::DataDir;
use crate::output::{CommandResult, Failure, complain, say};

/// The time limit for carrying out an order.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a command waits before it reports what it is waiting for.
const NOTICE_AFTER: Duration = Duration::from_millis(250);

/// The pause before an order is sent again.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Converts a server's displayed name to the form that orders use. `store status` shows servers
/// that share a name as `srv-1#7`, which becomes the id `#7`. A name itself never contains `#`.
pub fn server_name_for_order(server: &str) -> String {
    server.rsplit_once('#').map_or_else(|| server.to_owned(), |(_, id)| format!("#{id}"))
}

/// Sends an order repeatedly until the leader has carried it out, and returns the leader's reply.
/// The order must not depend on a load balancer, because a fixed cluster has none.
pub fn send_order(args: &ClusterArgs, order: &Order) -> CommandResult<String> {
    let send_orders = async |mut channel: OrderChannel| loop {
        match channel.ask(order).await? {
            OrderOutcome::Done(text) => return Ok(text),
            OrderOutcome::Pending(why) => channel.wait_before_retry(&why).await?,
            OrderOutcome::Refused(why) => return Err(Failure::refused(why)),
            other => return Err(Failure::refused(format!("an odd answer: {other:?}"))),
        }
    };
    let cluster = Cluster::find(args)?;
    let key = load_key(cluster.data_dir())?;
    if !cluster.is_fixed() {
        return with_order_channel(&key, &cluster.peers()?, "; name one with --lb", send_orders);
    }
    // A fixed cluster has no load balancer, so send the order directly to the leader.
    let servers = cluster.status_from_servers()?.map_or_default(|status| status.servers);
    let leader = servers.values().find(|server| server.role == Some(Role::Leader));
    let leader =
        leader.ok_or_else(|| Failure::unreachable("no server leads; see `store status`"))?;
    query::block_on(async {
        let (endpoint, link, _) = query::greet(leader.peer, &key)
            .await
            .map_err(|error| Failure::unreachable(error.to_string()))?;
        OrderChannel::from_link(endpoint, link).run_then_close(send_orders).await
    })?
}

/// Returns whether a leader replies through the load balancer at the peer address `lb`.
pub(crate) fn reaches_leader(data_dir: &DataDir, lb: SocketAddr) -> bool {
    let ask = async |mut channel: OrderChannel| match channel.ask(&Order::ReadSettings).await? {
        OrderOutcome::Done(settings) => Ok(settings),
        _ => Err(Failure::unreachable("no server leads")),
    };
    load_key(data_dir).and_then(|key| with_order_channel(&key, &[lb], "", ask)).is_ok()
}

/// Introduces the new load balancer `lb`: asks one of the existing load balancers `others` to tell
/// its servers to register with `lb` as well. All addresses are peer addresses. Returns the names
/// of those servers.
pub fn introduce(
    data_dir: &DataDir,
    lb: SocketAddr,
    others: &[SocketAddr],
) -> CommandResult<String> {
    with_order_channel(&load_key(data_dir)?, others, "", async |mut channel: OrderChannel| {
        match channel.ask(&Order::Introduce { lb }).await? {
            OrderOutcome::Done(names) => Ok(names),
            other => Err(Failure::refused(format!("an odd answer: {other:?}"))),
        }
    })
}

/// Connects to the cluster, calls `send_orders`, and prints the message that it returns.
pub fn run(
    args: &ClusterArgs,
    send_orders: impl AsyncFnOnce(OrderChannel) -> CommandResult<String>,
) -> CommandResult {
    let key = load_key(&DataDir::at(args.data_dir.dir())?)?;
    let lbs = Cluster::find(args)?.peers()?;
    say!("{}", with_order_channel(&key, &lbs, "; name one with --lb", send_orders)?);
    Ok(())
}

fn load_key(data_dir: &DataDir) -> CommandResult<ClusterKey> {
    ClusterKey::load(&data_dir.key_file())
        .map_err(|error| Failure::usage(format!("{error}; --dir names the directory that has it")))
}

/// Connects to the first of the load balancers `lbs` that replies, and calls `send_orders`.
/// If none replies, `advice` is appended to the error.
fn with_order_channel(
    key: &ClusterKey,
    lbs: &[SocketAddr],
    advice: &str,
    send_orders: impl AsyncFnOnce(OrderChannel) -> CommandResult<String>,
) -> CommandResult<String> {
    query::block_on(async {
        OrderChannel::connect(lbs, key, advice).await?.run_then_close(send_orders).await
    })?
}

/// A link for sending an order, with the order's deadline.
pub struct OrderChannel {
    endpoint: Endpoint,
    link: Link,
    outcomes: mpsc::UnboundedReceiver<OrderOutcome>,
    /// The deadline after which the order is no longer retried.
    pub deadline: Instant,
    /// The reasons for waiting that have already been printed.
    printed_reasons: Vec<String>,
}

struct OutcomeReceiver(mpsc::UnboundedSender<OrderOutcome>);

impl Receive for OutcomeReceiver {
    fn frame(&self, _lane: Lane, frame: Bytes) {
        // Sending fails if the command has stopped waiting, which is fine.
        if let Ok(ToServer::Operated(answer)) = ToServer::from_json(&frame) {
            let _ = self.0.send(answer);
        }
    }

    fn closed(&self, _reason: String) {}
}

impl OrderChannel {
    /// Connects to the first load balancer that replies, so that a hung one causes little delay.
    async fn connect(
        lbs: &[SocketAddr],
        key: &ClusterKey,
        advice: &str,
    ) -> CommandResult<OrderChannel> {
        let deadline = Instant::now() + TIMEOUT;
        match race::first_good(lbs, |lb| query::dial(lb, key)).await {
            Ok((_, LbLink { endpoint, link, .. })) => {
                Ok(OrderChannel { deadline, ..OrderChannel::from_link(endpoint, link) })
            }
            Err(all) => {
                let all: Vec<_> = all.into_iter().map(|(_, error)| error).collect();
                Err(Failure::unreachable(format!(
                    "no load balancer was reached: {}{advice}",
                    all.join("; ")
                )))
            }
        }
    }

    fn from_link(endpoint: Endpoint, link: Link) -> OrderChannel {
        let (sender, outcomes) = mpsc::unbounded_channel();
        link.start(std::sync::Arc::new(OutcomeReceiver(sender)));
        let deadline = Instant::now() + TIMEOUT;
        OrderChannel { endpoint, link, outcomes, deadline, printed_reasons: Vec::new() }
    }

    /// Runs `send_orders` with this channel, and then closes the link.
    async fn run_then_close(
        self,
        send_orders: impl AsyncFnOnce(OrderChannel) -> CommandResult<String>,
    ) -> CommandResult<String> {
        let endpoint = self.endpoint.clone();
        let done = send_orders(self).await;
        endpoint.close().await;
        done
    }

    /// Resets the deadline, so that the next reply gets the full time limit.
    pub fn reset_deadline(&mut self) {
        self.deadline = Instant::now() + TIMEOUT;
    }

    /// Sends the order once, and waits for its outcome until the deadline.
    pub async fn ask(&mut self, wanted: &Order) -> CommandResult<OrderOutcome> {
        let text = ToLb::Operate(wanted.clone()).to_json().into_bytes();
        let lost = |why: String| Failure::unreachable(format!("the link was lost: {why}"));
        self.link.send(Lane::Control, &text).map_err(|error| lost(error.to_string()))?;
        tokio::select! {
            answer = timeout_at(self.deadline, self.outcomes.recv()) => match answer {
                Ok(Some(answer)) => Ok(answer),
                _ => Err(timeout_failure(self.printed_reasons.last().map_or("no answer came", String::as_str))),
            },
            why = self.link.closed() => Err(lost(why)),
        }
    }

    /// Pauses before the next attempt, and prints `why` if the wait is getting long. Fails if the
    /// deadline has passed.
    pub async fn wait_before_retry(&mut self, why: &str) -> CommandResult {
        if Instant::now() + RETRY_INTERVAL >= self.deadline {
            return Err(timeout_failure(why));
        }
        let left = self.deadline.saturating_duration_since(Instant::now());
        if !self.printed_reasons.iter().any(|reason| reason == why) && left + NOTICE_AFTER < TIMEOUT
        {
            self.printed_reasons.push(why.to_owned());
            complain!("store: {why}; waiting up to {} s", left.as_secs() + 1);
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

fn timeout_failure(why: &str) -> Failure {
    Failure::unreachable(format!(
        "not done within {} s: {why}; `store status` shows the outcome",
        TIMEOUT.as_secs()
    ))
}
