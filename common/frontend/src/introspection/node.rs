//! Answers the commands by which Redis's tools inspect a node.

use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use base::os::shutdown::FinalSave;
use base::os::sync::locked;
use bytes::Bytes;
use model::commands::acl::{Denial, Keyspace};
use model::commands::{NO_PERMISSION, Spec, help};
use model::operation::DATABASES;
use model::response::Refusal;
use model::settings::DEFAULT_USER;
use model::transaction::Reply;
use protocol::Invalidation;
use protocol::resp::encode::refusal;
use protocol::resp::{CLUSTER_DISABLED, Shard};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::acl;
use super::acl_log::Event;
use super::client::{Client, ClientState};
use super::counters::Counters;
use super::info::{complete_info, needs_server, reset_statistics};
use super::parameters::Parameters;
use super::slow_requests::histograms;
use crate::access::{Access, ClientAddress, Parameter};

/// Knows the other nodes at which a port's clients can go on.
pub trait ShardSource: Debug + Send + Sync {
    /// What `CLUSTER`, `ROLE` and `INFO` tell now.
    fn shard(&self) -> Shard;
}

/// The port as one handler sees it. The client is listed until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    pub(crate) client: Arc<Client>,
    counters: Arc<Counters>,
    access: Arc<Access>,
    shard_source: Option<Arc<dyn ShardSource>>,
}

impl Registration {
    /// Lists the client of `socket`. Killing it cancels `stop`. It may have an `id` from another process.
    pub(crate) fn new(
        socket: &TcpStream,
        (address, id): (ClientAddress, Option<u64>),
        stop: CancellationToken,
        counters: Arc<Counters>,
        access: Arc<Access>,
        shard_source: Option<Arc<dyn ShardSource>>,
    ) -> Arc<Self> {
        let client =
            counters.connections.add(|new| Client::new(id.unwrap_or(new), socket, address, stop));
        Arc::new(Registration { client, counters, access, shard_source })
    }

    /// A node without a source names itself, by the address that its client has reached.
    pub(crate) fn shard(&self) -> Shard {
        if let Some(source) = &self.shard_source {
            return source.shard();
        }
        let on_loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, self.counters.tcp_port() as u16));
        let own = self.client.local_address.parse().unwrap_or(on_loopback);
        Shard::alone(SocketAddr::new(own.ip().to_canonical(), own.port()))
    }

    /// Passes invalidations to the connection with this id. Returns false if that is gone.
    pub(crate) fn redirect(&self, id: u64, invalidations: Vec<Invalidation>) -> bool {
        let target = self.counters.connections.within_reach(&self.client.user(), id);
        let Some(target) = target else { return false };
        target.redirected.add(invalidations);
        target.wake();
        true
    }

    /// Whether the cluster's users are known. Until then, anybody may seem to have all rights.
    pub(crate) fn knows_users(&self) -> bool {
        self.access.is_confirmed()
    }

    /// Whether it answers `CLUSTER`.
    pub(crate) fn is_cluster_enabled(&self) -> bool {
        self.access.is_cluster_enabled()
    }

    /// Takes what other clients may see of the connection.
    pub(crate) fn show(&self, state: ClientState) {
        self.client.details().state = state;
    }

    /// Runs a subcommand whose verb is [`Node`](model::commands::Verb::Node), with its arguments.
    pub(crate) fn answer(&self, spec: &Spec, arguments: &[&[u8]]) -> Reply {
        let Counters { connections: clients, slow_requests: slow, commands, .. } = &*self.counters;
        let user = self.client.user();
        // The rights may have changed since the command was queued.
        if let Err(denial) = user.scope.decide_as(spec.name, Keyspace::Unnamed) {
            return user.scope.refusal(&denial);
        }
        let answer = match spec.name {
            "client|info" => Ok(Reply::Text(self.client.line().into())),
            "client|list" => clients.list(&user, arguments),
            "client|kill" => clients.kill(&self.client, arguments),
            "client|unblock" => clients.unblock(&user, arguments),
            "slowlog|get" => slow.get(&user, arguments),
            "slowlog|len" => Ok(slow.count(&user)),
            "slowlog|reset" | "latency|reset" if user.is_confined() => Err(NO_PERMISSION),
            "slowlog|reset" => Ok(slow.reset()),
            "latency|reset" => Ok(slow.reset_spikes(arguments)),
            "latency|latest" => Ok(slow.latest_spike()),
            "latency|history" => Ok(slow.spikes(arguments)),
            "latency|histogram" => Ok(histograms(commands, arguments)),
            // A server has checked the rights.
            "config|resetstat" => {
                reset_statistics(&self.counters);
                Ok(Reply::OK)
            }
            "config|rewrite" => self.parameters().rewrite(),
            _ if spec.first_word() == "acl" => {
                acl::answer((&self.access, &self.counters.acl_log), &user, spec, arguments)
            }
            "client|pause" | "client|unpause" if user.is_confined() => Err(NO_PERMISSION),
            "client|pause" => self.counters.client_pause.begin(arguments),
            "client|unpause" => {
                self.counters.client_pause.end();
                self.access.wake_all();
                Ok(Reply::OK)
            }
            "module|list" => Ok(Reply::Array(Vec::new())),
            name if spec.first_word() == "cluster" => match self.is_cluster_enabled() {
                true => Ok(self.shard().answer(name, arguments, self.access.has_tls())),
                false => Err(CLUSTER_DISABLED),
            },
            _ => Ok(help(spec.first_word())),
        };
        answer.unwrap_or_else(|error| error)
    }

    /// The parameters of `CONFIG`.
    pub(crate) fn parameters(&self) -> Parameters<'_> {
        Parameters { access: &self.access, counters: &self.counters, user: self.client.user() }
    }

    /// The text of the node's ACL file.
    ///
    /// # Errors
    /// It has none, or the client may not load it.
    pub(crate) fn read_acl_file(&self) -> Result<Vec<u8>, Reply> {
        if self.client.user().is_confined() {
            Err(NO_PERMISSION)
        } else {
            acl::read_file(&self.access)
        }
    }

    /// See [`acl::note_load`].
    pub(crate) fn note_acl_load(&self) {
        acl::note_load(&self.access);
    }

    /// Whether the host's `databases` promises this one, which the store lacks.
    pub(crate) fn lacks_declared_database(&self, number: i64) -> bool {
        let declared = || self.access.directives.own("databases")?.parse::<i64>().ok();
        number >= DATABASES.into() && Some(number) < declared()
    }

    /// Notes that this client is a replica of Redis, which gets no writes here.
    pub(crate) fn note_replica(&self) {
        let from = self.client.origin().ip();
        if self.counters.refused_replica().is_none() {
            tracing::error!(%from, "a replica of Redis gets no writes here: stop it and its sentinels");
        }
        *locked(&self.counters.last_replica) = Some((from, Instant::now()));
    }

    /// Whether only this node's files have a user, so that the leader would take it for a new one.
    pub(crate) fn is_only_own_user(&self, name: &[u8]) -> bool {
        let is_implied = name == DEFAULT_USER.as_bytes() && !self.access.needs_login();
        self.knows_users()
            && !is_implied
            && self.access.accounts().is_some_and(|all| all.get(name).is_some())
            && !self.access.settings().user_names().contains(name)
    }

    /// See [`Access::await_settings`].
    pub(crate) fn await_settings(&self, version: u64) {
        self.access.await_settings(version);
    }

    /// Whether there are users, and `default` is known to need no password.
    pub(crate) fn has_open_default(&self) -> bool {
        self.knows_users() && self.access.accounts().is_some() && !self.access.needs_login()
    }

    /// Notes in `ACL LOG` that a `command` was denied in this `context`.
    #[cold]
    pub(crate) fn log_denial(&self, denial: &Denial, context: &'static str, command: &str) {
        self.log(Event::new(denial.parts(), context, self.client.user().name()), command);
    }

    /// The same for a wrong password.
    pub(crate) fn log_failed_login(&self, user: &[u8]) {
        self.log(Event::new(("auth", b"AUTH"), "toplevel", user), "auth");
    }

    fn log(&self, event: Event, command: &str) {
        let client = self.client.line_with(Duration::ZERO, Some(command));
        self.counters.acl_log.add(
            event,
            client,
            self.access.directives.get(const { Parameter::named("acllog-max-len") }),
        );
    }

    /// Whether the node can tell who this client is: it knows the users, or has checked a password.
    pub(crate) fn knows_client(&self) -> bool {
        self.knows_users() || self.client.user().has_logged_in() && self.access.needs_login()
    }

    /// Lets the process end with this connection.
    ///
    /// # Errors
    /// The node does not allow that, or not to this client.
    pub(crate) fn shut_down(&self, save: FinalSave) -> Result<(), Reply> {
        if self.counters.allows_shutdown.get() == 0 {
            return Err(Reply::fixed_error(
                "ERR SHUTDOWN is not enabled here: use `store down`, or start with --enable-shutdown",
            ));
        }
        let user = self.client.user();
        if !self.knows_client() {
            return Err(refusal(Refusal::NoLeader));
        }
        // The users may have become known since the client was let in.
        if user.is_confined() || !user.has_logged_in() && self.access.is_restricted() {
            return Err(NO_PERMISSION);
        }
        self.client.shutdown.get_or_init(|| save);
        Ok(())
    }

    /// Counts an error that the connection itself gives to a command.
    #[cold]
    pub(crate) fn count_failure(&self, spec: &Spec, is_rejected: bool) {
        self.counters.error_stats.add_failure(spec, is_rejected);
    }

    /// A flag that is set while the node has monitors.
    pub(crate) fn is_monitored(&self) -> Arc<AtomicBool> {
        self.counters.monitors.exist.clone()
    }

    /// Shows a command of this connection to them.
    pub(crate) fn show_command(&self, db: u8, words: &mut dyn ExactSizeIterator<Item = &[u8]>) {
        self.counters.monitors.show(&self.client, db, words);
    }

    /// Shows them what its scripts have called.
    pub(crate) fn show_calls(&self, calls: &[u8]) {
        self.counters.monitors.show_calls(&self.client, calls);
    }

    /// Makes this connection a monitor.
    ///
    /// # Errors
    /// The node has too many.
    pub(crate) fn start_monitoring(&self) -> Result<(), Reply> {
        self.counters.monitors.add(&self.client)
    }

    /// Makes it an ordinary connection again.
    pub(crate) fn stop_monitoring(&self) {
        self.counters.monitors.remove(&self.client);
    }

    /// Whether there is a connection with this id, and this one may send it invalidations.
    pub(crate) fn may_redirect_to(&self, id: u64) -> bool {
        self.counters.connections.within_reach(&self.client.user(), id).is_some()
    }

    /// Whether these sections of `INFO` have any field that only a server knows.
    pub(crate) fn needs_server(&self, sections: &[&[u8]]) -> bool {
        needs_server(sections)
    }

    /// Puts the node's own fields into what a server has answered to `INFO`.
    pub(crate) fn complete_info(&self, sections: &[&[u8]], of_server: &str) -> String {
        complete_info(&self.counters, &self.shard(), sections, of_server)
    }

    /// Whether this monitor still has the user and the rights with which it began.
    pub(crate) fn is_same_monitor(&self) -> bool {
        self.counters.monitors.has_same_user(&self.client)
    }

    /// The memory of the lines that wait for this monitor.
    pub(crate) fn monitored_bytes(&self) -> usize {
        self.counters.monitors.waiting_bytes(&self.client)
    }

    /// The lines that wait for this monitor.
    pub(crate) fn take_monitored(&self) -> Vec<Bytes> {
        self.counters.monitors.take(&self.client).unwrap_or_default()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.counters.connections.remove(&self.client);
        self.stop_monitoring();
    }
}
