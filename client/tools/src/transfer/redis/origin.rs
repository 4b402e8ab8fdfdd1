//! The kinds of sources that a [`Copier`](super::Copier) can read.

use client_core::api::cluster::Cluster;
use client_core::error::Error;

use super::extras::Extras;
use super::link::SourceError;
use super::report::{CopyError, Left, Report};
use super::snapshot::RdbFile;
use super::source::Source;
use super::target::Target;
use crate::transfer::assemble::{ItemBuilder, ItemSender};
use crate::transfer::batch::channel;
use crate::transfer::read::{Which, read};
use crate::transfer::record::{Contents, ExtendedItem};
use crate::transfer::rule::WriteRule;
use crate::transfer::write::write_by_rule;
use crate::transfer::written::Written;

/// The source of a copy.
#[derive(Debug)]
#[non_exhaustive]
pub enum Origin {
    /// A Redis server, or all primaries of a Redis Cluster.
    Redis(Box<Source>),
    /// An RDB file.
    File(RdbFile),
    /// A memcached server.
    Memcached {
        /// A client for the server.
        server: Cluster,
        /// The server's address, by which a later copy recognizes the source.
        name: String,
        /// The items to copy.
        which: Which,
    },
}

impl Origin {
    /// Returns the names by which an earlier copy may have recorded this source. The first is the
    /// one to record.
    pub(super) fn names(&self) -> Vec<String> {
        match self {
            Origin::Redis(source) => source.names.clone(),
            Origin::File(file) => vec![file.name.clone()],
            Origin::Memcached { name, .. } => vec![name.clone()],
        }
    }

    /// Returns the database to copy, or `None` if all are copied.
    pub(super) fn only_db(&self) -> Option<u8> {
        match self {
            Origin::Redis(source) => source.only_db(),
            Origin::File(_) => None,
            Origin::Memcached { .. } => Some(0),
        }
    }

    pub(super) fn is_cache(&self) -> bool {
        matches!(self, Origin::Memcached { .. })
    }

    /// Returns whether the cluster should have no keys that this source lacks.
    pub(super) fn has_all_keys(&self) -> bool {
        match self {
            Origin::Redis(source) => source.has_all_slots(),
            Origin::File(_) => true,
            Origin::Memcached { .. } => false,
        }
    }

    /// Sends the items that belong in `to` to `out`.
    pub(super) async fn read(
        &mut self,
        to: &Target,
        mut out: ItemSender,
    ) -> Result<Extras, CopyError> {
        let (server, which) = match self {
            Origin::Redis(source) => return Ok(source.read(to, out).await?),
            Origin::File(file) => return file.read(to, out).await,
            Origin::Memcached { .. } if !to.filter.selects_database(0) => {
                return Ok(Extras::default());
            }
            Origin::Memcached { server, which, .. } => (server, which.clone()),
        };
        let (entries, mut batches) = channel();
        let converting = async move {
            while let Some(mut batch) = batches.recv().await.filter(|_| out.is_open()) {
                batch.retain(|entry| to.filter.selects(0, &entry.key));
                for mut head in batch.into_iter().map(ExtendedItem::from) {
                    let value = std::mem::replace(&mut head.contents, Contents::String(Vec::new()));
                    let mut item = ItemBuilder::new(value.item_type(), out.purpose);
                    item.add(value)?;
                    if let Some(item) = item.finish(head)? {
                        out.put(item).await;
                    }
                }
                out.flush().await;
            }
            Ok::<_, Error>(())
        };
        let (unread, converted) = tokio::join!(read(server, which, entries), converting);
        converted?;
        unread.map(|_| Extras::default()).map_err(|error| unreadable(&error))
    }

    /// Stores the items and libraries that belong in `to`. `note` is called for each item that is
    /// sent.
    pub(super) async fn store(
        &mut self,
        to: &Target,
        rule: &WriteRule,
        mut note: impl FnMut(&ExtendedItem),
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        let (server, which) = match self {
            Origin::Redis(source) => return source.store(to, rule, note, progress).await,
            Origin::File(file) => return file.store(to, rule, note, progress).await,
            Origin::Memcached { .. } if !to.filter.selects_database(0) => {
                return Ok(Report::new(Written::default(), 0, Left::default()));
            }
            Origin::Memcached { server, which, .. } => (server, which.clone()),
        };
        let (entries, mut batches) = channel();
        let (out, noted) = channel();
        let noting = async move {
            while let Some(mut batch) = batches.recv().await {
                batch.retain(|entry| to.filter.selects(0, &entry.key));
                batch.iter().for_each(|entry| note(&ExtendedItem::new(0, entry.key.clone())));
                if out.send(batch).await.is_err() {
                    break;
                }
            }
        };
        let writing = write_by_rule(&to.cluster, noted, rule, progress);
        let (unread, (), written) = tokio::join!(read(server, which, entries), noting, writing);
        // A write error also makes the reader fail, so report the write error first.
        let (mut written, evicted) = written?;
        written.add(unread.map_err(|error| unreadable(&error))?);
        Ok(Report::new(written, evicted, Left::default()))
    }
}

fn unreadable(error: &Error) -> CopyError {
    SourceError::Connection(error.to_string()).into()
}
