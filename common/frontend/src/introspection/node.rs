//! Answers the commands by which Redis's tools inspect a node.

use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use model::commands::{NO_PERMISSION, Spec, help};
use model::transaction::Reply;
use protocol::resp::{CLUSTER_DISABLED, Shard};
use protocol::{ClientState, Invalidation, Node};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::client::Client;
use super::counters::Counters;
use super::slow_requests::histograms;
use super::{acl, info};
use crate::access::{Access, ClientAddress};

/// Knows the other nodes at which a port's clients can go on.
pub trait ShardSource: Debug + Send + Sync {
    /// What `CLUSTER` tells now.
    fn shard(&self) -> Shard;
}

/// The port as the [`Node`] of one connection. The client is listed until it is dropped.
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

    /// The lines that wait for this monitor. `None` if its user or its rights have changed.
    pub(crate) fn take_monitored(&self) -> Option<Vec<Bytes>> {
        self.counters.monitors.take(&self.client)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.counters.connections.remove(&self.client);
        self.stop_monitoring();
    }
}

impl Node for Registration {
    fn client_id(&self) -> u64 {
        self.client.id
    }

    fn knows_users(&self) -> bool {
        self.access.is_confirmed()
    }

    fn is_cluster_enabled(&self) -> bool {
        self.access.is_cluster_enabled()
    }

    fn show(&self, state: ClientState) {
        self.client.details().state = state;
    }

    fn answer(&self, spec: &Spec, arguments: &[&[u8]]) -> Reply {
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
                info::reset(&self.counters);
                Ok(Reply::OK)
            }
            "acl|whoami" => Ok(Reply::bulk(user.name())),
            "acl|users" | "acl|list" if !user.has_all_rights() => Err(NO_PERMISSION),
            "acl|users" => Ok(acl::names(&self.access)),
            "acl|list" => Ok(acl::rules(&self.access)),
            "module|list" => Ok(Reply::Array(Vec::new())),
            name if spec.first_word() == "cluster" => match self.is_cluster_enabled() {
                true => Ok(self.shard().answer(name, arguments, self.access.has_tls())),
                false => Err(CLUSTER_DISABLED),
            },
            _ => Ok(help(spec.first_word())),
        };
        answer.unwrap_or_else(|error| error)
    }

    fn is_monitored(&self) -> Arc<AtomicBool> {
        self.counters.monitors.exist.clone()
    }

    fn show_command(&self, db: u8, words: &mut dyn ExactSizeIterator<Item = &[u8]>) {
        self.counters.monitors.show(&self.client, db, words);
    }

    fn start_monitoring(&self) -> Result<(), Reply> {
        self.counters.monitors.add(&self.client)
    }

    fn stop_monitoring(&self) {
        self.counters.monitors.remove(&self.client);
    }

    fn may_redirect_to(&self, id: u64) -> bool {
        self.counters.connections.within_reach(&self.client.user(), id).is_some()
    }

    fn needs_server(&self, sections: &[&[u8]]) -> bool {
        info::needs_server(sections)
    }

    fn complete_info(&self, sections: &[&[u8]], of_server: &str) -> String {
        info::complete(&self.counters, sections, of_server)
    }
}
