//! Transactions. A transaction has conditions on any number of keys, commands to run if the
//! conditions hold, and commands to run otherwise. Every command from a Redis client is a
//! transaction, and so is a `MULTI` block together with its `WATCH`.
//!
//! For example, suppose that a client sends `INCR hits` while the value is 41:
//!
//! ```text
//! client's bytes -> Transaction -> the leader runs it on a draft -> Effects: hits = 42, reply 42
//!                                                                -> one entry of the log
//!                                                                -> all servers apply the effects
//!                                                                -> Reply -> client's bytes
//! ```
//!
//! A *draft* holds a running transaction's changes on top of the unmodified keystore, and *effects*
//! are those changes in the form in which the log stores them.
//!
//! **Only the leader runs commands and scripts that write.** It runs them against the state at the
//! end of its log, which includes entries that are not committed yet. If the
//! transaction's entry is ever committed, it follows exactly those entries. The effects are
//! therefore correct, and a bug in a command or an interpreter cannot make replicas diverge. A
//! read-only transaction needs no entry: any server can run it against its keystore, just as it
//! answers a `get`.
//!
//! | file | contents |
//! | --- | --- |
//! | `body` | the encoding of a client's conditions and commands |
//! | `run` | running a transaction by executing each of its [`commands`] |
//! | `placement` | the shard that runs a transaction |
//! | `load` | converting the keys of a Redis snapshot to effects |

mod body;
mod load;
mod placement;
mod run;
#[cfg(test)]
mod tests;

use bytes::{Bytes, BytesMut};

use crate::commands::acl::{Denial, KeyUse};
use crate::commands::draft::WRONG_TYPE;
use crate::commands::{self, Access, Spec};
use crate::limits::{MAX_COMMANDS, MAX_TRANSACTION_ARGS, SizeLimits};
use crate::version::NEWEST;
use body::SHAPE_BITS;

pub use crate::commands::draft::{
    Aborted, BYTES_PER_ITEM, Backlog, Base, Budget, ClientKind, CommandCallback, DeferredTrees,
    Draft, Edit, Effect, Effects, Flushes, Footprint, HistorySummary, Hunk, Hunks, Interpreter,
    Item, KillSwitch, OUT_OF_MEMORY, OwnedFlushes, OwnedSwap, PackedReply, Purpose, Put,
    QueueMeasurement, REPLY_TOO_LARGE, Reply, ReplyBuilder, ReplyPart, ReplyParts, Scope, Script,
    ScriptCalls, ServerInfo, ShaHints, Size, Source, Spliced, StoredItem, Swap,
};
pub use body::{
    Args, Builder, Commands, Condition, Parts, Predicate, ReplyShape, Tracked, put_single,
};
pub use load::SnapshotPart;
pub use run::RunOutput;

/// See [`Transaction::is_large`].
const LARGE_BYTES: usize = 32 * 1024;

/// A transaction on its way from a client to the server that runs it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    body: Bytes,
    needs: Requirements,
    /// See [`Transaction::origin`].
    origin: u32,
    may_block: bool,
    /// Whether the transaction is a single command whose only key is its first argument.
    has_one_key: bool,
    /// Whether the transaction is read-only but gets a log entry anyway.
    is_logged_read: bool,
    /// Whether the transaction contains a `PUBLISH` or `SPUBLISH`. Only the client's node needs
    /// this.
    publishes: bool,
    /// Whether reads leave the items' usage data for eviction untouched, as with `CLIENT NO-TOUCH`.
    pub peeks: bool,
    /// Whether the reply should include the [`ScriptCalls`].
    pub is_monitored: bool,
    /// The encoding of the reply.
    pub form: ReplyEncoding,
    /// The value size limit of the port that received the transaction. See [`SizeLimits::new`].
    pub max_value_bytes: usize,
    /// The client's permissions.
    pub scope: Scope,
    /// For a blocking pop, the tag under which the cluster keeps the popped elements until it
    /// receives a [settlement](crate::request::settlements). The polls that precede the pop carry
    /// the same tag. 0 if there is no tag.
    pub delivery_tag: u64,
}

/// The encoding of the reply to a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyEncoding {
    /// The store's [binary encoding](Reply::encode), in a data block of memcached's text protocol.
    Packed,
    /// RESP2.
    Resp2,
    /// RESP3.
    Resp3,
}

/// Whether a client waits until its save has been written to disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveMode {
    /// `SAVE`, which waits.
    Foreground,
    /// `BGSAVE`, which replies as soon as the state is frozen.
    Background,
}

/// The requirements of a transaction's commands.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Requirements {
    /// Whether the transaction needs a log entry.
    pub entry: bool,
    /// Whether the transaction needs the script interpreter.
    pub interpreter: bool,
    /// Whether the transaction may access keys other than [`Transaction::keys`].
    pub any_key: bool,
    /// Whether the command must be alone in its transaction. See [`Transaction::is_standalone`].
    pub standalone: bool,
    /// Whether the transaction is so large that a node must avoid iterating over its commands. A
    /// node that receives it from another node does not validate it again.
    pub long_work: bool,
}

impl Requirements {
    /// Adds the requirements of one command in a transaction of the given shape.
    #[inline(always)]
    fn add<'a, W>(&mut self, spec: &Spec, words: W, shape: ReplyShape)
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        self.entry |= spec.access != Access::Read;
        self.interpreter |= spec.access == Access::Script;
        self.any_key |= spec.reaches_any_key();
        self.standalone |= shape == ReplyShape::Single && spec.is_standalone(words);
    }
}

/// An error from validating a transaction's body.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TransactionError {
    /// The body is malformed.
    #[error("the transaction is malformed")]
    Malformed,
    /// The body exceeds a limit. The field is the maximum size in bytes.
    #[error(
        "the transaction is too large: split it. It may have {MAX_COMMANDS} commands, {MAX_TRANSACTION_ARGS} \
         arguments and {0} bytes"
    )]
    TooLarge(usize),
}

impl Transaction {
    /// Validates a body produced by a [`Builder`] or by [`put_single`]. Unknown commands and
    /// invalid arguments are not errors here, and are reported when the commands run.
    ///
    /// # Errors
    /// Returns a [`TransactionError`] if the body is malformed or too large.
    pub fn new(
        body: Bytes,
        form: ReplyEncoding,
        max_value_bytes: usize,
    ) -> Result<Self, TransactionError> {
        // The top bits of the first byte request key tracking, which only Redis clients can use.
        if form == ReplyEncoding::Packed && body.first().is_some_and(|it| *it > SHAPE_BITS) {
            return Err(TransactionError::Malformed);
        }
        Transaction::with_origin(NEWEST, body, form, max_value_bytes)
    }

    /// Like [`Transaction::new`], but for a body that a node with format `origin` accepted from its
    /// client.
    ///
    /// That node does not know commands that were added after its format. It treats them as reads
    /// that every user may send, so it has not checked them properly. Such commands are therefore
    /// rejected when the transaction runs.
    ///
    /// # Errors
    /// Returns a [`TransactionError`] if the body is malformed or too large.
    #[inline]
    pub fn with_origin(
        origin: u32,
        body: Bytes,
        form: ReplyEncoding,
        max_value_bytes: usize,
    ) -> Result<Self, TransactionError> {
        let parts = Parts::parse(&body).ok_or(TransactionError::Malformed)?;
        let mut needs = Requirements::default();
        let mut commands = 0;
        let mut arg_count = 0;
        let mut may_block = false;
        let mut has_one_key = false;
        let mut publishes = false;

        // Validate the body, and collect the requirements of its commands in the same pass.
        let conditions = parts.check(|command| {
            (commands, arg_count) = (commands + 1, arg_count + command.len());
            // Ignore commands that the client's node does not know, because that node has treated
            // them as reads. It assigns sequence numbers to writes, so both nodes must agree on
            // which transactions are writes.
            if let Some(spec) = Spec::of(command).filter(|spec| spec.since() <= origin) {
                needs.add(spec, command, parts.shape);
                has_one_key = spec.has_one_key() && parts.shape == ReplyShape::Single;
                publishes |= spec.publishes();
                may_block = spec.may_block(command)
                    && parts.shape == ReplyShape::Single
                    && form != ReplyEncoding::Packed;
            }
        });
        arg_count += conditions.ok_or(TransactionError::Malformed)?;

        // Only a transaction that needs long work can exceed the size limits.
        needs.long_work = needs_long_work(commands, arg_count, body.len(), max_value_bytes);
        if needs.long_work {
            let max_bytes = SizeLimits::new(max_value_bytes).transaction;
            if commands > MAX_COMMANDS || arg_count > MAX_TRANSACTION_ARGS || body.len() > max_bytes
            {
                return Err(TransactionError::TooLarge(max_bytes));
            }
        }
        Ok(Transaction {
            body,
            needs,
            origin,
            may_block,
            has_one_key,
            publishes,
            is_logged_read: false,
            peeks: false,
            is_monitored: false,
            form,
            max_value_bytes,
            scope: Scope::default(),
            delivery_tag: 0,
        })
    }

    /// Returns a copy of the transaction with a different value size limit.
    ///
    /// # Errors
    /// Fails if the transaction is too large for that limit.
    pub fn with_limit(&self, max_value_bytes: usize) -> Result<Self, TransactionError> {
        let new = Self::with_origin(self.origin, self.body.clone(), self.form, max_value_bytes)?;
        let needs = Requirements { long_work: new.needs.long_work, ..self.needs };
        Ok(Transaction { needs, max_value_bytes, ..self.clone() })
    }

    /// Like [`Transaction::new`], but for a body that [`put_single`] built from `words`, which
    /// avoids parsing the body again.
    ///
    /// # Errors
    /// Returns [`TransactionError::TooLarge`] if the command exceeds a limit.
    #[inline(always)]
    pub fn from_command<'a>(
        (spec, words): (&Spec, impl ExactSizeIterator<Item = &'a [u8]> + Clone),
        body: Bytes,
        form: ReplyEncoding,
        max_value_bytes: usize,
    ) -> Result<Self, TransactionError> {
        // A large command needs the full size checks.
        if needs_long_work(1, words.len(), body.len(), 0) {
            return Transaction::new(body, form, max_value_bytes);
        }
        let mut needs = Requirements::default();
        let scope = Scope::default();
        needs.add(spec, words.clone(), ReplyShape::Single);
        let may_block = spec.may_block(words) && form != ReplyEncoding::Packed;
        let new = Transaction {
            body,
            needs,
            origin: NEWEST,
            may_block,
            has_one_key: spec.has_one_key(),
            publishes: spec.publishes(),
            is_logged_read: false,
            peeks: false,
            is_monitored: false,
            form,
            max_value_bytes,
            scope,
            delivery_tag: 0,
        };
        debug_assert_eq!(
            Transaction::new(new.body.clone(), form, max_value_bytes).as_ref(),
            Ok(&new)
        );
        Ok(new)
    }

    /// Creates a transaction from a body whose `needs` another node has already computed with
    /// [`Transaction::new`]. Validating up to a million commands again would stall the server's
    /// main loop.
    ///
    /// # Errors
    /// Fails if even the body's header is malformed.
    pub fn from_validated(
        origin: u32,
        body: Bytes,
        needs: Requirements,
        form: ReplyEncoding,
        max_value_bytes: usize,
    ) -> Result<Self, TransactionError> {
        Parts::parse(&body).ok_or(TransactionError::Malformed)?;
        Ok(Transaction {
            body,
            needs,
            origin,
            may_block: false,
            has_one_key: false,
            publishes: false,
            is_logged_read: false,
            peeks: false,
            is_monitored: false,
            form,
            max_value_bytes,
            scope: Scope::default(),
            delivery_tag: 0,
        })
    }

    /// Returns the newest format supported by the node that accepted the transaction from its
    /// client.
    #[inline]
    pub fn origin(&self) -> u32 {
        self.origin
    }

    /// Returns the encoded body.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Returns the conditions and commands.
    #[inline]
    pub fn parts(&self) -> Parts<'_> {
        Parts::parse(&self.body).expect("the body was validated when the transaction was created")
    }

    /// Returns the requirements of the transaction's commands.
    #[inline]
    pub fn needs(&self) -> Requirements {
        self.needs
    }

    /// Forces a read-only transaction to get a log entry, so that a retry gets the same reply.
    pub fn force_log_entry(&mut self) {
        self.is_logged_read |= !self.needs.entry;
        self.needs.entry = true;
    }

    /// Returns whether the transaction has a command that may write. This is `false` for a
    /// [logged](Transaction::force_log_entry) read.
    #[inline]
    pub fn writes(&self) -> bool {
        self.needs.entry && !self.is_logged_read
    }

    /// Calls `visit` with the database and name of each key that is worth prefetching. These are
    /// the keys of the conditions and of the commands that run if the conditions are met. A
    /// [large](Transaction::is_large) transaction is skipped, unless it is a single command in
    /// database 0 whose only key is its first argument.
    #[inline]
    pub fn visit_likely_keys(&self, mut visit: impl FnMut(u8, &[u8])) {
        if self.has_one_key
            && let Some(key) = body::first_argument(&self.body)
        {
            visit(0, key);
        } else if !self.is_large() {
            let parts = self.parts();
            parts.conditions().for_each(|condition| visit(condition.db, condition.key));
            for words in parts.then {
                if let Some(spec) = Spec::of(words) {
                    spec.visit_keys(words, |key| visit(parts.db, key));
                }
            }
        }
    }

    /// Returns the key if the transaction is a single `GET` in database 0.
    #[inline]
    pub fn key_of_get(&self) -> Option<&[u8]> {
        body::key_of_get(&self.body)
    }

    /// Returns the command's name for a single command, and `exec` or `txn` for the other shapes.
    pub fn name(&self) -> &'static str {
        let parts = self.parts();
        match parts.shape {
            ReplyShape::Single => {
                parts.commands().find_map(Spec::of).map_or("other", |spec| spec.name)
            }
            ReplyShape::Exec => "exec",
            ReplyShape::Branch => "txn",
        }
    }

    /// Returns the command's name and arguments if the transaction is a single command named
    /// `name`.
    pub fn single_command(&self, name: &str) -> Option<Args<'_>> {
        let parts = self.parts();
        let words = parts.commands().next().filter(|_| parts.shape == ReplyShape::Single)?;
        { words }.next()?.eq_ignore_ascii_case(name.as_bytes()).then_some(words)
    }

    /// Returns whether the transaction is so large that even iterating over its keys could stall
    /// the server's main loop.
    #[inline]
    pub fn is_large(&self) -> bool {
        self.body.len() > LARGE_BYTES
    }

    /// Returns whether the transaction is a single command that examines all items: `KEYS`, or a
    /// subcommand of `CLUSTER` that looks for the keys of a slot.
    pub fn lists_keys(&self) -> bool {
        let is_valid = |words: Args<'_>| {
            words.len() == 2 && words.last().is_some_and(|it| commands::glob::check(it).is_ok())
        };
        self.needs.any_key
            && !self.needs.entry
            && (self.single_command("keys").is_some_and(is_valid)
                || self.single_command("cluster").is_some())
    }

    /// Returns whether the reply may hold the only copy of elements that the transaction removes.
    /// This is the case for a pop, for a `MULTI` that can read elements and then delete them, and
    /// for a script that may write.
    pub fn pops(&self) -> bool {
        if !self.writes() {
            return false;
        }
        let parts = self.parts();
        let is_single = parts.shape == ReplyShape::Single;
        parts.commands().filter_map(Spec::of).any(|spec| match spec.name {
            "lpop" | "rpop" | "lmpop" | "blpop" | "brpop" | "blmpop" | "spop" | "zpopmin"
            | "zpopmax" | "zmpop" | "bzpopmin" | "bzpopmax" | "bzmpop" | "getdel" | "hgetdel" => {
                true
            }
            "eval" | "evalsha" | "fcall" => true,
            "del" | "unlink" | "ltrim" | "zremrangebyrank" | "zremrangebyscore"
            | "zremrangebylex" => !is_single,
            _ => false,
        })
    }

    /// Returns the kind of save if the transaction is a single valid `SAVE` or `BGSAVE` from a
    /// client that is permitted to send it.
    ///
    /// Such a command is alone in its batch, so that the saved state includes all earlier commands
    /// of its pipeline and none of the later ones.
    #[inline]
    pub fn save_mode(&self) -> Option<SaveMode> {
        if self.needs.any_key { self.permitted_save_mode() } else { None }
    }

    fn permitted_save_mode(&self) -> Option<SaveMode> {
        if self.needs.entry || self.scope.is_confined() {
            return None;
        }
        if self.single_command("save").is_some_and(|words| words.len() == 1) {
            return Some(SaveMode::Foreground);
        }
        let words = self.single_command("bgsave").filter(|words| words.len() <= 2)?;
        let is_valid = words.skip(1).all(|option| option.eq_ignore_ascii_case(b"schedule"));
        is_valid.then_some(SaveMode::Background)
    }

    /// Returns whether the transaction is a read that is served outside the command table, alone in
    /// its batch. This is the case for a [poll](crate::request::poll), a page of a watch, and an
    /// `XREAD` of the change history.
    #[inline]
    pub fn is_standalone(&self) -> bool {
        self.needs.standalone && !self.needs.entry
    }

    /// Returns the command's name and arguments if the transaction is standalone and the command is
    /// named `name`.
    #[inline]
    pub fn standalone_command(&self, name: &str) -> Option<Args<'_>> {
        self.is_standalone().then(|| self.single_command(name))?
    }

    /// Returns whether the transaction is a single command from a Redis client that may
    /// [wait](crate::request::waiter). Such a transaction is alone in its batch.
    #[inline]
    pub fn may_block(&self) -> bool {
        self.may_block
    }

    /// Returns whether the transaction may publish messages, either directly or from a script.
    #[inline]
    pub fn may_publish(&self) -> bool {
        self.publishes || self.needs.interpreter
    }

    /// Returns whether the transaction must run on the leader even if it only reads. There are
    /// three reasons for this. A `SCAN` cursor is valid on only one server. Only the leader has a
    /// running script to show or kill. And only the leader knows the current idle times of stream
    /// consumers, and the progress of the replicas.
    pub fn needs_leader(&self) -> bool {
        let needs_leader = |words| Spec::of(words).is_some_and(Spec::needs_leader);
        let asks_leader = |mut words: Args<'_>| {
            let name = words.next().unwrap_or_default();
            name.eq_ignore_ascii_case(b"script")
                || name.eq_ignore_ascii_case(b"function")
                || name.eq_ignore_ascii_case(b"wait")
                || name.eq_ignore_ascii_case(b"waitaof")
                || name.eq_ignore_ascii_case(b"replicas.count")
                || (name.eq_ignore_ascii_case(b"xinfo") && words.len() > 2)
        };

        // To avoid iterating over a huge transaction, send one that may access any key to the
        // leader unchecked, and check only the first command of any other large one.
        match self.needs.any_key {
            true => self.needs.long_work || self.parts().commands().any(needs_leader),
            false => {
                self.key_of_get().is_none()
                    && self
                        .parts()
                        .commands()
                        .take(if self.is_large() { 1 } else { usize::MAX })
                        .any(asks_leader)
            }
        }
    }

    /// Returns the keys named by the conditions and commands, each with its database.
    pub fn keys(&self) -> impl Iterator<Item = (u8, &[u8])> {
        let parts = self.parts();
        let db = parts.db;
        let command_keys = parts
            .commands()
            .filter_map(|words| Some(Spec::of(words)?.keys_of(words)))
            .flatten()
            .map(move |key| (db, key));
        parts.conditions().map(|condition| (condition.db, condition.key)).chain(command_keys)
    }

    /// Attaches a client's permissions. The ACL rules are omitted unless the transaction may access
    /// keys that it does not name.
    #[inline]
    pub fn set_scope(&mut self, scope: &Scope) {
        let Requirements { any_key, standalone, .. } = self.needs;
        let rules = scope.rules.as_ref().filter(|_| {
            self.needs.interpreter || (any_key || standalone) && !scope.has_all_permissions()
        });
        self.scope = Scope {
            prefix: scope.prefix.clone(),
            is_read_only: scope.is_read_only,
            rules: rules.cloned(),
        };
    }

    /// Checks the conditions and commands against `scope`. Commands called by a script are checked
    /// when the script runs.
    ///
    /// # Errors
    /// Returns the permission that the client lacks.
    pub fn check(&self, scope: &Scope) -> Result<(), Denial> {
        let parts = self.parts();
        // A Redis client has already passed these checks, when it sent `SELECT` and when its
        // command names were resolved.
        if self.form == ReplyEncoding::Packed && scope.rules.is_some() {
            self.check_names(scope)?;
            let select = Spec::named(b"select").expect("SELECT is in the command table");
            for db in parts.conditions().map(|it| it.db).chain([parts.db]).filter(|db| *db != 0) {
                scope.check_name(select)?;
                scope.check(select, [b"select", db.to_string().as_bytes()].into_iter())?;
            }
        }
        if scope.has_all_permissions() {
            return Ok(());
        }

        // A `WATCH` condition does not count as a read of its key, but all other conditions do.
        for Condition { key, test, .. } in parts.conditions() {
            let reads = !matches!(test, Predicate::Unchanged { .. });
            if !scope.permits_key(key, KeyUse { reads, writes: false }) {
                return Err(Denial::Key(key.to_vec()));
            }
        }
        parts
            .commands()
            .try_for_each(|words| Spec::of(words).map_or(Ok(()), |it| scope.check(it, words)))
    }

    /// Checks that no command has been renamed, or is reserved for nodes acting on behalf of a
    /// Redis client.
    ///
    /// # Errors
    /// Returns a denial for the first such command.
    pub fn check_names(&self, scope: &Scope) -> Result<(), Denial> {
        self.parts().commands().filter_map(Spec::of).try_for_each(|spec| match spec.name {
            commands::CHANGE_SETTINGS | commands::LOAD_USERS => Err(Denial::Command(spec.name)),
            _ => scope.check_name(spec),
        })
    }
}

/// Returns whether a transaction of this size sets [`Requirements::long_work`].
#[inline]
fn needs_long_work(
    commands: usize,
    arg_count: usize,
    bytes: usize,
    max_value_bytes: usize,
) -> bool {
    commands > 10_000
        || arg_count > 100_000
        || (bytes > 4 << 20 && bytes - (64 << 10) > SizeLimits::new(max_value_bytes).item)
}

// Tracked transactions. Their replies carry a `Footprint`, which lists the keys that they read or
// changed, for client-side caching.

impl Transaction {
    /// Returns which keys the transaction's footprint reports.
    #[inline]
    pub fn tracked(&self) -> Tracked {
        match self.body.first() {
            None | Some(..=SHAPE_BITS) => Tracked::Nothing,
            Some(first) if *first < Tracked::Reads as u8 => Tracked::Changes,
            Some(_) => Tracked::Reads,
        }
    }

    /// Sets which keys the footprint reports.
    pub fn track(&mut self, tracked: Tracked) {
        let mut body = BytesMut::from(std::mem::take(&mut self.body));
        body[0] = body[0] & SHAPE_BITS | tracked as u8;
        self.body = body.freeze();
    }
}

impl RunOutput {
    /// Wraps the reply with its footprint, which lists the keys that the transaction read and
    /// changed. Most errors are left unwrapped, because nodes must recognize them in order to act
    /// on them. `WRONGTYPE` is wrapped like a normal reply, because it reveals information about an
    /// item.
    #[cold]
    fn add_footprint(&mut self, draft: &mut Draft<'_>) {
        if !self.reply.is_error() || self.reply == WRONG_TYPE {
            let mut footprint = draft.footprint.take().map_or_else(Footprint::default, |it| *it);
            footprint.index = draft.index_tag() | draft.revision();
            footprint.add_effects(&self.effects(None, &[]));
            self.reply = footprint.wrap_reply(std::mem::replace(&mut self.reply, Reply::Nil));
        }
    }
}
