//! Follows the failovers of a Redis Cluster, and detects that it is being resharded.
//!
//! A failover hands all slots of a primary to one of its replicas, which continues the same
//! replication history. The feed then simply continues there.
//!
//! Resharding makes following fail. It moves a key by writing it on one primary and deleting it on
//! another, and nothing orders those two writes across the two replication streams.
//!
//! Only a node's statement about itself is trusted. What it reports about other nodes may be
//! outdated, and merely suggests which node to ask.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::feed::Feed;
use super::shared::{Event, Shared};
use crate::transfer::redis::cluster::{Node, Primary, SlotFilter, Topology};
use crate::transfer::redis::link::{SourceError, Url};
use crate::transfer::redis::report::CopyError;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for one node's reply. It is short, so that a frozen node does not delay
/// finding its successor.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the nodes may take to agree on their primaries, for example after a failover.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Finds the node that owns the slots of one feed.
pub(super) struct Locator<'a> {
    shared: &'a Shared,
    feed: &'a Feed,
    /// The nodes of the Redis Cluster, as the primary last listed them.
    nodes: Vec<Url>,
}

impl<'a> Locator<'a> {
    pub(super) fn new(shared: &'a Shared, feed: &'a Feed) -> Self {
        Locator { shared, feed, nodes: shared.feeds.iter().map(Feed::primary).collect() }
    }

    /// Directs the feed to the current owner of its slots. Fails with a connection error if no
    /// reachable node owns them.
    pub(super) async fn update_primary(&mut self) -> Result<(), CopyError> {
        let Some(owner) = self.find_owner().await? else {
            let why = "it does not reply as a primary, and no replica has taken over";
            return Err(SourceError::Connection(why.to_owned()).into());
        };
        if owner != self.feed.primary() {
            self.shared.emit(Event::FailedOver(owner.clone()));
            self.feed.state.send_modify(|state| state.primary = owner);
        }
        Ok(())
    }

    /// Fails with a connection error once another node has taken over the feed's slots, and with
    /// another error if the slots are being divided differently.
    pub(super) async fn watch(&mut self) -> Result<Infallible, CopyError> {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.find_owner().await?.is_some_and(|owner| owner != self.feed.primary()) {
                return Err(SourceError::Connection("it is no longer a primary".to_owned()).into());
            }
        }
    }

    async fn find_owner(&mut self) -> Result<Option<Url>, CopyError> {
        let primary = self.feed.primary();
        if self.is_owner(&primary).await? {
            return Ok(Some(primary));
        }
        for url in self.nodes.clone() {
            if url == primary {
                continue;
            }
            let nodes = self.nodes_known_to(&url).await;
            if let Some(named) = nodes.into_iter().find(|it| self.feed.slots.overlaps(&it.slots))
                && named.url != primary
                && self.is_owner(&named.url).await?
            {
                return Ok(Some(named.url));
            }
        }
        Ok(None)
    }

    /// Returns whether the node at `url` claims exactly the feed's slots. Fails if it claims other
    /// slots, or is moving any.
    async fn is_owner(&mut self, url: &Url) -> Result<bool, CopyError> {
        let nodes = self.nodes_known_to(url).await;
        let Some(own) = nodes.iter().find(|it| it.is_myself && !it.slots.is_empty()) else {
            return Ok(false);
        };
        if own.is_moving_slots || SlotFilter::of(&own.slots) != self.feed.slots {
            return Err(resharded(url));
        }
        self.nodes = nodes.into_iter().map(|node| node.url).collect();
        Ok(true)
    }

    /// Returns the nodes that the node at `url` lists, or none if it does not reply.
    async fn nodes_known_to(&self, url: &Url) -> Vec<Node> {
        let listed = timeout(NODE_TIMEOUT, self.feed.nodes_known_to(url)).await;
        listed.ok().and_then(Result::ok).unwrap_or_default()
    }
}

/// Checks that all primaries of a Redis Cluster agree that the feeds are its primaries. A primary
/// that is cut off from the others still claims its slots, although clients may use its successor.
pub(super) async fn confirm_primaries(feeds: &[Feed]) -> Result<(), CopyError> {
    let Some(first) = feeds.first().filter(|feed| feed.is_in_cluster) else { return Ok(()) };
    let is_followed = |primary: &Primary| {
        let slots = SlotFilter::of(&primary.slots);
        feeds.iter().any(|feed| feed.primary() == primary.url && feed.slots == slots)
    };
    let deadline = Instant::now() + AGREEMENT_TIMEOUT;
    loop {
        let why = match Topology::of(&first.primary(), &first.access).await {
            Ok(now) if now.primaries.iter().all(is_followed) => return Ok(()),
            Ok(_) => "its slots belong to other nodes".to_owned(),
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(CopyError::Unfit(format!(
                "cannot confirm that all primaries of the Redis Cluster were followed: {why}"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a primary replicates the command `name` only while it is moving slots.
pub(super) fn is_about_slots(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"cluster") || name.eq_ignore_ascii_case(b"trimslots")
}

/// Returns the error for a resharding that involves the node at `url`.
pub(super) fn resharded(url: &Url) -> CopyError {
    CopyError::Unfit(format!(
        "the Redis Cluster is moving slots to or from {url}, which --follow cannot follow: let the \
         resharding finish first"
    ))
}
