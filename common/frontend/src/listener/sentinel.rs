//! The port that serves the Redis Sentinel protocol. It uses the same TLS configuration and users
//! as the client port.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use base::auth::unauthenticated::{PendingAuth, UnauthenticatedTasks};
use base::os::handover;
use bytes::BytesMut;
use protocol::resp::SentinelView;
use protocol::{Login, Notice};
use tokio::io::AsyncWriteExt as _;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::{LOGIN_TIMEOUT, OverLimit, back_off_after_accept_error};
use crate::access::{BACKLOG, ClientAddress, Gate, Review, TlsSession};
use crate::commands::{Sentinel, SentinelStep};
use crate::config::PortConfig;
use crate::handler::{FAILED_LOGIN_PAUSE, LOGIN_GRACE_PERIOD};
use crate::task::{LINGER_IDLE_TIMEOUT, RequestSide};

/// The topology that the sentinel reports. Clients wait while it is `None`.
type Views = watch::Receiver<Option<SentinelView>>;

/// Serves Sentinel clients until the sender of `views` is dropped. Connected clients still receive
/// the last view.
pub async fn serve_sentinel(listener: TcpListener, mut config: PortConfig, mut views: Views) {
    let _ = socket2::SockRef::from(&listener).listen(BACKLOG);
    let listening = handover::register_listener(&listener);
    let port = listener.local_addr().map_or(0, |at| at.port());
    // Use separate counters, so that these clients do not count toward the client port.
    config.counters = Arc::default();
    config.unix_socket = None;
    config.extra_listeners.clear();
    let mut connections = JoinSet::new();
    let mut over_limit = OverLimit::default();
    let mut unauthenticated = UnauthenticatedTasks::default();
    let mut warned = None;
    for id in 1.. {
        // Without a view, leave new clients in the backlog if the next process gets this socket.
        let is_for_successor = views.borrow().is_none() && handover::stays_open(port);
        tokio::select! {
            biased;
            changed = views.changed() => if changed.is_err() { break },
            Some(_) = connections.join_next() => {}
            () = unauthenticated.abort_next_timed_out(LOGIN_TIMEOUT) => {}
            accepted = listener.accept(), if !is_for_successor => match accepted {
                Ok((socket, from)) => {
                    let is_full = connections.len() >= config.max_connections;
                    if is_full && !(config.access.is_guarded() && unauthenticated.abort_oldest()) {
                        over_limit.add(socket, &config.counters);
                        continue;
                    }
                    let client = (socket, from.into(), id);
                    unauthenticated.add(|pending| {
                        connections.spawn(serve_connection(client, pending, config.clone(), views.clone()))
                    });
                }
                Err(error) => back_off_after_accept_error(&error, &mut warned).await,
            },
        }
    }
    drop((listener, listening));
    let _ =
        timeout(LINGER_IDLE_TIMEOUT, async { while connections.join_next().await.is_some() {} })
            .await;
}

async fn serve_connection(
    (mut socket, from, id): (TcpStream, ClientAddress, u64),
    pending_auth: PendingAuth,
    config: PortConfig,
    views: Views,
) -> io::Result<()> {
    let _ = socket.set_nodelay(true);
    let mut input = BytesMut::new();
    let Some(from) = config.proxies.read_client_address(from, &mut socket, &mut input).await else {
        return Ok(());
    };
    // The users and the master's name are unknown until the settings are confirmed. On timeout,
    // close the connection: every client library tries the next sentinel after a close, but not
    // after an error.
    timeout(config.answer_within, config.access.confirmed()).await?;
    let (mut read, mut write) = socket.into_split();
    let (tls, gate) =
        config.access.admit(pending_auth, from, &mut read, &mut write, &mut input).await?;
    let tls = tls.map(Arc::new);
    let read = RequestSide::new(read, tls.clone(), config.counters.clone());
    read.shorten_keepalive();
    let mut client = Client { read, write, tls, gate, input, sentinel: Sentinel::new(id) };
    client.serve(views, config.access.changes()).await?;
    if let Some(tls) = &client.tls {
        client.write.write_all(&tls.close_notify()).await?;
    }
    if !client.input.is_empty() {
        client.read.linger(LINGER_IDLE_TIMEOUT).await;
    }
    Ok(())
}

struct Client {
    read: RequestSide,
    write: OwnedWriteHalf,
    tls: Option<Arc<TlsSession>>,
    gate: Gate,
    input: BytesMut,
    sentinel: Sentinel,
}

impl Client {
    /// Runs the client's commands one at a time, and sends it the events for each new view.
    async fn serve(&mut self, mut views: Views, mut rules: watch::Receiver<()>) -> io::Result<()> {
        let mut previous_view = None;
        loop {
            let view = views.wait_for(Option::is_some).await.ok().and_then(|view| view.clone());
            let Some(view) = view else { return Ok(()) };
            if !self.is_admitted(&view).await {
                return Ok(());
            }
            if let Some(old) = previous_view.replace(view.clone()) {
                self.sentinel.handle_change(&old, &view);
            }
            if view.rejects_clients && !self.sentinel.is_subscribed() {
                self.deny_master(&view).await;
                return self.flush().await;
            }
            let step = self.sentinel.next(&mut self.input, &view);
            self.flush().await?;
            match step {
                SentinelStep::Login(login) => self.log_in(&login).await,
                SentinelStep::Answered => {}
                SentinelStep::Close => return Ok(()),
                SentinelStep::Read => tokio::select! {
                    biased;
                    read = poll_fn(|cx| self.read.poll_read(cx, &mut self.input, false, false)) => {
                        if read? == 0 {
                            return Ok(());
                        }
                    }
                    changed = views.changed() => if changed.is_err() { return Ok(()) },
                    _ = rules.changed() => {}
                },
            }
            if self.gate.must_close_after_login() {
                return self.flush().await;
            }
        }
    }

    /// Applies the current access rules. Returns whether the client may stay connected.
    async fn is_admitted(&mut self, view: &SentinelView) -> bool {
        while self.gate.is_outdated() {
            let is_logging_in = self.gate.newly_requires_login() && self.sends_login(view).await;
            match self.gate.review(is_logging_in) {
                Review::Admitted => {}
                Review::NeedsHash => self.run_password_checks(None).await,
                Review::Revoked => return false,
            }
        }
        if self.gate.is_open() || self.gate.user().is_some() {
            self.sentinel.admit(!self.gate.is_open());
        }
        true
    }

    /// Returns whether the next command, which may still be in the socket, is a login.
    async fn sends_login(&mut self, view: &SentinelView) -> bool {
        self.read_in_transit().await;
        let step = Sentinel::new(0).next(&mut self.input.clone(), view);
        matches!(step, SentinelStep::Login(_))
    }

    /// Replies that there is no master, if the master is down and a client that is about to be
    /// disconnected asks for its address. Just closing the connection is not enough: phpredis would
    /// reconnect and then wait a minute for the reply, without sending its question again.
    async fn deny_master(&mut self, view: &SentinelView) {
        if view.shard.is_down {
            self.read_in_transit().await;
            let input = self.input.to_ascii_lowercase();
            if memchr::memmem::find(&input, b"-addr-by-name").is_some() {
                self.sentinel.next(&mut self.input, view);
            }
        }
    }

    /// Waits briefly for a command that may be in transit.
    async fn read_in_transit(&mut self) {
        if self.input.is_empty() {
            let read = poll_fn(|cx| self.read.poll_read(cx, &mut self.input, false, false));
            // A socket error just means that there is no command.
            let _ = timeout(LOGIN_GRACE_PERIOD, read).await;
        }
    }

    async fn run_password_checks(&self, login: Option<&Login>) {
        while let Some(check) = self.gate.password_check(login) {
            check.run_rate_limited().await;
        }
    }

    async fn log_in(&mut self, login: &Login) {
        let began = Instant::now();
        self.run_password_checks(Some(login)).await;
        let outcome = self.gate.log_in(login, false);
        if outcome == Notice::LoginFailed {
            sleep_until(began + FAILED_LOGIN_PAUSE).await;
        }
        self.sentinel.handle_login(outcome);
    }

    async fn flush(&mut self) -> io::Result<()> {
        let mut out = self.sentinel.out.split();
        if let Some(tls) = &self.tls {
            out = tls.encrypt(&mut out, usize::MAX)?;
        }
        timeout(LOGIN_TIMEOUT, self.write.write_all(&out)).await?
    }
}
