//! Transactions: conditions on several keys, then commands, else others. Each command of a Redis
//! client is one, and so is a `MULTI` with its `WATCH`.
//!
//! For example, a client sends `INCR hits`, and the value is 41:
//!
//! ```text
//! client's bytes -> Transaction -> the leader runs it on a draft -> Effects: hits = 42, reply 42
//!                                                                -> one entry of the log
//!                                                                -> all servers apply the effects
//!                                                                -> Reply -> client's bytes
//! ```
//!
//! **Only the leader runs commands and scripts.** It runs them against the state at the end of its
//! log, which includes what it has proposed and not applied yet. If the entry is ever committed, it
//! follows exactly these entries. So the effects are right, and replicas cannot differ by a fault
//! in a command or an interpreter. A transaction that only reads needs no entry: any server runs it
//! against its keystore, as it answers a `get`.
//!
//! | file | contents |
//! | --- | --- |
//! | `body` | what a client asks for |
//! | `run` | the whole run, of which each of its [`commands`] is a step |
//! | `load` | the keys of a Redis's snapshot as effects |

mod body;
mod load;
mod run;
#[cfg(test)]
mod tests;

use bytes::{Bytes, BytesMut};

use crate::commands::acl::{Denial, KeyUse};
use crate::commands::draft::WRONG_TYPE;
use crate::commands::{self, Access, Spec};
use crate::limits::{MAX_COMMANDS, MAX_PLAIN_TRANSACTION_BYTES, MAX_WORDS, Sizes};
use crate::operation::FIRST_HIGH_DB;
use crate::version::{ACLS, HIGH_DATABASES, LARGE_VALUES, LONG_WORK, NEWEST, TRANSACTIONS};
use body::SHAPE_BITS;

pub use crate::commands::draft::{
    Aborted, BYTES_PER_ITEM, Backlog, Base, Budget, Call, Draft, Edit, Effect, Effects, Facts,
    Flushes, Footprint, HistorySummary, Hunk, Hunks, Interpreter, Item, KillSwitch, Measured,
    OUT_OF_MEMORY, OwnedFlushes, OwnedSwap, Purpose, Put, REPLY_TOO_LARGE, Reply, Scope, Script,
    ScriptCalls, Size, Source, Spliced, Stored, Swap,
};
pub use body::{Builder, Commands, Condition, Parts, Shape, Test, Tracked, Words, put_single};
pub use load::SnapshotPart;
pub use run::Done;

/// See [`Transaction::is_large`].
const LARGE_BYTES: usize = 32 * 1024;

/// A transaction, on its way from a client to the server that runs it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    body: Bytes,
    needs: Needs,
    origin: u32,
    may_block: bool,
    /// It only reads, and gets an entry all the same.
    is_logged_read: bool,
    /// Whether it has a `PUBLISH` or an `SPUBLISH`. Only the node of its client needs to know.
    publishes: bool,
    /// Whether it has a command that earlier servers would take for an unknown read.
    needs_acls: bool,
    /// Whether the items that it reads do not count as used: `CLIENT NO-TOUCH`.
    pub peeks: bool,
    /// Whether its reply is to come with the [`ScriptCalls`].
    pub is_monitored: bool,
    /// The form of the answer.
    pub form: ReplyForm,
    /// The limit for values of the port that has received it: see [`Sizes::of`].
    pub max_value_bytes: usize,
    /// What its client may do.
    pub scope: Scope,
    /// For a blocking pop: the tag under which the cluster keeps its elements, until it gets a
    /// [settlement](crate::request::settlements). The polls before it have the same. 0 for none.
    pub delivery_tag: u64,
}

/// The form of the answer to a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyForm {
    /// The [binary form](Reply::encode), in a block of memcached's text protocol.
    Packed,
    /// RESP2.
    Resp2,
    /// RESP3.
    Resp3,
}

/// Whether a client waits until its save is on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveMode {
    /// `SAVE`, which waits.
    Foreground,
    /// `BGSAVE`, which gets its reply as soon as the state is frozen.
    Background,
}

/// What the commands of a transaction need.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Needs {
    /// An entry of the log.
    pub entry: bool,
    /// The items as they are. Otherwise its effects are the same in any state.
    pub state: bool,
    /// The interpreter of scripts.
    pub interpreter: bool,
    /// Items under other keys than [`Transaction::keys`].
    pub any_key: bool,
    /// To be alone in its transaction: see [`Transaction::is_standalone`].
    pub standalone: bool,
    /// A server that speaks [`LONG_WORK`]: it is too large for others.
    pub long_work: bool,
}

impl Needs {
    /// Adds those of a command in a transaction of this shape.
    #[inline(always)]
    fn add<'a, W>(&mut self, spec: &Spec, words: W, shape: Shape)
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        self.entry |= spec.access != Access::Read;
        self.interpreter |= spec.access == Access::Script;
        self.state |= !spec.is_blind(words.clone());
        self.any_key |= spec.reaches_any_key();
        self.standalone |= shape == Shape::Single && spec.is_standalone(words);
    }
}

/// The reason why bytes are no transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TransactionError {
    /// They are malformed.
    #[error("the transaction is malformed")]
    Malformed,
    /// They exceed a limit.
    #[error(
        "the transaction is too large: split it. It may have {MAX_COMMANDS} commands, {MAX_WORDS} \
         arguments and {0} bytes"
    )]
    TooLarge(usize),
}

impl Transaction {
    /// Checks a body from a [`Builder`], or from [`put_single`]. Unknown commands and wrong
    /// arguments are no error here: they get theirs when they run.
    ///
    /// # Errors
    /// [`TransactionError`].
    pub fn new(
        body: Bytes,
        form: ReplyForm,
        max_value_bytes: usize,
    ) -> Result<Self, TransactionError> {
        Transaction::of_origin(NEWEST, body, form, max_value_bytes)
    }

    /// Like [`Transaction::new`], for a body that a node of this format has taken from its client.
    /// Such a node takes a newer command for a read that anybody may send. So that is refused.
    ///
    /// # Errors
    /// [`TransactionError`].
    #[inline]
    pub fn of_origin(
        origin: u32,
        body: Bytes,
        form: ReplyForm,
        max_value_bytes: usize,
    ) -> Result<Self, TransactionError> {
        let parts = Parts::of(&body).ok_or(TransactionError::Malformed)?;
        let (mut needs, mut commands, mut words) = (Needs::default(), 0, 0);
        let mut may_block = false;
        let mut publishes = false;
        let mut needs_acls = false;
        let conditions = parts.check(|command| {
            (commands, words) = (commands + 1, words + command.len());
            // Both sides must agree on which transactions are writes, because those are numbered.
            if let Some(spec) = Spec::of(command).filter(|spec| spec.since() <= origin) {
                needs.add(spec, command, parts.shape);
                publishes |= spec.publishes();
                needs_acls |= spec.changes_users();
                may_block = spec.may_block(command)
                    && parts.shape == Shape::Single
                    && form != ReplyForm::Packed;
            }
        });
        let conditions = conditions.ok_or(TransactionError::Malformed)?;
        (needs.state, words) = (needs.state || conditions > 0, words + conditions);
        if body[0] > body::SHAPE_BITS {
            if form == ReplyForm::Packed {
                return Err(TransactionError::Malformed);
            }
            // Its footprint tells its place in the log.
            needs.state = true;
        }
        needs.long_work = exceeds_format_3(commands, words, body.len(), max_value_bytes);
        if needs.long_work {
            let most_bytes = Sizes::of(max_value_bytes, origin).transaction;
            if commands > MAX_COMMANDS || words > MAX_WORDS || body.len() > most_bytes {
                return Err(TransactionError::TooLarge(most_bytes));
            }
        }
        Ok(Transaction {
            body,
            needs,
            origin,
            may_block,
            publishes,
            needs_acls,
            is_logged_read: false,
            peeks: false,
            is_monitored: false,
            form,
            max_value_bytes,
            scope: Scope::default(),
            delivery_tag: 0,
        })
    }

    /// The same under another limit for values.
    ///
    /// # Errors
    /// It is too large for that limit.
    pub fn with_limit(&self, max_value_bytes: usize) -> Result<Self, TransactionError> {
        let new = Self::of_origin(self.origin, self.body.clone(), self.form, max_value_bytes)?;
        let needs = Needs { long_work: new.needs.long_work, ..self.needs };
        Ok(Transaction { needs, max_value_bytes, ..self.clone() })
    }

    /// Like [`Transaction::new`], for the body that [`put_single`] has made of these words. That is not
    /// parsed again.
    ///
    /// # Errors
    /// [`TransactionError::TooLarge`].
    #[inline(always)]
    pub fn of_command<'a>(
        (spec, words): (&Spec, impl ExactSizeIterator<Item = &'a [u8]> + Clone),
        body: Bytes,
        form: ReplyForm,
        max_value_bytes: usize,
    ) -> Result<Self, TransactionError> {
        if exceeds_format_3(1, words.len(), body.len(), 0) {
            return Transaction::new(body, form, max_value_bytes);
        }
        let (mut needs, scope) = (Needs::default(), Scope::default());
        needs.add(spec, words.clone(), Shape::Single);
        let may_block = spec.may_block(words) && form != ReplyForm::Packed;
        let new = Transaction {
            body,
            needs,
            origin: NEWEST,
            may_block,
            publishes: spec.publishes(),
            needs_acls: spec.changes_users(),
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

    /// Takes a body whose `needs` another node has found with [`Transaction::new`]. To check a million
    /// commands again would hold up a server's loop.
    ///
    /// # Errors
    /// It does not even begin like a body.
    pub fn checked(
        origin: u32,
        body: Bytes,
        needs: Needs,
        form: ReplyForm,
        max_value_bytes: usize,
    ) -> Result<Self, TransactionError> {
        Parts::of(&body).ok_or(TransactionError::Malformed)?;
        Ok(Transaction {
            body,
            needs,
            origin,
            may_block: false,
            publishes: false,
            needs_acls: false,
            is_logged_read: false,
            peeks: false,
            is_monitored: false,
            form,
            max_value_bytes,
            scope: Scope::default(),
            delivery_tag: 0,
        })
    }

    /// The newest format of the node that has taken it from its client.
    #[inline]
    pub fn origin(&self) -> u32 {
        self.origin
    }

    /// Its binary form.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Its conditions and commands.
    #[inline]
    pub fn parts(&self) -> Parts<'_> {
        Parts::of(&self.body).expect("it was checked")
    }

    /// What it needs.
    #[inline]
    pub fn needs(&self) -> Needs {
        self.needs
    }

    /// The oldest version whose servers take a transaction of its size, in its databases, and with its rights.
    pub fn least_version(&self) -> u32 {
        let parts = self.parts();
        if parts.db >= FIRST_HIGH_DB || parts.conditions().any(|it| it.db >= FIRST_HIGH_DB) {
            return HIGH_DATABASES;
        }
        match self.needs.long_work {
            _ if self.needs_acls || self.scope.rules.is_some() => ACLS,
            false => TRANSACTIONS,
            true if self.body.len() <= MAX_PLAIN_TRANSACTION_BYTES => LONG_WORK,
            true => LARGE_VALUES,
        }
    }

    /// Gives a transaction that only reads an entry, too. Then a repeat gets the same reply.
    pub fn log(&mut self) {
        self.is_logged_read |= !self.needs.entry;
        self.needs.entry = true;
    }

    /// Whether it has a command that may write. A [logged](Transaction::log) read has none.
    #[inline]
    pub fn writes(&self) -> bool {
        self.needs.entry && !self.is_logged_read
    }

    /// The first argument of a single command in database 0. It is mostly a key, and worth
    /// prefetching.
    #[inline]
    pub fn likely_key(&self) -> Option<&[u8]> {
        body::first_argument(&self.body)
    }

    /// Its key, if it is a single `GET` in database 0.
    #[inline]
    pub fn key_of_get(&self) -> Option<&[u8]> {
        body::key_of_get(&self.body)
    }

    /// The name of its command, or of its kind.
    pub fn name(&self) -> &'static str {
        let parts = self.parts();
        match parts.shape {
            Shape::Single => parts.commands().find_map(Spec::of).map_or("other", |spec| spec.name),
            Shape::Exec => "exec",
            Shape::Branch => "txn",
        }
    }

    /// The words of its command, if it is a single one with this name.
    pub fn single(&self, name: &str) -> Option<Words<'_>> {
        let parts = self.parts();
        let words = parts.commands().next().filter(|_| parts.shape == Shape::Single)?;
        { words }.next()?.eq_ignore_ascii_case(name.as_bytes()).then_some(words)
    }

    /// Whether even a pass over its keys could hold up a server's loop.
    #[inline]
    pub fn is_large(&self) -> bool {
        self.body.len() > LARGE_BYTES
    }

    /// Whether it is a single `KEYS`, which examines all items.
    pub fn lists_keys(&self) -> bool {
        let is_valid = |words: Words<'_>| {
            words.len() == 2 && words.last().is_some_and(|it| commands::glob::check(it).is_ok())
        };
        self.needs.any_key && !self.needs.entry && self.single("keys").is_some_and(is_valid)
    }

    /// Whether its reply may have the only copy of elements that it removes. That holds for a pop,
    /// for a `MULTI` that can read elements and then delete them, and for a script that may write.
    pub fn pops(&self) -> bool {
        if !self.writes() {
            return false;
        }
        let parts = self.parts();
        let is_single = parts.shape == Shape::Single;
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

    /// The kind of save, if this is a single valid `SAVE` or `BGSAVE` of a client that may send one.
    /// Such a command has a batch of its own, so that the saved state has all earlier commands of
    /// its pipeline and no later one.
    #[inline]
    pub fn save_mode(&self) -> Option<SaveMode> {
        if self.needs.any_key { self.permitted_save_mode() } else { None }
    }

    fn permitted_save_mode(&self) -> Option<SaveMode> {
        if self.needs.entry || self.scope.is_confined() {
            return None;
        }
        if self.single("save").is_some_and(|words| words.len() == 1) {
            return Some(SaveMode::Foreground);
        }
        let words = self.single("bgsave").filter(|words| words.len() <= 2)?;
        let is_valid = words.skip(1).all(|option| option.eq_ignore_ascii_case(b"schedule"));
        is_valid.then_some(SaveMode::Background)
    }

    /// Whether it is a read that is served outside the table of commands, in a batch of its own: a
    /// [poll](crate::request::poll), a page of a watch, or an `XREAD` of the history.
    #[inline]
    pub fn is_standalone(&self) -> bool {
        self.needs.standalone && !self.needs.entry
    }

    /// The words of its command, if it is standalone and has this name.
    #[inline]
    pub fn standalone(&self, name: &str) -> Option<Words<'_>> {
        self.is_standalone().then(|| self.single(name))?
    }

    /// Whether it is a single command of a Redis client that may [wait](crate::request::waiter). It
    /// then has a batch of its own.
    #[inline]
    pub fn may_block(&self) -> bool {
        self.may_block
    }

    /// Whether it may send messages, by a command or by a script.
    #[inline]
    pub fn may_publish(&self) -> bool {
        self.publishes || self.needs.interpreter
    }

    /// Whether it must run at the leader although it only reads. The cursor of a `SCAN` is valid at
    /// one server, and only the leader has a script to show or kill, and knows how idle consumers are.
    pub fn needs_leader(&self) -> bool {
        let needs_leader = |words| Spec::of(words).is_some_and(Spec::needs_leader);
        let asks_leader = |mut words: Words<'_>| {
            let name = words.next().unwrap_or_default();
            name.eq_ignore_ascii_case(b"script")
                || name.eq_ignore_ascii_case(b"function")
                || (name.eq_ignore_ascii_case(b"xinfo") && words.len() > 2)
        };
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

    /// The keys that its conditions and commands name, each with its database.
    pub fn keys(&self) -> impl Iterator<Item = (u8, &[u8])> {
        let parts = self.parts();
        let db = parts.db;
        let of_commands = parts
            .commands()
            .filter_map(|words| Some(Spec::of(words)?.keys_of(words)))
            .flatten()
            .map(move |key| (db, key));
        parts.conditions().map(|condition| (condition.db, condition.key)).chain(of_commands)
    }

    /// Gives it a client's rights. The rules stay behind, unless it may use keys that it does not name.
    #[inline]
    pub fn set_scope(&mut self, scope: &Scope) {
        let Needs { any_key, standalone, .. } = self.needs;
        let rules = scope.rules.as_ref().filter(|_| {
            self.needs.interpreter || (any_key || standalone) && !scope.has_all_rights()
        });
        self.scope = Scope {
            prefix: scope.prefix.clone(),
            is_read_only: scope.is_read_only,
            rules: rules.cloned(),
        };
    }

    /// Checks its conditions and commands. What a script does is checked when it runs.
    ///
    /// # Errors
    /// What the client lacks.
    pub fn check(&self, scope: &Scope) -> Result<(), Denial> {
        let parts = self.parts();
        // A Redis client has passed these checks with its `SELECT`, and when its names were resolved.
        if self.form == ReplyForm::Packed && scope.rules.is_some() {
            self.check_names(scope)?;
            let select = Spec::named(b"select").expect("it is in the table");
            for db in parts.conditions().map(|it| it.db).chain([parts.db]).filter(|db| *db != 0) {
                scope.check_name(select)?;
                scope.check(select, [b"select", db.to_string().as_bytes()].into_iter())?;
            }
        }
        if scope.has_all_rights() {
            return Ok(());
        }
        for Condition { key, test, .. } in parts.conditions() {
            let reads = !matches!(test, Test::Unchanged { .. });
            if !scope.has_key(key, KeyUse { reads, writes: false }) {
                return Err(Denial::Key(key.to_vec()));
            }
        }
        parts
            .commands()
            .try_for_each(|words| Spec::of(words).map_or(Ok(()), |it| scope.check(it, words)))
    }

    /// Checks that none of its commands is renamed, or only for the node of a Redis client.
    ///
    /// # Errors
    /// The first that is.
    pub fn check_names(&self, scope: &Scope) -> Result<(), Denial> {
        self.parts().commands().filter_map(Spec::of).try_for_each(|spec| match spec.name {
            commands::CHANGE_SETTINGS | commands::LOAD_USERS => Err(Denial::Command(spec.name)),
            _ => scope.check_name(spec),
        })
    }
}

/// Whether a program of format 3 would take such a transaction for a malformed one.
#[inline]
fn exceeds_format_3(commands: usize, words: usize, bytes: usize, max_value_bytes: usize) -> bool {
    commands > 10_000
        || words > 100_000
        || (bytes > 4 << 20 && bytes - (64 << 10) > Sizes::of(max_value_bytes, TRANSACTIONS).item)
}

// Transactions whose replies carry a `Footprint`.

impl Transaction {
    /// What its footprint tells.
    #[inline]
    pub fn tracked(&self) -> Tracked {
        match self.body.first() {
            None | Some(..=SHAPE_BITS) => Tracked::Nothing,
            Some(first) if *first < Tracked::Reads as u8 => Tracked::Changes,
            Some(_) => Tracked::Reads,
        }
    }

    /// Changes that. Only a cluster that speaks [`TRACKING`](crate::version::TRACKING) can read a
    /// tracked transaction.
    pub fn track(&mut self, tracked: Tracked) {
        let mut body = BytesMut::from(std::mem::take(&mut self.body));
        body[0] = body[0] & SHAPE_BITS | tracked as u8;
        self.body = body.freeze();
        self.needs.state = true;
    }

    /// Returns the index for its footprint, if it has one.
    #[inline]
    fn begin_footprint(&self, draft: &mut Draft<'_>) -> Option<u64> {
        match self.tracked() {
            Tracked::Nothing => return None,
            Tracked::Changes => {}
            Tracked::Reads => draft.footprint = Some(Box::default()),
        }
        Some(draft.revision())
    }
}

impl Done {
    /// Wraps the reply. Nodes act on errors, so these stay bare, except the one that tells of an item.
    #[cold]
    fn add_footprint(&mut self, index: u64, draft: &mut Draft<'_>) {
        if !self.reply.is_error() || self.reply == WRONG_TYPE {
            let mut footprint = draft.footprint.take().map_or_else(Footprint::default, |it| *it);
            footprint.index = index;
            footprint.add_effects(&self.effects(None, &[]));
            self.reply = footprint.around(std::mem::replace(&mut self.reply, Reply::Nil));
        }
    }
}
