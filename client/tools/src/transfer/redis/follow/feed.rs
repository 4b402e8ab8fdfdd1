//! A *feed* is the stream of writes to some hash slots of the source. It comes from a single server,
//! or from the primary that currently owns those slots in a Redis Cluster.

use std::sync::Mutex;

use base::os::sync::locked;
use client_core::connection::access::Access;
use model::commands::replication::Skipped;
use tokio::sync::watch;

use super::backlog::Backlog;
use crate::transfer::redis::cluster::{Node, Primary, SlotFilter, list_nodes};
use crate::transfer::redis::info::Info;
use crate::transfer::redis::link::{Link, Reply, SourceError, Url};
use crate::transfer::redis::report::CopyError;

#[derive(Debug)]
pub(super) struct Feed {
    pub(super) slots: SlotFilter,
    /// Whether the source is a Redis Cluster, in which the primary can change.
    pub(super) is_in_cluster: bool,
    pub(super) access: Access,
    pub(super) backlog: Backlog,
    /// The primary's data that the destinations do not have, because they cannot hold them.
    pub(super) skipped: Mutex<Skipped>,
    pub(super) state: watch::Sender<FeedState>,
    /// A connection for periodic queries, and the node that it leads to.
    idle_link: Mutex<Option<(Url, Link)>>,
}

/// A feed's progress.
#[derive(Clone, Debug)]
pub(super) struct FeedState {
    pub(super) primary: Url,
    /// The Redis replication id that the offsets belong to.
    pub(super) replication_id: Option<String>,
    /// The number of the last snapshot that Redis has announced, or 0.
    pub(super) last_snapshot: u32,
    /// The number of the last snapshot that the destinations have loaded, and the offset up to which
    /// they have applied the commands that follow it.
    pub(super) loaded: Option<(u32, u64)>,
    /// The replication offset of the last command that must have come from a client, or of the last
    /// snapshot if that is later. Deletions do not count, because Redis also sends them when keys
    /// expire.
    pub(super) last_write: u64,
    /// The longest period during which writes could not be received.
    pub(super) longest_gap_ms: u64,
}

impl FeedState {
    /// Returns the offset up to which the destinations have applied everything, or `None` until the
    /// last snapshot is loaded. The offsets after an earlier snapshot are not comparable, because a
    /// failover may have discarded some of those writes.
    pub(super) fn applied(&self) -> Option<u64> {
        self.loaded.filter(|(number, _)| *number == self.last_snapshot).map(|(_, offset)| offset)
    }
}

impl Feed {
    pub(super) fn new(primary: Primary, access: Access, is_in_cluster: bool) -> Feed {
        let state = FeedState {
            primary: primary.url,
            replication_id: None,
            last_snapshot: 0,
            loaded: None,
            last_write: 0,
            longest_gap_ms: 0,
        };
        Feed {
            slots: SlotFilter::of(&primary.slots),
            is_in_cluster,
            access,
            backlog: Backlog::default(),
            skipped: Mutex::default(),
            state: watch::Sender::new(state),
            idle_link: Mutex::default(),
        }
    }

    pub(super) fn primary(&self) -> Url {
        self.state.borrow().primary.clone()
    }

    /// Opens a new connection to the primary.
    pub(super) async fn connect(&self) -> Result<Link, SourceError> {
        Link::open(&self.primary(), self.access.clone()).await
    }

    /// Requests a section of `INFO` from the primary.
    pub(super) async fn info(&self, section: &[u8]) -> Result<Info, SourceError> {
        let url = self.primary();
        let mut link = self.reuse_link(&url).await?;
        let info = Info::fetch(&mut link, &[section]).await?;
        *locked(&self.idle_link) = Some((url, link));
        Ok(info)
    }

    /// Requests `CLUSTER NODES` from the node at `url`.
    pub(super) async fn nodes_known_to(&self, url: &Url) -> Result<Vec<Node>, SourceError> {
        let mut link = self.reuse_link(url).await?;
        let nodes = list_nodes(&mut link, url).await?;
        *locked(&self.idle_link) = Some((url.clone(), link));
        Ok(nodes)
    }

    async fn reuse_link(&self, url: &Url) -> Result<Link, SourceError> {
        let idle = locked(&self.idle_link).take();
        match idle {
            Some((to, link)) if to == *url => Ok(link),
            _ => Link::open(url, self.access.clone()).await,
        }
    }

    /// Adds the primary's address to `error` if the source has several nodes.
    pub(super) fn named(&self, error: SourceError) -> SourceError {
        let at = |why| format!("at its primary {}: {why}", self.primary());
        match error {
            SourceError::Connection(why) if self.is_in_cluster => SourceError::Connection(at(why)),
            SourceError::Refused(why) if self.is_in_cluster => SourceError::Refused(at(why)),
            error => error,
        }
    }
}

/// Checks that the server is a primary, because only a primary can confirm that no write is missing.
pub(super) fn check_primary(info: &Info) -> Result<(), CopyError> {
    if info.is_replica() {
        let [host, port] = ["master_host", "master_port"].map(|it| info.field(it).unwrap_or("?"));
        let why = format!("the Redis is a replica: follow its primary, {host}:{port}");
        return Err(CopyError::Unfit(why));
    }
    Ok(info.check_current()?)
}

pub(super) fn keys_in(info: &Info, db: u8) -> u64 {
    info.count(&format!("db{db}"), "keys")
}

pub(super) fn offset_in(info: &Info) -> Result<u64, SourceError> {
    let offset = info.field("master_replid").and(info.number("master_repl_offset"));
    offset.ok_or_else(|| Reply::Nil.unexpected("INFO"))
}
