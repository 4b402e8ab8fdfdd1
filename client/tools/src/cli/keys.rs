//! Commands that operate on many keys: `list`, `delete --prefix` and `flush`. They cover all shards
//! of a deployment, unless `--shard` has chosen one.

use base::input::prefix_warning;
use bytes::Bytes;
use client_core::api::cluster::Cluster;
use client_core::api::keys::SHORT_PAGE_KEYS;
use client_core::api::transaction::{Content, Op, Output};
use client_core::error::Error;
use model::item::{ItemType, LOCK_SUFFIX, is_plain_key, lock_holder};

use super::commands::Executor;
use super::database::Database;
use super::exit::{REFUSED, SUCCESS, Stop};
use super::request::{FlushArgs, ListArgs, bytes};
use super::text::display_bytes;
use crate::transfer::{keys_of_shard, lines};

/// The maximum number of keys deleted in one transaction. This many keys of the maximum length fit
/// in a transaction in every release.
const DELETE_BATCH_SIZE: usize = 500;

/// A paged listing of the keys with a prefix, in byte order.
struct Keys<'a> {
    cluster: Cluster,
    db: u8,
    prefix: &'a [u8],
    /// Whether the store holds only items that memcached commands can see.
    is_plain: bool,
    /// The `ml` cursor if `is_plain` is set, and the last key listed otherwise.
    after: Option<Vec<u8>>,
    has_ended: bool,
}

impl<'a> Keys<'a> {
    async fn begin(database: &Database, prefix: &'a [u8]) -> Result<Self, Stop> {
        database.check_coverage(prefix).await?;
        let (cluster, db) = (database.cluster.clone(), database.number());
        let is_plain = db == 0 && !database.has_transactions().await?;
        Ok(Keys { cluster, db, prefix, is_plain, after: None, has_ended: false })
    }

    /// Fetches the next page of keys with their types, and sets `has_ended` after the last one.
    async fn page(&mut self) -> Result<Vec<(Vec<u8>, ItemType)>, Error> {
        let cluster = &self.cluster;
        let after = self.after.take();
        // An ordered listing always covers all shards, because the load balancer merges their
        // pages. To list a single shard, scan it and sort its keys here.
        if cluster.is_pinned() {
            self.has_ended = true;
            return keys_of_shard(cluster, self.db, self.prefix).await;
        }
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
}

/// Returns those of `keys` that hold a [lock](model::item::ItemView::is_lock).
async fn locks_among(
    database: &Database,
    keys: &[(Vec<u8>, ItemType)],
) -> Result<Vec<Vec<u8>>, Stop> {
    let mut locks = Vec::new();
    for (key, item_type) in keys {
        if *item_type == ItemType::String
            && is_plain_key(database.number().into(), key)
            && key.ends_with(LOCK_SUFFIX.as_bytes())
            && let Output::Item(Some(found)) = database.run_one(Op::get(key)).await?
            && let Content::String(value) = &found.content
            && found.expires.is_some()
            && lock_holder(value).is_some()
        {
            locks.push(key.clone());
        }
    }
    Ok(locks)
}

impl Executor<'_, '_> {
    /// Prints the keys in byte order, one per line.
    pub(super) async fn list(&mut self, args: &ListArgs) -> Result<u8, Stop> {
        let prefix = args.prefix.as_ref().map_or_default(bytes);
        let mut keys = Keys::begin(&self.database, &prefix).await?;
        let mut is_empty = true;
        while !keys.has_ended {
            for (key, item_type) in keys.page().await? {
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
        }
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

    /// Deletes all keys that begin with `prefix`, except locks. The deletion is atomic only if `mx`
    /// can be used.
    pub(super) async fn delete_prefix(&mut self, prefix: &[u8]) -> Result<u8, Stop> {
        self.console.warn(prefix_warning(prefix))?;
        let database = &self.database;
        if prefix.is_empty() {
            return Err(Stop::Usage("the prefix is empty; `flush` deletes all keys".into()));
        }
        if database.is_plain(&[prefix]).await? {
            database.cluster.delete_prefix(prefix).await?;
        } else {
            let mut keys = Keys::begin(database, prefix).await?;
            while !keys.has_ended {
                for part in keys.page().await?.chunks(DELETE_BATCH_SIZE) {
                    let locks = locks_among(database, part).await?;
                    let others = part.iter().map(|(key, _)| key).filter(|key| !locks.contains(key));
                    if locks.len() < part.len() {
                        let args = [&b"del"[..]].into_iter().chain(others.map(Vec::as_slice));
                        database.run_one(Op::command(args)).await?;
                    }
                }
            }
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
        if db != 0 || self.database.cluster.is_pinned() {
            self.database.run_one(Op::command(["flushdb"])).await?;
        } else {
            self.database.cluster.flush_all(0).await?;
        }
        self.print("Deleted", || [("outcome", "deleted".into())])
    }
}
