//! Watches, which deliver the changes to the keys under a prefix in order, exactly once and without
//! gaps.
//!
//! A [`Watch`] is a stream of these changes. It continues across lost connections and leader
//! changes.
//!
//! ```no_run
//! use store_client::Cluster;
//! use store_client::watch::{Update, WatchError, WatchOptions};
//!
//! async fn follow(store: &Cluster) -> Result<(), WatchError> {
//!     let mut watch = store.watch("jobs/", WatchOptions::list()).await?;
//!     while let Some(update) = watch.next().await {
//!         match update? {
//!             Update::Items(snapshot) => println!("{} jobs", snapshot.items().len()),
//!             Update::Events(events) => {
//!                 for event in events {
//!                     println!("{} {} {}", event.id, event.kind, event.key.escape_ascii());
//!                 }
//!             }
//!             Update::Stalled(why) => eprintln!("still trying: {why}"),
//!             _ => {}
//!         }
//!     }
//!     Ok(())
//! }
//! ```
//!
//! A [`Mirror`] applies the changes to a local copy in the background.
//!
//! ```no_run
//! # async fn example(store: store_client::Cluster) -> Result<(), Box<dyn std::error::Error>> {
//! let mut config = store.mirror("config/").await?;
//! loop {
//!     println!("{:?}", config.get("config/color"));
//!     config.changed().await;
//! }
//! # }
//! ```
//!
//! A watch may lag behind the cluster, so it does not provide linearizable reads. Use
//! [`Mirror::sync`] if you need them.

mod error;
mod event;
mod follower;
mod mirror;
mod options;
mod snapshot;
mod stream;
#[cfg(test)]
mod tests;
mod update;

use bytes::Bytes;
use model::request::watch::{ListItems, Page};

use super::cluster::Cluster;
use follower::Source;

pub use error::WatchError;
pub use event::{Event, EventId, EventKind, ParseEventIdError};
pub use mirror::Mirror;
pub use options::WatchOptions;
pub use snapshot::Snapshot;
pub use stream::Watch;
pub use update::{Bookmark, Update};

impl Cluster {
    /// Starts watching the keys that begin with `prefix`, which may be empty. The watch uses its
    /// own connection, so it does not delay other requests.
    ///
    /// With [`WatchOptions::now`], the watch starts at some point during this call and sees all
    /// later writes.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable, does not support watches, keeps no event history, or is
    /// not the cluster named by `WatchOptions::of_cluster`, or if the prefix is too long. Later
    /// errors are delivered through the stream.
    pub async fn watch(
        &self,
        prefix: impl AsRef<[u8]>,
        options: WatchOptions,
    ) -> Result<Watch, WatchError> {
        Watch::begin(self, prefix.as_ref(), options).await
    }

    /// Copies the items whose keys begin with `prefix`, and keeps the copy up to date in a
    /// background task.
    ///
    /// # Errors
    /// Fails if the items cannot be listed.
    pub async fn mirror(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror, WatchError> {
        self.mirror_in_database(0, prefix).await
    }

    /// Like [`mirror`](Self::mirror), but for database `db`, from 0 to 255.
    ///
    /// # Errors
    /// Fails if the items cannot be listed.
    pub async fn mirror_in_database(
        &self,
        db: u8,
        prefix: impl AsRef<[u8]>,
    ) -> Result<Mirror, WatchError> {
        Mirror::begin(self, db, prefix.as_ref()).await
    }

    /// Returns a page of the keys, of any type, that begin with `prefix` and sort after `after`, in
    /// byte order.
    #[doc(hidden)]
    pub async fn keys_after(
        &self,
        db: u8,
        prefix: &[u8],
        after: Option<Bytes>,
    ) -> Result<Page, WatchError> {
        let list = ListItems { after, skips_values: true, ..ListItems::default() };
        Source::new(self.clone(), db, prefix)?.list(list).await
    }
}
