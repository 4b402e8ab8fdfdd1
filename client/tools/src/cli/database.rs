//! Implements the `client` commands for items of any type, in any database and under any key.
//!
//! memcached commands work with every server, but they only see strings in database 0 whose keys
//! fit in a text protocol line. Each command therefore tries its memcached equivalent first if the
//! key allows it. After a miss, it checks whether the key holds a collection. All other items are
//! accessed through transactions.
//!
//! A key is called *plain* if memcached commands are tried for it first (see
//! [`Database::is_plain`]).

use std::cell::Cell;
use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use base::input::expiry::MAX_RELATIVE_EXPTIME_S;
use client_core::api::cluster::{Cluster, Outcome};
use client_core::api::transaction::{
    Condition, Content, Done, Expiry, Found, Op, Output, Reply, Transaction, TransactionError,
    flaw_of_key,
};
use client_core::connection::Value;
use client_core::connection::protocol::check_key;
use client_core::error::{Error, Tried};
use model::limits::MAX_ITEM_BYTES;
use model::operation::{Delta, StoreVerb, unsigned};
use model::response::Refusal;
use protocol::memcached::parse_refusal;
use tokio::time::{Instant, sleep};

use super::exit::{NOT_UPGRADED, Stop, refusal};
use super::shards::require_forwarding;
use super::text::display_bytes;

/// The time after which a store without transactions is probed again, in case it has been upgraded.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// If a `get` is still pending after this time, the client checks whether one of the strings is too
/// large for a memcached reply. Most reads finish sooner and so take only one request.
const LONG_STRING_CHECK_DELAY: Duration = Duration::from_millis(300);

/// A key with its item.
pub(super) type Hit = (Vec<u8>, Found);

/// The database that the commands operate on.
pub(super) struct Database {
    pub(super) cluster: Cluster,
    /// The database number, or `None` if the user has not chosen one.
    pub(super) selected: Option<u8>,
    /// Whether the store supports transactions, and when that was determined.
    has_transactions: Cell<Option<(bool, Instant)>>,
}

impl Database {
    pub(super) fn new(cluster: Cluster, selected: Option<u8>) -> Self {
        Database { cluster, selected, has_transactions: Cell::new(None) }
    }

    /// Checks that requests for all keys that begin with `prefix` reach all shards, unless `--shard`
    /// has chosen one.
    pub(super) async fn check_coverage(&self, prefix: &[u8]) -> Result<(), Stop> {
        if self.cluster.is_pinned() || !self.has_transactions().await? {
            return Ok(());
        }
        require_forwarding(&self.cluster, prefix).await
    }

    pub(super) fn number(&self) -> u8 {
        self.selected.unwrap_or(0)
    }

    /// Reads the items that exist. They come from a single snapshot, unless they are in several
    /// slots of a spread database.
    pub(super) async fn get(&self, keys: &[Vec<u8>], with_tokens: bool) -> Result<Vec<Hit>, Stop> {
        if self.is_plain(keys).await? {
            // Use the memcached result unless a string is too large for it or a key that it reports
            // as missing holds a collection.
            let values = async {
                match with_tokens {
                    true => self.cluster.gets(keys).await,
                    false => self.cluster.get(keys).await,
                }
            };
            let hits = tokio::select! {
                values = values => self.hits_unless_too_large(values).await?,
                true = self.has_long_string(keys) => None,
            };
            if let Some(hits) = hits
                && !self.has_collection(&missing_keys(keys, &hits)).await?
            {
                return Ok(hits);
            }
        }
        Ok(hits_from_outputs(keys, self.run_for_each(keys, |key| [Op::get(key)]).await?))
    }

    /// Runs the operations that `build` returns for each key, and returns the result of each key's
    /// first one. All run in one transaction, unless the keys are in several slots of a spread
    /// database.
    async fn run_for_each<K: AsRef<[u8]>, const N: usize>(
        &self,
        keys: &[K],
        build: impl Fn(&[u8]) -> [Op; N],
    ) -> Result<Vec<Output>, Stop> {
        let add = |all: Transaction, key: &K| all.then(build(key.as_ref()));
        let results = self.cluster.transact_parts(self.number(), keys, add).await;
        Ok(results.map_err(|error| self.explain(error))?.into_iter().step_by(N).collect())
    }

    /// Reads the items that exist and sets their expiry time.
    pub(super) async fn gat(&self, keys: &[Vec<u8>], exptime: i64) -> Result<Vec<Hit>, Stop> {
        let mut hits = Vec::new();
        if self.is_plain(keys).await?
            && let Some(plain) =
                self.hits_unless_too_large(self.cluster.gat(exptime, keys).await).await?
        {
            hits = plain;
            if !self.has_collection(&missing_keys(keys, &hits)).await? {
                return Ok(hits);
            }
        }

        // Handle the remaining keys in a transaction, then restore the order of `keys`.
        let others = missing_keys(keys, &hits);
        let read = |key: &[u8]| [Op::get(key), Op::touch(key, expiry(exptime))];
        hits.extend(hits_from_outputs(&others, self.run_for_each(&others, read).await?));
        hits.sort_by_cached_key(|(key, _)| keys.iter().position(|asked| asked == key));
        Ok(hits)
    }

    /// Waits briefly, and then returns whether any of `keys` holds a string that is too large for a
    /// memcached reply. A `get` cannot detect this by itself, because the server just closes the
    /// connection, which looks the same as an outage.
    async fn has_long_string(&self, keys: &[Vec<u8>]) -> bool {
        sleep(LONG_STRING_CHECK_DELAY).await;
        let length = |key: &[u8]| [Op::command([b"item.get", key, b"0"])];
        let is_long = |output: &Output| {
            let Output::Reply(Reply::Array(parts)) = output else { return false };
            matches!(parts.get(1), Some(Reply::Integer(length)) if *length > MAX_ITEM_BYTES as i64)
        };
        self.run_for_each(keys, length).await.is_ok_and(|results| results.iter().any(is_long))
    }

    /// Converts the result of a memcached read. Returns `None` if only a transaction can read the
    /// items, because the reply is too large.
    async fn hits_unless_too_large(
        &self,
        values: Result<Vec<Value>, Error>,
    ) -> Result<Option<Vec<Hit>>, Stop> {
        if let Err(Error::ServerError(text)) = &values
            && parse_refusal(text.as_bytes()) == Some(Refusal::ReplyTooLarge)
            && self.has_transactions().await?
        {
            return Ok(None);
        }
        Ok(Some(hits_from_values(values?)))
    }

    /// Runs a storage command. `set`, `replace` and `cas` replace an item of any type.
    pub(super) async fn store(
        &self,
        verb: StoreVerb,
        key: &[u8],
        flags: u32,
        exptime: i64,
        value: &[u8],
    ) -> Result<Outcome, Stop> {
        if self.selected.is_none() && matches!(verb, StoreVerb::Set | StoreVerb::Add) {
            // Such a key is usually a mistake, and memcached clients could not read the item.
            check_key(key).map_err(|error| {
                Stop::Usage(format!(
                    "{error}. With --db 0, or after `select 0`, any key is accepted"
                ))
            })?;
        }

        // memcached's `add` would treat a collection as missing and overwrite it.
        if self.is_plain(&[key]).await?
            && !(verb == StoreVerb::Add && self.has_transactions().await?)
        {
            let outcome = self.cluster.store(verb, key, flags, exptime, value).await?;
            let is_miss = matches!(outcome, Outcome::NotStored | Outcome::NotFound);
            if !is_miss || !self.has_collection(&[key]).await? {
                return Ok(outcome);
            }
        }

        // Emulate the memcached command with a transaction.
        self.cluster.check_size(value)?;
        let to_outcome =
            |changed: Option<_>| changed.map_or(Outcome::NotStored, |_| Outcome::Stored);
        let condition = match verb {
            StoreVerb::Set => None,
            StoreVerb::Add => Some(Condition::missing(key)),
            StoreVerb::Replace => Some(Condition::exists(key)),
            StoreVerb::Cas(token) => Some(Condition::token(key, token)),
            StoreVerb::Append(_) => {
                return self.rewrite(key, |old| Ok([old, value].concat())).await.map(to_outcome);
            }
            StoreVerb::Prepend(_) => {
                return self.rewrite(key, |old| Ok([value, old].concat())).await.map(to_outcome);
            }
        };

        // If the condition fails, `EXISTS` lets a `cas` tell a missing key from a changed one.
        let set = Op::set_with(key, value, flags, expiry(exptime));
        let exists = Op::command([b"exists", key]);
        let done = self.run(self.begin().when(condition).then([set]).otherwise([exists])).await?;
        Ok(match verb {
            _ if done.is_met => Outcome::Stored,
            StoreVerb::Cas(_) if done.results[0].number() == Some(0) => Outcome::NotFound,
            StoreVerb::Cas(_) => Outcome::Exists,
            _ => Outcome::NotStored,
        })
    }

    /// Increments or decrements with memcached semantics. Returns `None` if the key is missing.
    pub(super) async fn incr_or_decr(&self, key: &[u8], delta: Delta) -> Result<Option<u64>, Stop> {
        if self.is_plain(&[key]).await? {
            let number = match delta {
                Delta::Incr(by) => self.cluster.incr(key, by).await?,
                Delta::Decr(by) => self.cluster.decr(key, by).await?,
            };
            if number.is_some() || !self.has_collection(&[key]).await? {
                return Ok(number);
            }
        }
        let count = |old: &[u8]| {
            let old = unsigned(old)
                .ok_or_else(|| refusal("cannot increment or decrement non-numeric value"))?;
            let new = match delta {
                Delta::Incr(by) => old.wrapping_add(by),
                Delta::Decr(by) => old.saturating_sub(by),
            };
            Ok(new.to_string().into_bytes())
        };
        Ok(self.rewrite(key, count).await?.and_then(|new| unsigned(&new)))
    }

    /// Deletes `key` and returns whether it existed.
    pub(super) async fn delete(&self, key: &[u8]) -> Result<bool, Stop> {
        if self.is_plain(&[key]).await? {
            let existed = self.cluster.delete(key).await?;
            if existed || !self.has_collection(&[key]).await? {
                return Ok(existed);
            }
        }
        Ok(self.run_one(Op::delete(key)).await? == Output::Existed(true))
    }

    /// Sets the expiry time of `key` and returns whether the key exists.
    pub(super) async fn touch(&self, key: &[u8], exptime: i64) -> Result<bool, Stop> {
        if self.is_plain(&[key]).await? {
            let exists = self.cluster.touch(key, exptime).await?;
            if exists || !self.has_collection(&[key]).await? {
                return Ok(exists);
            }
        }
        Ok(self.run_one(Op::touch(key, expiry(exptime))).await? == Output::Existed(true))
    }

    /// Like [`Cluster::ttl`], but for items of any type.
    pub(super) async fn ttl(&self, key: &[u8]) -> Result<Option<Option<Duration>>, Stop> {
        if self.is_plain(&[key]).await? {
            let ttl = self.cluster.ttl(key).await?;
            if ttl.is_some() || !self.has_collection(&[key]).await? {
                return Ok(ttl);
            }
        }
        // `PTTL` returns -2 for a missing key and -1 for a key that never expires.
        let ms = self.run_one(Op::command([b"pttl", key])).await?.number().filter(|ms| *ms != -2);
        Ok(ms.map(|ms| ms.try_into().ok().map(Duration::from_millis)))
    }

    /// Returns whether any of the keys holds an item that is not a string.
    pub(super) async fn has_collection(&self, keys: &[impl AsRef<[u8]>]) -> Result<bool, Stop> {
        if keys.is_empty() || !self.has_transactions().await? {
            return Ok(false);
        }
        let get_type = |key: &[u8]| [Op::command([b"type", key])];
        let is_collection = |output: &Output| match output {
            Output::Reply(Reply::Status(name)) => name != "none" && name != "string",
            _ => false,
        };
        Ok(self.run_for_each(keys, get_type).await?.iter().any(is_collection))
    }

    /// Returns whether to try memcached commands for these keys. That requires database 0, and keys
    /// that fit in a text protocol line. They are not used with `--shard`, because they would be
    /// forwarded to other shards.
    ///
    /// A store without transactions offers no alternative. For its database 0, this therefore
    /// returns `true` even for other keys, and the memcached command then reports the invalid key.
    pub(super) async fn is_plain(&self, keys: &[impl AsRef<[u8]>]) -> Result<bool, Stop> {
        if let Some(why) = keys.iter().find_map(|key| flaw_of_key(key.as_ref())) {
            return Err(Stop::Usage(why));
        }
        let fit = keys.iter().all(|key| check_key(key.as_ref()).is_ok());
        let is_reachable = self.number() == 0 && !self.cluster.is_pinned();
        Ok(is_reachable && (fit || !self.has_transactions().await?))
    }

    /// Returns whether the store supports transactions. If it does not, it holds only items that
    /// memcached commands can see.
    pub(super) async fn has_transactions(&self) -> Result<bool, Stop> {
        let known = self.has_transactions.get();
        if let Some((is_supported, _)) =
            known.filter(|(is_supported, at)| *is_supported || at.elapsed() < PROBE_INTERVAL)
        {
            return Ok(is_supported);
        }

        // Probe with an empty transaction. Only a negative result expires from the cache.
        let is_supported = match self.cluster.transact(&Transaction::new()).await {
            Ok(_) => true,
            Err(
                TransactionError::Unsupported
                | TransactionError::NotUpgraded
                | TransactionError::Store(Error::ClientError(_)),
            ) => false,
            Err(TransactionError::Store(Error::Unreachable { tried, .. }))
                if !tried.is_empty() && tried.iter().all(has_hung_up) =>
            {
                false
            }
            Err(error) => return Err(error.into()),
        };
        self.has_transactions.set(Some((is_supported, Instant::now())));
        Ok(is_supported)
    }

    /// Returns an empty transaction in this database.
    pub(super) fn begin(&self) -> Transaction {
        Transaction::in_database(self.number())
    }

    pub(super) async fn run(&self, transaction: Transaction) -> Result<Done, Stop> {
        Ok(self.transact(&transaction).await?)
    }

    pub(super) async fn transact(
        &self,
        transaction: &Transaction,
    ) -> Result<Done, TransactionError> {
        self.cluster.transact(transaction).await.map_err(|error| self.explain(error))
    }

    /// Replaces a redirection with its cause, unless `--shard` has caused it.
    fn explain(&self, error: TransactionError) -> TransactionError {
        match error.is_moved() && !self.cluster.is_pinned() {
            true => Error::ClientError(NOT_UPGRADED.to_owned()).into(),
            false => error,
        }
    }

    /// Runs one Redis command, and returns its reply.
    pub(super) async fn command(&self, args: &[Vec<u8>]) -> Result<Reply, TransactionError> {
        match self.transact(&self.begin().then([Op::command(args)])).await?.results.pop() {
            Some(Output::Reply(reply)) => Ok(reply),
            _ => Err(TransactionError::misfit()),
        }
    }

    /// Runs a single operation as a transaction and returns its result.
    pub(super) async fn run_one(&self, operation: Op) -> Result<Output, Stop> {
        let output = self.run(self.begin().then([operation])).await?.results.pop();
        Ok(output.ok_or_else(TransactionError::misfit)?)
    }

    /// Atomically replaces a string with the result of `change`, keeping its flags and expiry.
    /// Returns the new value, or `None` if the key is missing.
    async fn rewrite(
        &self,
        key: &[u8],
        change: impl Fn(&[u8]) -> Result<Vec<u8>, Stop>,
    ) -> Result<Option<Vec<u8>>, Stop> {
        let until = Instant::now() + self.cluster.options().deadline;
        let mut read = self.run_one(Op::get(key)).await?;
        while let Some(old) = read.item() {
            let value = change(old.value().ok_or_else(|| not_a_string_error(key, &old.content))?)?;
            let write = match old.flags {
                // Another client may have changed the expiry time since the read. That does not
                // change the token, so the condition would not notice. `KEEPTTL` preserves the new
                // expiry time.
                0 => Op::command([b"set", key, &value, b"keepttl"]),
                flags => {
                    Op::set_with(key, &value, flags, old.expires.map_or(Expiry::Never, Expiry::At))
                }
            };
            let unchanged = self.begin().when([Condition::token(key, old.token)]);
            let mut done = self.run(unchanged.then([write]).otherwise([Op::get(key)])).await?;
            if done.is_met {
                return Ok(Some(value));
            }
            if Instant::now() >= until {
                return Err(refusal(
                    "other clients changed the key during every attempt to update it",
                ));
            }
            read = done.results.swap_remove(0);
        }
        Ok(None)
    }
}

/// Converts an expiry time from the text protocol's format.
pub(super) fn expiry(exptime: i64) -> Expiry {
    let seconds = Duration::from_secs(exptime.unsigned_abs());
    match exptime {
        ..0 => Expiry::At(SystemTime::UNIX_EPOCH),
        0 => Expiry::Never,
        1..=MAX_RELATIVE_EXPTIME_S => Expiry::In(seconds),
        _ => SystemTime::UNIX_EPOCH.checked_add(seconds).map_or(Expiry::Never, Expiry::At),
    }
}

/// Returns the error for finding a collection where a string is required.
pub(super) fn not_a_string_error(key: &[u8], content: &Content) -> Stop {
    refusal(format!("`{}` is a {}, not a string", display_bytes(key), content.type_name()))
}

/// Returns the keys that have no hit.
pub(super) fn missing_keys<'k>(keys: &'k [Vec<u8>], hits: &[Hit]) -> Vec<&'k [u8]> {
    let found: HashSet<_> = hits.iter().map(|(key, _)| key).collect();
    keys.iter().filter(|key| !found.contains(key)).map(Vec::as_slice).collect()
}

/// Returns whether the peer closed the connection, as a proxy such as twemproxy does when it
/// receives an unknown command.
fn has_hung_up(tried: &Tried) -> bool {
    tried.said.contains("closed the connection") || tried.said.contains("connection lost")
}

fn hits_from_values(values: Vec<Value>) -> Vec<Hit> {
    let hit = |Value { key, flags, cas, value }| {
        (key, Found::of_string(value, flags, cas.unwrap_or_default()))
    };
    values.into_iter().map(hit).collect()
}

/// Extracts the hits from the results of one `get` per key.
fn hits_from_outputs(keys: &[impl AsRef<[u8]>], results: Vec<Output>) -> Vec<Hit> {
    let hits = keys.iter().zip(results).filter_map(|(key, output)| match output {
        Output::Item(item) => Some((key.as_ref().to_vec(), item?)),
        _ => None,
    });
    hits.collect()
}
