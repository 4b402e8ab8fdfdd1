//! Emulates the replies of Redis Sentinel, the service that tells clients which server is the
//! master.
//!
//! A load balancer acts as the sentinel. The master and the replicas that it reports (see
//! [`Shard`]) only tell clients where to connect, and are unrelated to the Raft roles.

use std::net::SocketAddr;

use model::commands::{REDIS_VERSION, error_quoting, wrong_arity};
use model::transaction::Reply;

use super::shard::{Shard, node_id};

const NO_SUCH_MASTER: Reply = Reply::static_error("ERR No such master with that name");

const NOT_MANAGED: Reply = Reply::static_error(
    "ERR a load balancer is not managed by SENTINEL: stop it to move its clients to another one",
);

/// The supported subcommands and their argument counts. The only possible argument is the master's
/// name.
const SUBCOMMANDS: [(&str, usize); 12] = [
    ("ckquorum", 1),
    ("get-master-addr-by-name", 1),
    ("get-primary-addr-by-name", 1),
    ("help", 0),
    ("master", 1),
    ("masters", 0),
    ("myid", 0),
    ("primaries", 0),
    ("primary", 1),
    ("replicas", 1),
    ("sentinels", 1),
    ("slaves", 1),
];

/// A sentinel's view of the topology.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SentinelView {
    /// The name by which clients ask for the master.
    pub name: String,
    /// The sentinel's own address.
    pub own: SocketAddr,
    /// The master and replicas to which clients should connect.
    pub shard: Shard,
    /// Whether the sentinel closes all connections except those of subscribers, so that clients ask
    /// another sentinel.
    pub rejects_clients: bool,
    /// The other sentinels.
    pub others: Vec<SocketAddr>,
}

impl SentinelView {
    /// Returns the reply to `SENTINEL subcommand [name]`.
    pub fn reply(&self, subcommand: &[u8], arguments: &[&[u8]]) -> Reply {
        let lower = String::from_utf8_lossy(subcommand).to_ascii_lowercase();
        match (SUBCOMMANDS.iter().find(|(name, _)| *name == lower), &*lower) {
            (Some((_, count)), _) if *count == arguments.len() => {}
            (Some(_), _) => return wrong_arity(&format!("sentinel|{lower}")),
            (None, "config" | "failover" | "monitor" | "remove" | "reset" | "set") => {
                return NOT_MANAGED;
            }
            (None, _) => {
                return error_quoting(
                    "ERR unknown subcommand '",
                    subcommand,
                    "'. Try SENTINEL HELP.",
                );
            }
        }
        let is_known = arguments.iter().all(|name| *name == self.name.as_bytes());
        let usage = |(name, count): (&str, usize)| {
            Reply::Status((name.to_uppercase() + &" <master-name>".repeat(count)).into())
        };
        // Valkey also accepts "primary" in place of "master".
        match &*lower.replace("primaries", "masters").replace("primary", "master") {
            "get-master-addr-by-name" if !is_known || self.shard.is_down => Reply::NilArray,
            _ if !is_known => NO_SUCH_MASTER,
            "get-master-addr-by-name" => {
                Reply::Array(ip_and_port(self.shard.master).map(Reply::bulk).into())
            }
            "master" => self.master(),
            "masters" => Reply::Array(vec![self.master()]),
            "sentinels" => {
                let each = |at: &SocketAddr| instance(&node_id(*at), *at, "sentinel", &[]);
                Reply::Array(self.others.iter().map(each).collect())
            }
            "replicas" | "slaves" => {
                Reply::Array(self.shard.replicas.iter().map(|at| self.replica(*at)).collect())
            }
            "myid" => Reply::bulk(node_id(self.own)),
            "ckquorum" if self.shard.is_down => {
                Reply::static_error("NOQUORUM this load balancer reaches no leader")
            }
            "ckquorum" => {
                let count = self.others.len() + 1;
                let rest = "Quorum and failover authorization can be reached";
                Reply::Status(format!("OK {count} usable Sentinels. {rest}").into())
            }
            _ => Reply::Array(SUBCOMMANDS.map(usage).into()),
        }
    }

    fn master(&self) -> Reply {
        let more = [
            ("role-reported", "master"),
            ("config-epoch", &self.shard.epoch.to_string()),
            ("num-slaves", &self.shard.replicas.len().to_string()),
            ("num-other-sentinels", &self.others.len().to_string()),
            ("quorum", "1"),
        ];
        let flags = if self.shard.is_down { "s_down,master" } else { "master" };
        instance(&self.name, self.shard.master, flags, &more)
    }

    fn replica(&self, address: SocketAddr) -> Reply {
        let [host, port] = ip_and_port(self.shard.master);
        let more = [
            ("role-reported", "slave"),
            ("master-link-down-time", "0"),
            ("master-link-status", "ok"),
            ("master-host", &host),
            ("master-port", &port),
            ("slave-priority", "100"),
            ("slave-repl-offset", "0"),
            ("replica-announced", "1"),
        ];
        let flags = if self.shard.is_down { "s_down,slave" } else { "slave" };
        instance(&address.to_string(), address, flags, &more)
    }

    /// Returns the reply to `INFO [section ...]`.
    pub fn info(&self, sections: &[&[u8]]) -> Reply {
        let SentinelView { name, own, shard, .. } = self;
        let server = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\n\
             tcp_port:{}\r\n",
            node_id(*own),
            own.port()
        );
        let sentinel = format!(
            "# Sentinel\r\nsentinel_masters:1\r\nsentinel_tilt:0\r\n\
             master0:name={name},status={},address={},slaves={},sentinels={}\r\n",
            if self.shard.is_down { "sdown" } else { "ok" },
            ip_and_port(shard.master).join(":"),
            shard.replicas.len(),
            self.others.len() + 1
        );
        let is_requested =
            |name: &str| sections.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all =
            sections.is_empty() || ["all", "default", "everything"].into_iter().any(is_requested);
        let all = [("server", server), ("sentinel", sentinel)].into_iter();
        let wanted = all.filter(|(name, _)| wants_all || is_requested(name)).map(|(_, text)| text);
        Reply::Text(wanted.collect::<Vec<_>>().join("\r\n").into())
    }

    /// Returns the channel and message of each event to publish for the changes since the view
    /// `old`.
    pub fn events_since(&self, old: &SentinelView) -> Vec<(&'static str, String)> {
        let name = &self.name;
        let master = ip_and_port(self.shard.master).join(" ");
        let switch = (old.shard.master != self.shard.master).then(|| {
            (
                "+switch-master",
                format!("{name} {} {master}", ip_and_port(old.shard.master).join(" ")),
            )
        });
        // This event makes Lettuce subscribe to sentinels that were down when it started.
        let joined = self.others.iter().filter(|at| !old.others.contains(at)).map(|at| {
            let address = ip_and_port(*at).join(" ");
            ("+sentinel", format!("sentinel {} {address} @ {name} {master}", node_id(*at)))
        });
        // These events make clients that read from replicas refresh their list of replicas.
        let of_replica = |channel, at: &SocketAddr| {
            (channel, format!("slave {at} {} @ {name} {master}", ip_and_port(*at).join(" ")))
        };
        let [before, now] = [old, self].map(|view| &view.shard.replicas);
        let added = now.difference(before).map(|at| of_replica("+slave", at));
        let lost = before.difference(now).filter(|at| **at != self.shard.master);
        let lost = lost.map(|at| of_replica("+sdown", at));
        switch.into_iter().chain(joined).chain(added).chain(lost).collect()
    }
}

fn ip_and_port(address: SocketAddr) -> [String; 2] {
    [address.ip().to_string(), address.port().to_string()]
}

/// Builds the map that describes one master, replica or sentinel, followed by the fields `more`.
fn instance(name: &str, address: SocketAddr, flags: &str, more: &[(&str, &str)]) -> Reply {
    let [ip, port] = ip_and_port(address);
    let first = [
        ("name", name),
        ("ip", &ip),
        ("port", &port),
        ("runid", &node_id(address)),
        ("flags", flags),
    ];
    let fields = first.iter().chain(more);
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect())
}
