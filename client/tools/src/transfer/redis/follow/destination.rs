//! A *destination* is a cluster that receives a follower's writes. It is either an unsharded cluster
//! or one shard of a deployment.

use std::ops::RangeInclusive;
use std::sync::Mutex;

use base::os::sync::locked;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Done, Op, Transaction, TransactionError};
use model::shards::ShardId;

use super::deployment::Shard;
use super::hold::Hold;
use crate::transfer::record::select;
use crate::transfer::redis::cluster::SlotFilter;
use crate::transfer::redis::journal::Journal;
use crate::transfer::redis::report::CopyError;
use crate::transfer::rule::WriteRule;

#[derive(Debug)]
pub(super) struct Destination {
    /// A client that is pinned to the shard, if the destination is one.
    pub(super) cluster: Cluster,
    pub(super) shard: Option<ShardId>,
    pub(super) slots: SlotFilter,
    /// The follower's claim to the expiry times, which are suspended while it follows.
    pub(super) hold: Hold,
    /// The databases being followed.
    databases: RangeInclusive<u8>,
    journal: Mutex<Journal>,
}

impl Destination {
    pub(super) fn new(
        cluster: &Cluster,
        shard: Option<&Shard>,
        databases: RangeInclusive<u8>,
    ) -> Destination {
        Destination {
            cluster: cluster.clone(),
            shard: shard.map(|shard| shard.id),
            slots: shard.map_or_default(|shard| SlotFilter::of_shard(&shard.slots)),
            hold: Hold::new(cluster, databases.clone()),
            databases,
            journal: Mutex::default(),
        }
    }

    /// Describes the destination in a message.
    pub(super) fn name(&self) -> String {
        self.shard.map_or_else(|| "the cluster".to_owned(), |id| format!("shard {id}"))
    }

    /// Records the start of a copy from the source that is known by these `names`.
    pub(super) async fn begin_journal(
        &self,
        names: &[String],
        only_db: Option<u8>,
    ) -> Result<(), CopyError> {
        let journal = Journal::begin(&self.cluster, names, only_db).await?;
        *locked(&self.journal) = journal;
        Ok(())
    }

    /// Removes the hold, and records the end of the copy.
    pub(super) async fn end(&self, is_switched: bool) -> Result<(), CopyError> {
        self.hold.end().await?;
        let journal = std::mem::take(&mut *locked(&self.journal));
        journal.end(&self.cluster, is_switched).await
    }

    /// Returns the rule for writes, which lets a later copy tell them from those of clients.
    pub(super) fn write_rule(&self) -> WriteRule {
        locked(&self.journal).write_rule(false)
    }

    /// Runs `writes` as part of the copy, unless the hold has been lost. On a shard, they may use
    /// keys of any of its slots.
    pub(super) async fn write(&self, writes: Transaction) -> Result<Done, TransactionError> {
        let all = writes.then(self.hold.renewal()).then(self.write_rule().stamp());
        self.cluster.transact(&all).await
    }

    /// Runs `command` in each followed database of which the destination has any part, and returns
    /// each database with the number in its reply.
    pub(super) async fn run_in_each_database(
        &self,
        command: &str,
    ) -> Result<Vec<(u8, u64)>, TransactionError> {
        let own =
            Vec::from_iter(self.databases.clone().filter(|db| self.slots.selects_database(*db)));
        let all = own.iter().flat_map(|db| [select(*db), Op::command([command])]);
        let transaction = Transaction::new().then(all).then(self.hold.renewal());
        let done = self.cluster.transact(&transaction).await?;
        let numbers =
            done.results.as_chunks::<2>().0.iter().map(|pair| pair[1].number().unwrap_or(0));
        Ok(own.into_iter().zip(numbers.map(i64::unsigned_abs)).collect())
    }
}
