//! The state that a connection accumulates for `EXEC`: the commands queued since `MULTI`, and the
//! watched keys.
//!
//! Together they must stay within the limits of one transaction. No server holds this state before
//! `EXEC`, so a failover in between does not affect it.

use std::collections::BTreeMap;

use bytes::Bytes;
use model::limits::{MAX_COMMANDS, MAX_TRANSACTION_ARGS};
use model::transaction::{Builder, Condition, Predicate, ReplyShape};
use serde::{Deserialize, Serialize};

use super::awaited::Questions;
use super::profile::ConnectionProfile;
use super::subscriptions::SubscriptionCommand;

/// The memory overhead of a watched key, in addition to the key's length.
pub(super) const WATCH_BYTES: usize = 64;

/// The commands queued since `MULTI`.
#[derive(Debug)]
pub(super) struct Queue {
    builder: Builder,
    command_count: usize,
    argument_count: usize,
    /// Whether a command was refused, which makes `EXEC` fail.
    is_aborted: bool,
    /// The profile that the connection will have after these commands.
    pub(super) profile: ConnectionProfile,
    /// The queued commands that the client's node answers itself, such as `CLIENT LIST` or `INFO`.
    /// Their replies replace placeholders in the reply to `EXEC`.
    pub(super) questions: Questions,
    /// The commands that subscribe or unsubscribe, each with its index in the transaction. They run
    /// after the other commands.
    pub(super) subscribing: Vec<(usize, SubscriptionCommand)>,
    pub(super) subscribing_bytes: usize,
}

impl Queue {
    pub(super) fn new(profile: ConnectionProfile) -> Self {
        Queue {
            builder: Builder::default(),
            command_count: 0,
            argument_count: 0,
            is_aborted: false,
            profile,
            questions: Questions::default(),
            subscribing: Vec::new(),
            subscribing_bytes: 0,
        }
    }

    /// Adds a command. Returns false if the transaction then exceeds a limit.
    pub(super) fn push(&mut self, words: &[&[u8]], watches: &Watches, max_bytes: usize) -> bool {
        if self.is_aborted {
            return true;
        }
        self.builder.then(words);
        (self.command_count, self.argument_count) =
            (self.command_count + 1, self.argument_count + words.len());
        self.command_count <= MAX_COMMANDS
            && self.argument_count + watches.keys.len() <= MAX_TRANSACTION_ARGS
            && self.builder.bytes() + watches.bytes <= max_bytes
    }

    /// Records a subscription command. The next command pushed is its placeholder.
    pub(super) fn push_subscribing(&mut self, subscribing: SubscriptionCommand) {
        self.subscribing_bytes += size_of::<SubscriptionCommand>() + subscribing.bytes;
        self.subscribing.push((self.command_count, subscribing));
    }

    /// Makes `EXEC` fail. Commands are no longer stored after this.
    pub(super) fn abort(&mut self) {
        (self.builder, self.is_aborted) = (Builder::default(), true);
    }

    pub(super) fn command_count(&self) -> usize {
        self.command_count
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.builder.bytes() + self.subscribing_bytes + self.questions.held_bytes()
    }

    /// Encodes the transaction, with `watches` as its conditions and `db` as its initial database.
    pub(super) fn body(&mut self, watches: &Watches, db: u8) -> Bytes {
        for ((db, key), test) in &watches.keys {
            self.builder.when(Condition { db: *db, key, test: *test });
        }
        self.builder.body(ReplyShape::Exec, db)
    }
}

/// The watched keys.
#[derive(Default, Debug)]
pub(super) struct Watches {
    /// The condition for each watched key, indexed by database and key.
    keys: BTreeMap<(u8, Box<[u8]>), Predicate<'static>>,
    bytes: usize,
    /// Whether a `WATCH` was refused, in which case it is unknown whether its keys have changed.
    has_failed: bool,
}

impl Watches {
    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }

    /// Returns whether `keys` can be added without exceeding the limits of a transaction.
    pub(super) fn have_capacity(&self, keys: &[&[u8]], max_bytes: usize) -> bool {
        self.bytes + keys.iter().map(|key| key.len() + WATCH_BYTES).sum::<usize>() <= max_bytes
            && self.keys.len() + keys.len() <= MAX_TRANSACTION_ARGS
    }

    /// Adds `keys`, given the `reply` of `item.watch` for them. A key that is already watched keeps
    /// its original condition.
    pub(super) fn add(&mut self, db: u8, keys: Vec<Box<[u8]>>, reply: &[i64]) {
        let Some((since, existed)) = reply.split_first().filter(|_| reply.len() > keys.len())
        else {
            return self.fail();
        };
        for (key, existed) in keys.into_iter().zip(existed) {
            let bytes = key.len() + WATCH_BYTES;
            self.keys.entry((db, key)).or_insert_with(|| {
                self.bytes += bytes;
                Predicate::Unchanged { since: since.cast_unsigned(), existed: *existed != 0 }
            });
        }
    }

    /// Returns the watched keys for handover to another process, or `None` if `EXEC` must fail.
    pub(super) fn saved(&self) -> Option<Vec<WatchedKey>> {
        let keys = self.keys.iter().map(|((db, key), test)| {
            let Predicate::Unchanged { since, existed } = *test else { return None };
            Some(WatchedKey { db: *db, key: key.clone(), since, existed })
        });
        if self.has_failed { None } else { keys.collect() }
    }

    pub(super) fn restored(saved: Option<Vec<WatchedKey>>) -> Self {
        let mut watches = Watches { has_failed: saved.is_none(), ..Watches::default() };
        for WatchedKey { db, key, since, existed } in saved.into_iter().flatten() {
            watches.add(db, vec![key], &[since.cast_signed(), existed.into()]);
        }
        watches
    }

    /// Makes `EXEC` fail as if a key had changed.
    pub(super) fn fail(&mut self) {
        *self = Watches { has_failed: true, ..Watches::default() };
    }

    pub(super) fn have_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes
    }
}

/// A watched key and its state at the time of the `WATCH`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WatchedKey {
    pub(super) db: u8,
    key: Box<[u8]>,
    since: u64,
    existed: bool,
}
