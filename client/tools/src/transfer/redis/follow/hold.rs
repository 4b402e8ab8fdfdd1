//! Suspends expiry in a cluster that follows a Redis server, and restores it after a crash.
//!
//! While the cluster follows a Redis server, its expiry times are *held*, which means that nothing
//! expires in the cluster by itself. The follower stores a *mark* with its id in the cluster to
//! show that it is responsible for the held times. It renews the mark every second and with every
//! transaction. Each shard of a deployment has its own mark.
//!
//! If the follower dies, `repair` takes over the mark and releases the expiry times. If the
//! follower was only frozen and later resumes, its next renewal fails. The transaction that
//! contains the renewal fails too, so the follower cannot apply its backlog after the repair.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Op, Reply, Transaction, TransactionError};
use client_core::error::Error;
use futures_util::future::{join_all, select_all};
use model::commands::{HELD_BY_OTHER, HOLD_LEASE, RELEASE_EXPIRIES};
use model::item::ItemType;
use tokio::time::{Instant, sleep};

use super::deployment::Deployment;
use crate::transfer::listing::{KeyScan, last_database};
use crate::transfer::redis::info::count_in;
use crate::transfer::redis::report::CopyError;
use crate::transfer::redis::target::if_supported;

const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// One process's claim to the mark on a range of databases.
#[derive(Debug)]
pub(super) struct Hold {
    cluster: Cluster,
    databases: RangeInclusive<u8>,
    id: i64,
    /// Whether this holder has set the mark. This stays false if the user is not permitted to
    /// set it.
    is_marked: AtomicBool,
}

impl Hold {
    pub(super) fn new(cluster: &Cluster, databases: RangeInclusive<u8>) -> Hold {
        Hold { cluster: cluster.clone(), databases, id: rand::random(), is_marked: false.into() }
    }

    /// Sets the mark. If another holder has it, this waits long enough to see whether that holder
    /// is still alive.
    pub(super) async fn acquire(&self) -> Result<(), CopyError> {
        self.acquire_by(Instant::now() + HOLD_LEASE + RENEW_INTERVAL).await
    }

    async fn acquire_by(&self, deadline: Instant) -> Result<(), CopyError> {
        loop {
            let is_last = Instant::now() >= deadline;
            match self.send("take").await {
                Err(CopyError::Unfit(_)) if !is_last => sleep(RENEW_INTERVAL / 4).await,
                Err(CopyError::Store(error)) => return if_supported::<()>(Err(error)).map(drop),
                taken => return taken.map(|()| self.is_marked.store(true, Ordering::Relaxed)),
            }
        }
    }

    /// Returns an operation that renews the mark, or `None` if no mark was set. If the mark has
    /// been lost, the operation fails, and so does the transaction that contains it.
    pub(super) fn renewal(&self) -> Option<Op> {
        self.is_marked.load(Ordering::Relaxed).then(|| self.operation("renew"))
    }

    /// Renews the mark until it is lost, and then returns the error.
    async fn renew_until_lost(&self) -> CopyError {
        loop {
            sleep(RENEW_INTERVAL).await;
            // Ignore outages here, because the holder's other requests notice them.
            if self.is_marked.load(Ordering::Relaxed)
                && let Err(lost @ CopyError::Unfit(_)) = self.send("renew").await
            {
                return lost;
            }
        }
    }

    /// Removes the mark, if this holder has set it.
    pub(super) async fn end(&self) -> Result<(), CopyError> {
        if self.is_marked.swap(false, Ordering::Relaxed) { self.send("end").await } else { Ok(()) }
    }

    async fn send(&self, verb: &str) -> Result<(), CopyError> {
        let sent = self.cluster.transact(&Transaction::new().then([self.operation(verb)])).await;
        sent.map(drop).map_err(|error| taken_by_other(&error).unwrap_or(error.into()))
    }

    fn operation(&self, verb: &str) -> Op {
        let words = ["move.hold".to_owned(), verb.to_owned(), self.id.to_string()];
        Op::command(words.into_iter().chain(self.databases.clone().map(|db| db.to_string())))
    }
}

/// Runs `work` while renewing the marks of `holds`, and fails if one of them is lost.
pub(super) async fn renew_during<T>(
    holds: &[&Hold],
    work: impl Future<Output = Result<T, CopyError>>,
) -> Result<T, CopyError> {
    let renewals = Vec::from_iter(holds.iter().map(|hold| Box::pin(hold.renew_until_lost())));
    tokio::select! {
        done = work => done,
        (lost, ..) = select_all(renewals) => Err(lost),
    }
}

/// Converts `error` to a `CopyError` if it reports that another holder has the mark.
pub(super) fn taken_by_other(error: &TransactionError) -> Option<CopyError> {
    let TransactionError::Failed(text) = error else { return None };
    let (_code, why) = text.split_once(' ').filter(|_| text.starts_with(HELD_BY_OTHER))?;
    Some(CopyError::Unfit(why.to_owned()))
}

/// Releases the held expiry times that a killed [`Follower`](super::Follower) left behind, so that
/// the items expire again.
///
/// All databases are examined, because a follower from an earlier release leaves no mark.
///
/// # Errors
/// Fails if the cluster cannot be reached or a follower is still running. That follower's databases
/// are left unchanged.
pub async fn repair(cluster: &Cluster) -> Result<(), CopyError> {
    repair_shards(std::slice::from_ref(cluster)).await
}

/// Like [`repair`], but `clusters` may also be all shards of a deployment.
///
/// # Errors
/// Also fails if slots move during the repair, because their keys may have been missed.
pub async fn repair_shards(clusters: &[Cluster]) -> Result<(), CopyError> {
    let deployment = Deployment::read(clusters).await?;
    deployment.check_permissions().await?;
    let repairs = deployment.members().map(|(cluster, _)| repair_cluster(cluster));
    join_all(repairs).await.into_iter().collect::<Result<(), _>>()?;
    deployment.check_unchanged().await
}

async fn repair_cluster(cluster: &Cluster) -> Result<(), CopyError> {
    let deadline = Instant::now() + HOLD_LEASE + RENEW_INTERVAL;
    let mut outcome = Ok(());
    let all_databases = 0..=last_database(cluster).await?;
    let mut ranges = vec![all_databases];
    while let Some(databases) = ranges.pop() {
        let hold = Hold::new(cluster, databases.clone());
        match hold.acquire_by(deadline).await {
            Ok(()) => renew_during(&[&hold], release(cluster, databases, true)).await?,
            // The running follower may hold only some of these databases, so try each half.
            Err(CopyError::Unfit(_)) if databases.len() > 1 => {
                let (first, last) = databases.into_inner();
                let middle = first.midpoint(last);
                ranges.extend([middle + 1..=last, first..=middle]);
            }
            Err(CopyError::Unfit(why)) => {
                outcome = outcome.and(Err(CopyError::Unfit(format!("{why}, and still runs"))));
            }
            Err(error) => return Err(error),
        }
        hold.end().await?;
    }
    outcome
}

// Releasing held expiry times, so that the cluster's items expire again.

/// Releases the held expiry times. Databases in which no key has an expiry time are skipped, unless
/// `includes_fields` is set, in which case their hashes are checked for fields that expire.
pub(super) async fn release(
    cluster: &Cluster,
    databases: RangeInclusive<u8>,
    includes_fields: bool,
) -> Result<(), CopyError> {
    let Reply::Bytes(info) = cluster.command(["info", "keyspace"]).await? else {
        return Err(Error::ListingBroken { cause: "the reply to INFO is not text".into() }.into());
    };
    let info = String::from_utf8_lossy(&info);
    for db in databases {
        match info.lines().find_map(|line| line.strip_prefix(&format!("db{db}:"))) {
            Some(counts) if count_in(counts, "expires") > 0 => {
                release_database(cluster, db, None).await?;
            }
            Some(_) if includes_fields => {
                release_database(cluster, db, Some(ItemType::Hash)).await?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Releases the keys of one database, fetching each page while the previous one is being released.
async fn release_database(
    cluster: &Cluster,
    db: u8,
    item_type: Option<ItemType>,
) -> Result<(), Error> {
    let mut scan = KeyScan::new(cluster, db);
    scan.item_type = item_type;
    let mut page = scan.next().await?;
    while let Some(keys) = page {
        page = tokio::try_join!(scan.next(), release_keys(cluster, db, &keys))?.0;
    }
    Ok(())
}

/// Releases `keys`, splitting them into smaller groups if they do not fit in one transaction.
async fn release_keys(cluster: &Cluster, db: u8, keys: &[Vec<u8>]) -> Result<(), Error> {
    let mut parts = vec![keys];
    while let Some(part @ [_, ..]) = parts.pop() {
        let words = [RELEASE_EXPIRIES.as_bytes()].into_iter().chain(part.iter().map(Vec::as_slice));
        match cluster.command_in_database(db, words).await.map_err(Error::from) {
            Ok(_) => {}
            Err(error) if part.len() == 1 || !error.is_refusal() => return Err(error),
            Err(_) => parts.extend(part.chunks(part.len().div_ceil(2))),
        }
    }
    Ok(())
}
