//! [`Registration`], through which a connection reaches the state that it shares with the other
//! connections of its port: the client list, the monitors, the counters and the users. It also runs
//! the commands that inspect or manage the node, such as `CLIENT LIST`, `SLOWLOG` and `CLUSTER`.
//!
//! The *node* is the process that the client is connected to, and a *port* is its listener for
//! clients. A *server* holds the data and runs transactions. The node may be a load balancer or
//! itself a server. Some commands run in two steps: `PUBSUB` and `CONFIG RESETSTAT`, for example,
//! first go to a server as a transaction, and reach `Registration::answer` only if the server's
//! reply is not an error. The client then receives the node's reply instead of the server's.
//!
//! Two similar terms appear in the permission checks. A *user* is *confined* if it is read-only or
//! limited to the keys with a certain prefix. Such a user may not change state that all users
//! share. A *port* is *restricted* if clients that have not logged in have less than full access.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use base::os::shutdown::FinalSave;
use base::os::sync::locked;
use bytes::Bytes;
use model::commands::acl::{Denial, Keyspace};
use model::commands::draft::VACANT;
use model::commands::{CLUSTER_DISABLED, NO_PERMISSION, Spec, help};
use model::item::DATABASES;
use model::response::Refusal;
use model::settings::DEFAULT_USER;
use model::transaction::Reply;
use protocol::Invalidation;
use protocol::resp::encode::refusal;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::acl;
use super::acl_log::Event;
use super::client::{Client, ClientState};
use super::command_log::{CommandLog, parse_count};
use super::counters::Counters;
use super::info::{complete_info, needs_server, reset_statistics};
use super::other_hosts;
use super::parameters::Parameters;
use super::slow_requests::histograms;
use super::topology::ShardSource;
use crate::access::{Access, ClientAddress, Parameter};

/// Answers questions about a port's own Pub/Sub subscribers.
pub(crate) trait LocalSubscribers: Send + Sync {
    /// Runs the `PUBSUB` subcommand `name` for a user with the key prefix `prefix`. The arguments
    /// are valid, because a server has already run the command without an error. This reply
    /// replaces the server's, which covers the subscribers of the whole cluster.
    fn answer(&self, name: &str, arguments: &[&[u8]], prefix: &[u8]) -> Reply;
}

impl Debug for dyn LocalSubscribers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalSubscribers")
    }
}

/// Gives a *handler*, the state machine that serves one client connection, access to the shared
/// state of its port. The client stays in the port's client list until this is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    pub(crate) client: Arc<Client>,
    pub(super) counters: Arc<Counters>,
    pub(crate) access: Arc<Access>,
    /// Only a load balancer provides this, so `None` means that this is a server's own port.
    pub(super) shard_source: Option<Arc<dyn ShardSource>>,
    subscribers: Arc<dyn LocalSubscribers>,
    /// Whether the client uses TLS, which decides the ports that it is told.
    pub(super) is_tls: AtomicBool,
}

impl Registration {
    /// Adds the client of `socket` to the client list. Killing the client cancels `stop`.
    ///
    /// `id` is `None` for a new client, which is assigned one. It is set if the node has restarted
    /// and its previous process has passed on the open connection, so that the client keeps its id.
    pub(crate) fn new(
        socket: &TcpStream,
        (address, id): (ClientAddress, Option<u64>),
        stop: CancellationToken,
        counters: Arc<Counters>,
        access: Arc<Access>,
        shard_source: Option<Arc<dyn ShardSource>>,
        subscribers: Arc<dyn LocalSubscribers>,
    ) -> Arc<Self> {
        let client =
            counters.connections.add(|new| Client::new(id.unwrap_or(new), socket, address, stop));
        let is_tls = AtomicBool::new(false);
        Arc::new(Registration { client, counters, access, shard_source, subscribers, is_tls })
    }

    /// Sends invalidations to the connection `id`. Returns false if it no longer exists or this
    /// user may not reach it.
    pub(crate) fn redirect(&self, id: u64, invalidations: Vec<Invalidation>) -> bool {
        let target = self.counters.connections.get_if_permitted(&self.client.user(), id);
        let Some(target) = target else { return false };
        target.redirected.add(invalidations);
        target.wake();
        true
    }

    /// Returns whether the cluster's users are known. Until then, any client may appear to have
    /// full permissions.
    pub(crate) fn knows_users(&self) -> bool {
        self.access.is_confirmed()
    }

    /// Returns whether the port supports the `CLUSTER` command.
    pub(crate) fn is_cluster_enabled(&self) -> bool {
        self.access.is_cluster_enabled()
    }

    /// Publishes the connection's state for other clients to see.
    pub(crate) fn publish_state(&self, state: ClientState) {
        self.client.details().state = state;
    }

    /// Runs a subcommand whose verb is [`Node`](model::commands::Verb::Node), with its arguments.
    pub(crate) fn answer(&self, spec: &Spec, arguments: &[&[u8]]) -> Reply {
        let Counters { connections: clients, slow_requests: slow, commands, .. } = &*self.counters;
        let user = self.client.user();
        // The permissions may have changed since the command was queued.
        if let Err(denial) = user.scope.check_selectors_as(spec.name, Keyspace::Unnamed) {
            return user.scope.refusal(&denial);
        }
        let answer = match spec.name {
            "client|info" => Ok(Reply::Text(self.client.line().into())),
            "client|list" => clients.list(&self.client, arguments, |name| self.has_user(name)),
            "client|kill" => clients.kill(&self.client, arguments, |name| self.has_user(name)),
            "client|unblock" => clients.unblock(&user, arguments),
            "slowlog|get" => slow.get(&user, arguments),
            "slowlog|len" => Ok(slow.log.count(&user)),
            "slowlog|reset" | "commandlog|reset" | "latency|reset" if user.is_confined() => {
                Err(NO_PERMISSION)
            }
            "slowlog|reset" => Ok(slow.log.reset()),
            "commandlog|get" => parse_count(arguments[0])
                .and_then(|count| Ok(self.command_log(arguments[1])?.newest(&user, count))),
            "commandlog|len" => self.command_log(arguments[0]).map(|log| log.count(&user)),
            "commandlog|reset" => self.command_log(arguments[0]).map(CommandLog::reset),
            "latency|reset" => Ok(slow.reset_spikes(arguments)),
            "latency|latest" => Ok(slow.latest_spike()),
            "latency|history" => Ok(slow.spikes(arguments)),
            "latency|histogram" => Ok(histograms(commands, arguments)),
            // The command has already succeeded on a server, which checked the permissions. What
            // remains is to reset this node's own counters.
            "config|resetstat" => {
                reset_statistics(&self.counters);
                Ok(Reply::OK)
            }
            "config|rewrite" => self.parameters().rewrite(),
            _ if spec.base_name() == "acl" => {
                acl::answer((&self.access, &self.counters.acl_log), &user, spec, arguments)
            }
            "client|pause" | "client|unpause" if user.is_confined() => Err(NO_PERMISSION),
            "client|pause" => other_hosts::check_pause(&self.access)
                .and_then(|()| self.counters.client_pause.begin(arguments)),
            "client|unpause" => {
                self.counters.client_pause.end();
                self.access.wake_all();
                Ok(Reply::OK)
            }
            "module|list" => Ok(Reply::Array(Vec::new())),
            // An error makes cluster clients keep their map of the slots, and ask another node.
            "cluster|nodes" | "cluster|shards" | "cluster|slots"
                if self.access.settings().is_vacant() =>
            {
                Err(VACANT)
            }
            name if spec.base_name() == "cluster" => match self.is_cluster_enabled() {
                true => Ok(self.topology().reply(name, arguments)),
                false => Err(CLUSTER_DISABLED),
            },
            name if spec.base_name() == "pubsub" => {
                Ok(self.subscribers.answer(name, arguments, &user.scope.prefix))
            }
            _ => Ok(help(spec.base_name())),
        };
        answer.unwrap_or_else(|error| error)
    }

    fn has_user(&self, name: &[u8]) -> bool {
        name == DEFAULT_USER.as_bytes()
            || self.access.accounts().is_some_and(|all| all.get(name).is_some())
    }

    /// Returns the log that an argument of `COMMANDLOG` names.
    fn command_log(&self, name: &[u8]) -> Result<&CommandLog, Reply> {
        match &name.to_ascii_lowercase()[..] {
            b"slow" => Ok(&self.counters.slow_requests.log),
            b"large-request" => Ok(&self.counters.large_requests.requests),
            b"large-reply" => Ok(&self.counters.large_requests.replies),
            _ => Err(Reply::static_error(
                "ERR type should be one of the following: slow, large-request, large-reply",
            )),
        }
    }

    /// Returns this client's view of the `CONFIG` parameters.
    pub(crate) fn parameters(&self) -> Parameters<'_> {
        Parameters { access: &self.access, counters: &self.counters, user: self.client.user() }
    }

    /// Reads the node's ACL file.
    ///
    /// # Errors
    /// Fails if the node has no readable ACL file, or if the client may not load it.
    pub(crate) fn read_acl_file(&self) -> Result<Vec<u8>, Reply> {
        if self.client.user().is_confined() {
            Err(NO_PERMISSION)
        } else {
            acl::read_file(&self.access)
        }
    }

    /// Returns the name of the leader, if it is known.
    pub(crate) fn leader(&self) -> Option<String> {
        self.access.servers()?.leader()
    }

    /// See [`other_hosts::check_saved_here`].
    pub(crate) fn check_saved_here(&self, earlier_leader: Option<&str>) -> Result<(), Reply> {
        other_hosts::check_saved_here(&self.access, earlier_leader)
    }

    /// See [`acl::note_load`].
    pub(crate) fn note_acl_load(&self) {
        acl::note_load(&self.access);
    }

    /// Returns whether the database `number` would exist in Redis, according to the host's
    /// `databases` directive, but is beyond the store's limit.
    pub(crate) fn lacks_declared_database(&self, number: i64) -> bool {
        let declared = || self.access.directives.host_value("databases")?.parse::<i64>().ok();
        number >= DATABASES.into() && Some(number) < declared()
    }

    /// Records that this client is a Redis replica, which the store does not replicate to. Replicas
    /// keep retrying, so the error is logged only if none was refused within the last minute.
    pub(crate) fn note_replica(&self) {
        let from = self.client.origin().ip();
        if self.counters.refused_replica().is_none() {
            tracing::error!(
                %from,
                "a Redis replica has connected, but replicating to it is not supported, so it \
                 receives no writes: stop the replica and its sentinels"
            );
        }
        *locked(&self.counters.last_replica) = Some((from, Instant::now()));
    }

    /// Returns whether the user `name` exists only in this node's files. The leader does not know
    /// such a user, so `ACL SETUSER` would create a new one instead of changing it. `default` does
    /// not count if it needs no login, because that user exists even without being declared.
    pub(crate) fn is_local_only_user(&self, name: &[u8]) -> bool {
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

    /// Returns whether the port has users and `default` is known to need no password.
    pub(crate) fn has_open_default(&self) -> bool {
        self.knows_users() && self.access.accounts().is_some() && !self.access.needs_login()
    }

    /// Records in `ACL LOG` that `command` was denied in `context`.
    #[cold]
    pub(crate) fn log_denial(&self, denial: &Denial, context: &'static str, command: &str) {
        self.log(Event::new(denial.parts(), context, self.client.user().name()), command);
    }

    /// Records a failed login in `ACL LOG`.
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

    /// Returns whether the client's identity is reliable, because the node knows the cluster's
    /// users or has checked a password.
    pub(crate) fn knows_client(&self) -> bool {
        self.knows_users() || self.client.user().has_logged_in() && self.access.needs_login()
    }

    /// Arranges for the process to shut down when this connection ends.
    ///
    /// # Errors
    /// Fails if shutdown is disabled, if the client lacks permission, if its identity cannot be
    /// confirmed yet, or if it asks for a snapshot that this host would not write.
    pub(crate) fn shut_down(&self, save: FinalSave) -> Result<(), Reply> {
        if self.counters.allows_shutdown.get() == 0 {
            return Err(Reply::static_error(
                "ERR SHUTDOWN is not enabled here: use `store down`, or start with --enable-shutdown",
            ));
        }
        let user = self.client.user();
        if !self.knows_client() {
            return Err(refusal(Refusal::NoLeader));
        }
        // The client may have been admitted before the node knew the cluster's users, when it
        // appeared to have full permissions. Check again, so that a client that has not logged in
        // cannot shut down a node whose port has turned out to be restricted.
        if user.is_confined() || !user.has_logged_in() && self.access.is_restricted() {
            return Err(NO_PERMISSION);
        }
        if save == FinalSave::Always {
            other_hosts::check_final_save(&self.access)?;
        }
        self.client.shutdown.get_or_init(|| save);
        Ok(())
    }

    /// Counts an error reply that the connection itself produced for a command. `is_rejected` means
    /// that the command was refused before it ran, rather than failing while it ran.
    #[cold]
    pub(crate) fn count_failure(&self, spec: &Spec, is_rejected: bool) {
        self.counters.error_stats.add_failure(spec, is_rejected);
    }

    /// Returns a shared flag that is set while the node has monitors.
    pub(crate) fn is_monitored(&self) -> Arc<AtomicBool> {
        self.counters.monitors.exist.clone()
    }

    /// Sends a command of this connection to the monitors.
    pub(crate) fn publish_command(&self, db: u8, words: &mut dyn ExactSizeIterator<Item = &[u8]>) {
        self.counters.monitors.publish_command(&self.client, db, words);
    }

    /// Sends the calls made by this connection's scripts to the monitors.
    pub(crate) fn publish_script_calls(&self, calls: &[u8]) {
        self.counters.monitors.publish_script_calls(&self.client, calls);
    }

    /// Makes this connection a monitor.
    ///
    /// # Errors
    /// Fails if the node already has the maximum number of monitors.
    pub(crate) fn start_monitoring(&self) -> Result<(), Reply> {
        self.counters.monitors.add(&self.client)
    }

    /// Turns a monitor back into an ordinary connection.
    pub(crate) fn stop_monitoring(&self) {
        self.counters.monitors.remove(&self.client);
    }

    /// Returns whether the connection `id` exists and this client may send invalidations to it.
    pub(crate) fn may_redirect_to(&self, id: u64) -> bool {
        self.counters.connections.get_if_permitted(&self.client.user(), id).is_some()
    }

    /// Returns whether any of these `INFO` sections has fields that only a server knows.
    pub(crate) fn needs_server(&self, sections: &[&[u8]]) -> bool {
        needs_server(sections)
    }

    /// Merges the node's own fields into a server's reply to `INFO`.
    pub(crate) fn complete_info(&self, sections: &[&[u8]], of_server: &str) -> String {
        let replication = |offset| self.with_naming(|it| self.shard().replication(offset, it));
        complete_info(&self.counters, replication, sections, of_server)
    }

    /// Returns whether this monitor still has the user and permissions that it started with.
    pub(crate) fn is_same_monitor(&self) -> bool {
        self.counters.monitors.has_same_user(&self.client)
    }

    /// Returns the memory used by the lines queued for this monitor.
    pub(crate) fn monitored_bytes(&self) -> usize {
        self.counters.monitors.waiting_bytes(&self.client)
    }

    /// Takes the lines queued for this monitor.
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
