//! Answers the commands by which Redis's tools inspect a node.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use base::os::shutdown::FinalSave;
use base::os::usage::processor_times;
use bytes::Bytes;
use model::commands::{NO_PERMISSION, Spec, help};
use model::response::Refusal;
use model::transaction::{Reply, Scope};
use protocol::Invalidation;
use protocol::resp::encode::refusal;
use protocol::resp::{CLUSTER_DISABLED, Shard};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::client::{Client, ClientState};
use super::counters::Counters;
use super::slow_log::histograms;
use super::statistics::named;
use crate::access::{Access, ClientAddress};

/// Knows the other nodes at which a port's clients can go on.
pub trait ShardSource: Debug + Send + Sync {
    /// What `CLUSTER` tells now.
    fn shard(&self) -> Shard;
}

/// The port as one session sees it. The client is listed until it is dropped.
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
    fn shard(&self) -> Shard {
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
        let answer = match spec.name {
            "client|info" => Ok(Reply::Text(self.client.line().into())),
            "client|list" => clients.list(&user, arguments),
            "client|kill" => clients.kill(&self.client, arguments),
            "client|unblock" => clients.unblock(&user, arguments),
            "slowlog|get" => slow.get(&user, arguments),
            "slowlog|len" => Ok(slow.count(&user)),
            "slowlog|reset" | "latency|reset" if !user.has_all_rights() => Err(NO_PERMISSION),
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
            "acl|whoami" => Ok(Reply::bulk(user.name())),
            "acl|users" | "acl|list" if !user.has_all_rights() => Err(NO_PERMISSION),
            "acl|users" => Ok(acl_users(&self.access)),
            "acl|list" => Ok(acl_list(&self.access)),
            "module|list" => Ok(Reply::Array(Vec::new())),
            name if spec.first_word() == "cluster" => match self.is_cluster_enabled() {
                true => Ok(self.shard().answer(name, arguments, self.access.has_tls())),
                false => Err(CLUSTER_DISABLED),
            },
            _ => Ok(help(spec.first_word())),
        };
        answer.unwrap_or_else(|error| error)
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
        if !user.has_logged_in() && !self.knows_users() {
            return Err(refusal(Refusal::NoLeader));
        }
        // The users may have become known since the client was let in.
        if !user.has_all_rights() || !user.has_logged_in() && self.access.needs_login() {
            return Err(NO_PERMISSION);
        }
        self.client.shutdown.get_or_init(|| save);
        Ok(())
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
        complete_info(&self.counters, sections, of_server)
    }

    /// Whether this monitor still has the user and the rights with which it began.
    pub(crate) fn is_same_monitor(&self) -> bool {
        self.counters.monitors.has_same_user(&self.client)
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

/// `ACL USERS`
fn acl_users(access: &Access) -> Reply {
    match access.users() {
        None => sorted(["default"]),
        Some(users) => sorted(users.into_iter().map(|(name, _)| name)),
    }
}

/// `ACL LIST`
fn acl_list(access: &Access) -> Reply {
    match access.users() {
        None => sorted(["user default on nopass ~* &* +@all"]),
        Some(users) => sorted(users.iter().map(|(name, scope)| rule(name, scope))),
    }
}

/// Each text once. A user with two passwords has two entries.
fn sorted<T: Ord + AsRef<[u8]>>(texts: impl IntoIterator<Item = T>) -> Reply {
    Reply::Array(BTreeSet::from_iter(texts).into_iter().map(Reply::bulk).collect())
}

fn rule(name: &[u8], scope: &Scope) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in &scope.prefix {
        pattern.extend(b"*?[]\\".contains(byte).then_some(b'\\'));
        pattern.push(*byte);
    }
    let denied = if scope.is_read_only { " -@write -publish -spublish" } else { "" };
    [b"user ", name, b" on ~", &pattern, b"* &", &pattern, b"* +@all", denied.as_bytes()].concat()
}

// The fields of `INFO` that are about the client's own node. They are added to a server's answer,
// and replace what that says of itself.

/// A title, whether a server has more to tell, and the lines of this node.
type Section = (&'static str, bool, fn(&Counters) -> Vec<String>);

const SECTIONS: [Section; 6] = [
    ("Server", true, |it| lines_of(it, "Server")),
    ("Clients", false, |it| lines_of(it, "Clients")),
    ("Stats", true, |it| lines_of(it, "Stats")),
    ("CPU", false, cpu),
    ("Commandstats", false, commands),
    ("Errorstats", false, errors),
];

pub(super) fn needs_server(names: &[&[u8]]) -> bool {
    let own = SECTIONS.iter().filter(|(_, needs_server, _)| !needs_server);
    let is_own = |name: &&[u8]| own.clone().any(|it| name.eq_ignore_ascii_case(it.0.as_bytes()));
    names.is_empty() || !names.iter().all(is_own)
}

/// The whole answer to `INFO` with these names of sections.
pub(super) fn complete_info(counters: &Counters, names: &[&[u8]], of_server: &str) -> String {
    let texts = of_server.trim_end_matches(['\r', '\n']).split_terminator("\r\n\r\n");
    let mut sections: Vec<Vec<String>> =
        texts.map(|text| text.split("\r\n").map(str::to_owned).collect()).collect();
    for (title, _, lines) in SECTIONS.iter().filter(|(title, ..)| is_wanted(title, names)) {
        let head = format!("# {title}");
        let place_of = |head: &str| sections.iter().position(|section| section[0] == head);
        let end = place_of("# Keyspace").unwrap_or(sections.len());
        let place = place_of(&head).unwrap_or_else(|| {
            sections.insert(end, vec![head]);
            end
        });
        let lines = lines(counters);
        let is_replaced =
            |old: &str| lines.iter().any(|new| new.split(':').next() == old.split(':').next());
        sections[place].retain(|old| !is_replaced(old));
        sections[place].extend(lines);
    }
    Vec::from_iter(sections.iter().map(|lines| lines.join("\r\n") + "\r\n")).join("\r\n")
}

fn is_wanted(title: &str, names: &[&[u8]]) -> bool {
    let is_named = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    [title, "all", "everything"].into_iter().any(is_named)
        || title != "Commandstats" && (names.is_empty() || is_named("default"))
}

/// The node's part of `CONFIG RESETSTAT`. What the metrics show counts on.
fn reset_statistics(counters: &Counters) {
    counters.info_baseline.reset(named(counters, |it| Some(it.info.filter(|_| it.is_total)?.1)));
    counters.forgotten_calls.add(counters.commands.reset());
    counters.error_stats.reset();
}

/// The lines that the table of statistics has for a section.
fn lines_of(counters: &Counters, section: &str) -> Vec<String> {
    let fields = named(counters, |it| Some(it.info.filter(|(title, _)| *title == section)?.1));
    counters
        .info_baseline
        .since(fields)
        .iter()
        .map(|(name, value)| format!("{name}:{value}"))
        .collect()
}

fn cpu(_: &Counters) -> Vec<String> {
    let (user, system) = processor_times();
    let times = [("sys", system), ("user", user)];
    times.map(|(name, time)| format!("used_cpu_{name}:{:.6}", time.as_secs_f64())).into()
}

fn commands(counters: &Counters) -> Vec<String> {
    let lines = counters.commands.all().into_iter().map(|calls| {
        let count = calls.count();
        let sum_us = calls.sum_us();
        let mean_us = sum_us as f64 / count.max(1) as f64;
        let name = calls.spec.name;
        format!("cmdstat_{name}:calls={count},usec={sum_us},usec_per_call={mean_us:.2}")
    });
    lines.collect()
}

fn errors(counters: &Counters) -> Vec<String> {
    let counts = counters.error_stats.all();
    counts.iter().map(|(code, count)| format!("errorstat_{code}:count={count}")).collect()
}
