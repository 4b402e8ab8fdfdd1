//! Commands that operate on many keys: `list`, `delete --prefix` and `flush`. They cover all shards
//! of a deployment.

use std::collections::VecDeque;

use base::input::prefix_warning;
use bytes::Bytes;
use client_core::api::cluster::Cluster;
use client_core::api::keys::SHORT_PAGE_KEYS;
use client_core::api::transaction::Op;
use client_core::error::Error;
use model::item::ItemType;

use super::commands::Executor;
use super::database::{Database, unless_shard};
use super::exit::{REFUSED, SUCCESS, Stop};
use super::request::{FlushArgs, ListArgs, bytes};
use super::shards::Shard;
use super::text::display_bytes;
use crate::transfer::lines;

/// The maximum number of keys deleted in one transaction. This many keys of the maximum length fit
/// in a transaction in every release.
const DELETE_BATCH_SIZE: usize = 500;

/// A paged listing of one cluster's keys with a prefix, in byte order.
struct Keys<'a> {
    cluster: &'a Cluster,
    db: u8,
    prefix: &'a [u8],
    /// Whether the store holds only items that memcached commands can see.
    is_plain: bool,
    /// The `ml` cursor if `is_plain` is set, and the last key listed otherwise.
    after: Option<Vec<u8>>,
    has_ended: bool,
    /// The keys that [`Keys::peek`] has fetched, and that the caller has not removed yet.
    fetched: VecDeque<(Vec<u8>, ItemType)>,
}

impl<'a> Keys<'a> {
    async fn begin(database: &Database, shard: &'a Shard, prefix: &'a [u8]) -> Result<Self, Stop> {
        let db = database.number();
        let is_plain = db == 0 && !database.has_transactions().await?;
        let (cluster, fetched) = (&shard.cluster, VecDeque::new());
        Ok(Keys { cluster, db, prefix, is_plain, after: None, has_ended: false, fetched })
    }

    /// Fetches the next page of keys with their types, and sets `has_ended` after the last one.
    async fn page(&mut self) -> Result<Vec<(Vec<u8>, ItemType)>, Error> {
        let cluster = self.cluster;
        let after = self.after.take();
        if self.is_plain {
            let page = cluster.list_up_to(SHORT_PAGE_KEYS, self.prefix, after.as_deref()).await?;
            (self.has_ended, self.after) = (page.next.is_none(), page.next);
            return Ok(page.keys.into_iter().map(|key| (key, ItemType::String)).collect());
        }
        let page = cluster.keys_after(self.db, self.prefix, after.map(Bytes::from)).await?;
        let keys: Vec<_> = page.items().map(|item| (item.key.to_vec(), item.item_type)).collect();
        (self.has_ended, self.after) = (!page.has_more, keys.last().map(|(key, _)| key.clone()));
        Ok(keys)
    }

    /// Makes the next key the first one in `fetched`, which stays empty only if there is none.
    async fn peek(&mut self) -> Result<(), Error> {
        while self.fetched.is_empty() && !self.has_ended {
            self.fetched = self.page().await?.into();
        }
        Ok(())
    }
}

/// Removes and returns the smallest next key of all `listings`.
async fn next_key(listings: &mut [Keys<'_>]) -> Result<Option<(Vec<u8>, ItemType)>, Error> {
    for keys in &mut *listings {
        keys.peek().await?;
    }
    let rests = listings.iter_mut().map(|keys| &mut keys.fetched).filter(|it| !it.is_empty());
    Ok(rests.min_by(|one, other| one[0].0.cmp(&other[0].0)).and_then(VecDeque::pop_front))
}

impl Executor<'_, '_> {
    /// Prints the keys in byte order, one per line.
    pub(super) async fn list(&mut self, args: &ListArgs) -> Result<u8, Stop> {
        let prefix = args.prefix.as_ref().map_or_default(bytes);
        let shards = self.database.shards(&prefix).await?;
        let mut listings = Vec::new();
        for shard in shards.iter() {
            listings.push(Keys::begin(&self.database, shard, &prefix).await?);
        }
        let mut is_empty = true;
        while let Some((key, item_type)) = next_key(&mut listings).await? {
            is_empty = false;
            let name = display_bytes(&key);
            let type_name = item_type.name();
            if args.types || self.json && item_type != ItemType::String {
                let members = || [lines::key_member(&key), ("type", type_name.into())];
                self.print(format_args!("{type_name} {name}"), members)?;
            } else {
                self.print(name, || [lines::key_member(&key)])?;
            }
        }
        shards.check_unchanged().await?;
        if !is_empty {
            return Ok(SUCCESS);
        }
        self.console.warn(prefix_warning(&prefix))?;
        let why = match prefix.is_empty() {
            true => "there are no keys".to_owned(),
            false => format!("no key begins with `{}`", prefix.escape_ascii()),
        };
        writeln!(self.console.stderr, "{why} in database {}", self.database.number())?;
        Ok(REFUSED)
    }

    /// Deletes all keys that begin with `prefix`. The deletion is atomic only if `mx` can be used.
    pub(super) async fn delete_prefix(&mut self, prefix: &[u8]) -> Result<u8, Stop> {
        self.console.warn(prefix_warning(prefix))?;
        let database = &self.database;
        if prefix.is_empty() {
            return Err(Stop::Usage("the prefix is empty; `flush` deletes all keys".into()));
        }
        let is_deleted = database.is_plain(&[prefix]).await?
            && unless_shard(database.cluster.delete_prefix(prefix).await)?.is_some();
        if !is_deleted {
            let shards = database.shards(prefix).await?;
            for shard in shards.iter() {
                let mut keys = Keys::begin(database, shard, prefix).await?;
                let cluster = shard.cluster.for_bulk_transfer();
                while !keys.has_ended {
                    for part in keys.page().await?.chunks(DELETE_BATCH_SIZE) {
                        let part = part.iter().map(|(key, _)| &key[..]);
                        let command = [&b"del"[..]].into_iter().chain(part);
                        cluster.command_in_database(database.number(), command).await?;
                    }
                }
            }
            shards.check_unchanged().await?;
        }
        self.print("Deleted", || [("outcome", "deleted".into())])
    }

    /// Deletes all keys in the database, asking for confirmation if run from a terminal.
    pub(super) async fn flush(&mut self, args: &FlushArgs) -> Result<u8, Stop> {
        let db = self.database.number();
        if self.console.interactive && !args.yes {
            let stdout = &mut self.console.stdout;
            let asked = write!(stdout, "Delete all keys of database {db}? Type yes: ");
            if asked.and_then(|()| stdout.flush()).is_err() {
                let why = "cannot ask for confirmation, so nothing is deleted: use --yes";
                return Err(Stop::Usage(why.into()));
            }
            let mut answer = String::new();
            self.console.stdin.read_line(&mut answer)?;
            if !answer.trim().eq_ignore_ascii_case("yes") {
                writeln!(self.console.stderr, "nothing is deleted")?;
                return Ok(REFUSED);
            }
        }
        if db != 0 {
            self.database.run_one(Op::command(["flushdb"])).await?;
        } else if unless_shard(self.database.cluster.flush_all(0).await)?.is_none() {
            let shards = self.database.shards(b"").await?;
            for shard in shards.iter() {
                shard.cluster.command(["flushdb"]).await?;
            }
            shards.check_unchanged().await?;
        }
        self.print("Deleted", || [("outcome", "deleted".into())])
    }
}
