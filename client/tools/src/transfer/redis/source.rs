//! A running source: one Redis server, or all primaries of a Redis Cluster.

use std::time::Instant;

use client_core::api::cluster::Cluster;
use client_core::connection::access::Access;

use super::check::{Forecast, compare_settings};
use super::cluster::{Primary, SlotFilter, Topology};
use super::compare::Comparer;
use super::extra_keys::ExtraKeys;
use super::extras::Extras;
use super::info::Info;
use super::libraries::Libraries;
use super::link::{Link, SourceError, Url};
use super::reader::{ReadCounts, Reader};
use super::report::{CopyError, Report};
use super::target::Target;
use super::unsupported;
use crate::transfer::assemble::{ItemSender, Purpose};
use crate::transfer::record::ExtendedItem;
use crate::transfer::rule::WriteRule;

/// Open, logged-in connections to the Redis servers to copy from.
#[derive(Debug)]
pub struct Source {
    /// At least one server.
    servers: Vec<Server>,
    /// The addresses of all servers that hold this data, including the replicas in a Redis Cluster.
    pub(super) names: Vec<String>,
    /// The URL through which the source was opened.
    url: Url,
    access: Access,
    is_whole_cluster: bool,
    opened: Instant,
    pub(super) extra_keys: ExtraKeys,
}

#[derive(Debug)]
struct Server {
    primary: Primary,
    reader: Reader,
}

impl Server {
    async fn open(primary: Primary, access: &Access) -> Result<Server, SourceError> {
        let link = Link::open(&primary.url, access.clone()).await?;
        Ok(Server { reader: Reader::new(link, primary.url.db).await?, primary })
    }

    /// Directs the reader to the keys that belong in `to`. Returns whether there may be any.
    fn select(&mut self, to: &Target) -> bool {
        self.reader.filter = SlotFilter::clone(&to.filter);
        to.filter.overlaps(&self.primary.slots)
    }

    /// Returns a message if the server counts more keys without a TTL than it has listed. `counted`
    /// is its count before it was read, which is reliable only if `is_steady` is set.
    fn hidden_keys(&self, read: &ReadCounts, counted: u64, is_steady: bool) -> Option<String> {
        let listed = read.persistent + read.skipped;
        (is_steady && listed < counted).then(|| {
            format!(
                "the Redis at {} lists only {listed} of {counted} keys without a TTL: log in as a \
                 user who can see all keys",
                self.primary.url
            )
        })
    }
}

impl Source {
    /// Connects, logs in and finds the databases that have keys. Credentials in the URL take
    /// precedence over those in `access`.
    ///
    /// # Errors
    /// Fails if the server cannot be reached, refuses access, or may have outdated data.
    pub async fn open(url: &Url, access: Access) -> Result<Self, SourceError> {
        Ok(Source {
            servers: vec![Server::open(Primary::standalone(url.clone()), &access).await?],
            names: vec![url.to_string()],
            url: url.clone(),
            access,
            is_whole_cluster: false,
            opened: Instant::now(),
            extra_keys: ExtraKeys::default(),
        })
    }

    /// Extends a source that is a node of a Redis Cluster to all of that cluster's primaries. Any
    /// other source is returned unchanged.
    ///
    /// # Errors
    /// Fails if a primary cannot be read, a slot has no owner or is being moved, or the primaries
    /// disagree about the slots. A copy could miss keys in those cases.
    pub async fn with_all_primaries(self) -> Result<Self, SourceError> {
        if !self.is_cluster_node() {
            return Ok(self);
        }
        let Topology { primaries, names } = Topology::of(&self.url, &self.access).await?;
        let mut servers = Vec::new();
        for primary in primaries {
            servers.push(Server::open(primary, &self.access).await?);
        }
        Ok(Source { servers, names, is_whole_cluster: true, ..self })
    }

    /// Sets how [`Source::copy`] handles keys that exist only in the cluster.
    ///
    /// Such keys are always ignored if the copy keeps existing items or the source is a single node
    /// of a Redis Cluster.
    #[must_use]
    pub fn with_extra_keys(self, extra_keys: ExtraKeys) -> Self {
        Source { extra_keys, ..self }
    }

    /// Returns the number of keys of all types, if the servers report it.
    pub fn keys(&self) -> Option<u64> {
        self.servers.iter().map(|server| server.reader.keys).sum()
    }

    /// Returns whether the server is a node of a Redis Cluster, and therefore has only some of the
    /// keys.
    pub fn is_cluster_node(&self) -> bool {
        self.servers[0].reader.info.is_cluster_node()
    }

    pub(super) fn only_db(&self) -> Option<u8> {
        self.url.db
    }

    pub(super) fn has_all_slots(&self) -> bool {
        self.is_whole_cluster || !self.is_cluster_node()
    }

    pub(super) fn skip_unsupported(&mut self, skips: bool) {
        self.servers.iter_mut().for_each(|server| server.reader.skips_unsupported = skips);
    }

    /// Forgets the keys that have been read so far, so that the counts cover only the copy.
    pub(super) fn reset_counts(&mut self) {
        self.servers.iter_mut().for_each(|server| server.reader.counts = ReadCounts::default());
    }

    /// Sends the items that belong in `to` to `out`.
    pub(super) async fn read(
        &mut self,
        to: &Target,
        mut out: ItemSender,
    ) -> Result<Extras, SourceError> {
        let mut extras = Extras::default();
        for server in &mut self.servers {
            // Every shard needs all libraries, even those of a primary that has no keys for it.
            extras.libraries.merge(Libraries::of_redis(&mut server.reader).await?);
            unsupported::find_search_indexes(&mut server.reader.link, &mut extras.left).await?;
            if server.select(to) {
                extras.left.merge(server.reader.read(to.limit, &mut out).await?);
            }
        }
        Ok(extras)
    }

    pub(super) async fn store(
        &mut self,
        to: &Target,
        rule: &WriteRule,
        note: impl FnMut(&ExtendedItem),
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        let (out, wholes) = ItemSender::new(Purpose::Copy);
        let mut libraries = Libraries::default();
        let reading = async {
            let extras = self.read(to, out).await?;
            libraries = extras.libraries;
            Ok(extras.left)
        };
        let mut report =
            Report::of_copy(reading, wholes, &to.cluster, rule, note, progress).await?;
        libraries.store(&to.cluster, rule.keep, &mut report).await?;
        Ok(report)
    }

    /// Checks a copy in which all listed keys were copied. Returns a message if the copy is
    /// nevertheless outdated, because clients wrote during it, or incomplete, because the user
    /// cannot list all keys or keys have moved between primaries.
    ///
    /// If `keep` is set, the cluster's items take precedence and are therefore not compared.
    pub(super) async fn verify_copy(
        &mut self,
        targets: &[Target],
        keep: bool,
    ) -> Result<Option<String>, CopyError> {
        // A key that moved between primaries during the copy may have been missed on both.
        if self.is_whole_cluster {
            let now = Topology::of(&self.url, &self.access).await;
            if !now
                .is_ok_and(|now| now.primaries.iter().eq(self.servers.iter().map(|it| &it.primary)))
            {
                let why = "the Redis Cluster has moved slots or changed a primary during the copy, \
                           so keys may be missing: repeat this command";
                return Ok(Some(why.to_owned()));
            }
        }
        let advice = match self.has_all_slots() {
            true => "Stop them, or use --follow",
            false => "Stop them, and repeat this command",
        };
        for server in &mut self.servers {
            let before = server.reader.info.clone();
            let counted = server.reader.min_persistent_keys();
            let read = std::mem::take(&mut server.reader.counts);

            // If Redis may have been written to since it was opened, compare both sides. That finds
            // new and changed keys. Deleted keys show up only as a lower number of items.
            server.reader.refresh().await?;
            let is_unchanged = server.reader.info.is_unchanged_since(&before);
            if !keep && !is_unchanged {
                let mut items = 0;
                let mut difference = None;
                for to in targets {
                    if difference.is_none() && server.select(to) {
                        let comparer = Comparer::for_copy(to, before.skew_ms());
                        let comparison = comparer.run(&mut server.reader).await?;
                        items += comparison.items;
                        difference = comparison.examples.into_iter().next();
                    }
                }
                let min_items = read.outliving(self.opened.elapsed().as_millis());
                let deleted = (items < min_items).then(|| "keys were deleted".to_owned());
                if let Some(what) = difference.or(deleted) {
                    return Ok(Some(format!(
                        "clients have written during the copy, so the copy is not current: {what}. \
                         {advice}"
                    )));
                }
            }
            let is_steady = is_unchanged || !keep && counted == server.reader.min_persistent_keys();
            if let Some(hidden) = server.hidden_keys(&read, counted, is_steady) {
                return Ok(Some(hidden));
            }
        }
        Ok(None)
    }

    /// Fetches `INFO all` from each server.
    pub(super) async fn usage(&mut self) -> Result<Vec<Info>, SourceError> {
        let mut usage = Vec::new();
        for server in &mut self.servers {
            usage.push(Info::fetch(&mut server.reader.link, &[b"all"]).await?);
        }
        Ok(usage)
    }

    /// Adds the problems and notes that concern the servers rather than their keys. All keys must
    /// have been read.
    pub(super) async fn check_servers(
        &mut self,
        usage: &[Info],
        to: &Cluster,
        forecast: &mut Forecast,
    ) -> Result<(), CopyError> {
        forecast.add_usage(usage);
        for (server, info) in self.servers.iter_mut().zip(usage) {
            compare_settings(&mut server.reader.link, info, to, forecast).await?;
            let before = server.reader.info.clone();
            let counted = server.reader.min_persistent_keys();
            let read = std::mem::take(&mut server.reader.counts);
            server.reader.refresh().await?;
            let is_steady = server.reader.info.is_unchanged_since(&before);
            forecast.problems.extend(server.hidden_keys(&read, counted, is_steady));
        }
        forecast.remove_duplicates();
        Ok(())
    }
}
