//! The one topology that clients are told: a master and its replicas.
//!
//! `ROLE` and `INFO replication` show it here, `SENTINEL` and `CLUSTER` in their own files. The roles
//! only tell clients where to connect. A replica serves the same data as its master, and takes writes.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use model::transaction::Reply;
use ring::digest::{SHA256, digest};

/// The shard as one node sees it. All addresses are those for clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shard {
    /// The node itself.
    pub own: SocketAddr,
    /// The node that has all slots.
    pub master: SocketAddr,
    /// The others, where clients may read, and ask once the master is gone.
    pub replicas: BTreeSet<SocketAddr>,
    /// How often a master was named.
    pub epoch: u64,
    /// Whether clients should ask another node instead.
    pub is_down: bool,
}

impl Shard {
    /// The shard of a node that names only itself.
    pub fn alone(own: SocketAddr) -> Self {
        Shard { own, master: own, replicas: BTreeSet::new(), epoch: 0, is_down: false }
    }

    /// Whether another node is the master.
    pub fn is_replica(&self) -> bool {
        self.own != self.master
    }

    /// The reply to `ROLE`. All nodes are at the `offset` of the servers, as they hold no data.
    pub fn role(&self, offset: u64) -> Reply {
        if self.is_replica() {
            return Reply::Array(vec![
                Reply::bulk("slave"),
                Reply::bulk(self.master.ip().to_string()),
                Reply::count(self.master.port()),
                Reply::bulk("connected"),
                Reply::count(offset),
            ]);
        }
        let replicas = self.replicas.iter().map(|at| {
            let words = [at.ip().to_string(), at.port().to_string(), offset.to_string()];
            Reply::Array(words.map(Reply::bulk).into())
        });
        let replicas = Reply::Array(replicas.collect());
        Reply::Array(vec![Reply::bulk("master"), Reply::count(offset), replicas])
    }

    /// The same as the first lines of `INFO replication`.
    pub fn replication(&self, offset: u64) -> Vec<String> {
        if self.is_replica() {
            let fields = format!(
                "role:slave master_host:{} master_port:{} master_link_status:up \
                 master_last_io_seconds_ago:0 master_sync_in_progress:0 \
                 slave_read_repl_offset:{offset} slave_repl_offset:{offset} slave_priority:100 \
                 slave_read_only:0 replica_announced:1 connected_slaves:0",
                self.master.ip(),
                self.master.port()
            );
            return fields.split(' ').map(str::to_owned).collect();
        }
        let replicas = self.replicas.iter().enumerate().map(|(number, at)| {
            let address = format!("ip={},port={}", at.ip(), at.port());
            format!("slave{number}:{address},state=online,offset={offset},lag=0")
        });
        let first = ["role:master".to_owned(), format!("connected_slaves:{}", self.replicas.len())];
        first.into_iter().chain(replicas).collect()
    }
}

/// Forty digits, as with Redis. All nodes give an address the same.
pub(super) fn id(address: SocketAddr) -> String {
    let hash = digest(&SHA256, address.to_string().as_bytes());
    hash.as_ref()[..20].iter().map(|byte| format!("{byte:02x}")).collect()
}
