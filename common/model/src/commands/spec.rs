//! Static information about each command: its arity, keys and requirements.
//!
//! A [`Spec`] is one row of the command table. The *connection's handler* is the code that serves a
//! Redis connection on the client's node. A *format* is a version of the log and wire formats,
//! which matters while a cluster is being upgraded.
//!
//! A *rule* is the function that implements a command on a server. It reads and writes through a
//! [`Draft`], which is the stored data overlaid with the transaction's changes so far. The *change
//! history* is the record of recent writes, which clients can read as the stream `changes:PREFIX`.

use bytes::Bytes;

use super::arguments::{integer, is_keyword};
use super::category::Categories;
use super::draft::{
    Aborted, CHANGES_PREFIX, CommandResult, Draft, Footprint, Interpreter, Reply, SlotPolicy,
};
use super::errors::not_upgraded;
use crate::message::TopicKind;

/// What a command does to the data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// The command changes nothing.
    Read,
    /// The command may change keys.
    Write,
    /// The command runs or loads a script.
    Script,
}

pub(super) type PlainRule = fn(&mut Draft<'_>, &[Bytes]) -> CommandResult;
pub(super) type ScriptRule =
    fn(&mut Draft<'_>, &mut dyn Interpreter, &[Bytes]) -> Result<Reply, Aborted>;

/// A command's implementation. A rule receives the command's name followed by its arguments, whose
/// number has already been checked against the arity.
#[derive(Clone, Copy, Debug)]
pub(super) enum CommandFn {
    Plain(PlainRule),
    Script(ScriptRule),
    /// The first argument after the name selects a subcommand.
    Family(&'static [Spec]),
    /// Only the connection's handler can answer the command.
    Connection,
}

/// A bit set of command properties.
type Flags = u64;

/// See [`Spec::reaches_any_key`].
pub(super) const ANY_KEY: Flags = 1 << 2;
/// The command affects all users, so a user who may access only the keys with a given prefix may
/// not run it.
pub(super) const FULL_PERMISSIONS: Flags = 1 << 3;
/// See [`Spec::is_allowed_in_scripts`].
pub(super) const NO_SCRIPT: Flags = 1 << 4;
/// See [`Spec::is_internal`].
pub(super) const INTERNAL: Flags = 1 << 5;
/// See [`Spec::needs_leader`]. Combine it with [`ANY_KEY`], because `Transaction::needs_leader`
/// looks for this flag only in transactions that may access any key. Otherwise, that method must
/// list the command by name.
pub(super) const AT_LEADER: Flags = 1 << 40;
/// See [`Spec::is_standalone`].
pub(super) const STANDALONE: Flags = 1 << 7;
/// Redis's `denyoom`: the command may need more memory.
pub(super) const DENY_OOM: Flags = 1 << 8;
/// The command takes an element from a queue, so it is allowed at the memory limit even if it has
/// [`DENY_OOM`].
pub(super) const DRAINS: Flags = 1 << 9;
/// Redis's `fast`.
pub(super) const FAST: Flags = 1 << 10;
/// Redis's `blocking`.
pub(super) const BLOCKING: Flags = 1 << 11;
/// For this command, a key like `changes:PREFIX` names the history of changes. The code that reads
/// the history checks the permissions.
pub(super) const READS_CHANGES: Flags = 1 << 12;
/// The command is read-only here but is a write in Redis, so a read-only script may not call it.
pub(super) const WRITES_IN_REDIS: Flags = 1 << 13;
/// See [`Spec::is_allowed_before_auth`].
pub(super) const NO_AUTH: Flags = 1 << 14;
/// Gives a script command or a command without keys Redis's `readonly` flag. A command that reads
/// keys does not need this, because it is reported as `readonly` automatically.
pub(super) const READ_ONLY: Flags = 1 << 15;
/// The command publishes to the channel in its first argument, which Redis does not consider a
/// write.
pub(super) const PUBLISHES: Flags = 1 << 24;
/// The arguments are another command, and the permissions are checked for that inner command.
pub(super) const WRAPS: Flags = 1 << 25;
/// Redis's `admin` flag, which implies the categories `@admin` and `@dangerous`.
pub(super) const ADMIN: Flags = 1 << 26;
/// The command's key specification selects a cursor. Shards route the command by the cursor as if
/// it were a key, but the user needs no permission for it.
pub(super) const ROUTED_BY_CURSOR: Flags = 1 << 27;

/// The flag bits from this position up hold a format version: see `since`.
const SINCE_SHIFT: u32 = 56;

/// Returns the flag for a command introduced in format `version`. A command needs it until
/// [`OLDEST_PEER`](crate::version::OLDEST_PEER) reaches that format.
pub(super) const fn since(version: u32) -> Flags {
    (version as Flags) << SINCE_SHIFT
}

/// A row in the table of commands.
#[derive(Debug)]
pub struct Spec {
    /// The command's name in lower case. A subcommand has a name like `script|load`.
    pub name: &'static str,
    /// The number of arguments, counting the name. As in Redis, -N means at least N.
    pub arity: i32,
    /// What the command does to the data.
    pub access: Access,
    /// Which arguments are keys.
    pub keys: &'static [KeySpec],
    /// What the connection's handler does with the command, or `None` if it simply forwards it to a
    /// server.
    pub verb: Option<Verb>,
    flags: Flags,
    /// The ACL categories that do not follow from the flags.
    pub(super) categories: Categories,
    since: u32,
    pub(super) rule: CommandFn,
}

/// Constructors for the rows of the table: name, arity, keys and rule.
impl Spec {
    const fn new(
        name: &'static str,
        arity: i32,
        keys: &'static [KeySpec],
        rule: CommandFn,
    ) -> Spec {
        Spec {
            name,
            arity,
            access: Access::Read,
            keys,
            verb: None,
            flags: 0,
            categories: 0,
            since: 0,
            rule,
        }
    }

    pub(super) const fn read(
        name: &'static str,
        arity: i32,
        keys: &'static [KeySpec],
        rule: PlainRule,
    ) -> Spec {
        Spec::new(name, arity, keys, CommandFn::Plain(rule))
    }

    pub(super) const fn write(
        name: &'static str,
        arity: i32,
        keys: &'static [KeySpec],
        rule: PlainRule,
    ) -> Spec {
        Spec { access: Access::Write, ..Spec::read(name, arity, keys, rule) }
    }

    pub(super) const fn script(
        name: &'static str,
        arity: i32,
        keys: &'static [KeySpec],
        rule: ScriptRule,
    ) -> Spec {
        let spec = Spec::new(name, arity, keys, CommandFn::Script(rule));
        Spec { access: Access::Script, ..spec }.with(NO_SCRIPT | ANY_KEY)
    }

    /// Describes a command that only the connection's handler answers.
    pub(super) const fn connection(
        name: &'static str,
        arity: i32,
        keys: &'static [KeySpec],
        verb: Verb,
    ) -> Spec {
        Spec::new(name, arity, keys, CommandFn::Connection).with(NO_SCRIPT).handled_by(verb)
    }

    /// Describes a command whose first argument selects one of the subcommands in `members`.
    pub(super) const fn family(name: &'static str, members: &'static [Spec]) -> Spec {
        Spec::new(name, -2, NO_KEY, CommandFn::Family(members))
    }

    /// Lets the handler answer the command, outside of `MULTI` and scripts.
    pub(super) const fn handled_by(self, verb: Verb) -> Spec {
        Spec { verb: Some(verb), ..self }
    }

    /// Declares the command's ACL categories, apart from those that follow from its flags.
    pub(super) const fn acl(self, categories: Categories) -> Spec {
        Spec { categories, ..self }
    }

    /// Returns whether the row declares any of these categories.
    pub(super) fn declares(&self, categories: Categories) -> bool {
        self.categories & categories != 0
    }

    /// Lets the handler also answer this command when it is sent without a subcommand.
    pub(super) const fn without_subcommand(self, verb: Verb) -> Spec {
        Spec { arity: -1, ..self.handled_by(verb) }
    }

    /// Adds `flags`, which may include a format version from [`since`].
    pub(super) const fn with(mut self, flags: Flags) -> Spec {
        self.flags |= flags;
        if flags >> SINCE_SHIFT != 0 {
            self.since = (flags >> SINCE_SHIFT) as u32;
        }
        self
    }
}

impl Spec {
    /// Returns the first format version that has the command, or 0 if every peer has it.
    #[inline]
    pub fn since(&self) -> u32 {
        self.since
    }

    /// Returns the command's subcommands, if it has any.
    pub fn subcommands(&self) -> impl Iterator<Item = &'static Spec> + use<> {
        if let CommandFn::Family(members) = self.rule { members.iter() } else { [].iter() }
    }

    /// Returns whether the command is reserved for the store's own programs. Redis clients and
    /// scripts cannot call it.
    pub fn is_internal(&self) -> bool {
        self.has_flag(INTERNAL)
    }

    /// Returns whether the command is read-only but must go to the leader. Either successive calls
    /// have to reach the same server, as with `SCAN`, or the command is about the leader's own
    /// state, as with `LASTSAVE`.
    pub fn needs_leader(&self) -> bool {
        self.has_flag(AT_LEADER)
    }

    /// Returns whether only the handler of a Redis connection can answer the command.
    pub fn needs_connection(&self) -> bool {
        self.verb.is_some() && matches!(self.rule, CommandFn::Connection | CommandFn::Family(_))
    }

    /// Returns whether a script may call the command.
    pub fn is_allowed_in_scripts(&self) -> bool {
        !self.has_flag(NO_SCRIPT | INTERNAL)
    }

    /// Returns whether a client may send the command before logging in.
    pub fn is_allowed_before_auth(&self) -> bool {
        self.has_flag(NO_AUTH)
    }

    /// Returns whether this call is [standalone](crate::transaction::Transaction::is_standalone): a
    /// read that the server handles itself instead of running a rule. A command with keys is
    /// standalone only if one of them names the change history.
    #[inline]
    pub fn is_standalone<'a, W>(&self, args: W) -> bool
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        self.has_flag(STANDALONE)
            && (self.keys.is_empty() || self.keys_of(args).any(|key| self.is_change_stream(key)))
    }

    /// Returns whether this call may wait for an element or for replicas. Stream commands wait only
    /// with `BLOCK`.
    #[inline]
    pub fn may_block<'a>(&self, mut args: impl Iterator<Item = &'a [u8]>) -> bool {
        // Only stream commands have names that start with `x`.
        self.has_flag(BLOCKING)
            && (!self.name.starts_with('x') || args.any(|arg| is_keyword(arg, "block")))
    }

    fn is_change_stream(&self, key: &[u8]) -> bool {
        self.has_flag(READS_CHANGES) && key.starts_with(CHANGES_PREFIX)
    }

    /// Returns the arguments that are keys. The number of arguments need not match the arity.
    #[inline]
    pub fn keys_of<'a, W>(&self, args: W) -> impl Iterator<Item = &'a [u8]> + use<'a, W>
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        self.keys.iter().flat_map(move |keys| keys.select(args.clone()))
    }

    /// Calls `visit` with each key that [`Spec::keys_of`] would return. This is faster, because it
    /// has shortcuts for the most common key positions.
    #[inline]
    pub(crate) fn visit_keys<'a, W>(&self, mut args: W, mut visit: impl FnMut(&'a [u8]))
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        match self.keys {
            ONE_KEY => args.nth(1).into_iter().for_each(visit),
            ALL_KEYS => args.skip(1).for_each(visit),
            specs => specs.iter().for_each(|keys| keys.select(args.clone()).for_each(&mut visit)),
        }
    }

    /// Returns whether the first argument is the command's only key.
    #[inline]
    pub(crate) fn has_one_key(&self) -> bool {
        matches!(self.keys, ONE_KEY)
    }

    /// Returns whether the command may access keys other than those of [`Spec::keys_of`] in the
    /// initially selected database.
    #[inline]
    pub fn reaches_any_key(&self) -> bool {
        self.has_flag(ANY_KEY)
    }

    /// Returns whether the command publishes to the channel in its first argument.
    #[inline]
    pub fn publishes(&self) -> bool {
        self.has_flag(PUBLISHES)
    }

    /// Returns whether a shard must refuse the command while it is reserved (still being set up) or
    /// suspended (restored, recovered or replaced, and not yet readmitted). Commands that have a
    /// [`Verb`], such as those about the connection or the node, always run, except for saves. So do
    /// internal commands, unless they access keys on behalf of a client.
    pub(crate) fn needs_serving_shard(&self) -> bool {
        matches!(self.verb, None | Some(Verb::Save))
            && (!self.is_internal() || self.is_client_access())
    }

    /// Returns which keys the command may access on a shard.
    pub(crate) fn slot_policy(&self) -> SlotPolicy {
        match self.is_internal() && !self.is_client_access() {
            true => SlotPolicy::AnyOwned,
            false => SlotPolicy::Declared,
        }
    }

    /// Returns whether this internal command accesses keys on behalf of a client.
    fn is_client_access(&self) -> bool {
        !self.keys.is_empty() && self.name.starts_with("item.")
    }

    /// Returns whether the command may be rejected at the memory limit.
    #[inline]
    pub(super) fn needs_memory(&self) -> bool {
        self.has_flag(DENY_OOM) && !self.has_flag(DRAINS)
    }

    /// Returns whether some server in the cluster might be unable to read the command's effects,
    /// because the cluster still writes a format older than the command. A transaction that is not
    /// logged has no effects, so it may use any command.
    #[inline]
    pub(super) fn is_too_new(&self, draft: &Draft<'_>) -> bool {
        draft.version() < self.since && draft.is_logged
    }

    /// Runs `rule`, unless the command is too new for the cluster.
    #[inline]
    pub(super) fn run(
        &self,
        rule: PlainRule,
        draft: &mut Draft<'_>,
        args: &[Bytes],
    ) -> CommandResult {
        if self.is_too_new(draft) {
            return Err(not_upgraded(self.name));
        }
        draft.reply_bytes = 0;
        if let Some(footprint) = &mut draft.footprint {
            self.add_reads(args, footprint);
        }
        rule(draft, args)
    }

    /// Records the keys of a read command for `CLIENT TRACKING`.
    #[cold]
    fn add_reads(&self, args: &[Bytes], footprint: &mut Footprint) {
        if self.access == Access::Read {
            self.keys_of(args.iter().map(|arg| &arg[..])).for_each(|key| footprint.add_read(key));
        }
    }

    /// Returns whether `count` arguments, including the command name, match the arity.
    #[inline]
    pub(crate) fn accepts_arg_count(&self, count: usize) -> bool {
        let min = self.arity.unsigned_abs() as usize;
        count == min || self.arity < 0 && count > min
    }

    /// Returns whether the command has any of `flags`.
    #[inline]
    pub(super) fn has_flag(&self, flags: Flags) -> bool {
        self.flags & flags != 0
    }
}

// Key specifications describe which arguments of a command are keys. Permission checks depend on
// them, so they must cover every key that the rule may access.

pub(super) const NO_KEY: &[KeySpec] = &[];
pub(super) const ONE_KEY: &[KeySpec] = &[KeySpec::at(1)];
pub(super) const TWO_KEYS: &[KeySpec] = &[KeySpec::Range { first: 1, last: 2, step: 1 }];
pub(super) const ALL_KEYS: &[KeySpec] = &[KeySpec::Range { first: 1, last: -1, step: 1 }];
pub(super) const PAIRS: &[KeySpec] = &[KeySpec::Range { first: 1, last: -1, step: 2 }];

/// A key specification, which locates some of a command's keys. The command's name is at
/// position 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeySpec {
    /// Keys at fixed positions.
    Range {
        /// The position of the first key.
        first: usize,
        /// The position of the last key. -1 is the last argument.
        last: isize,
        /// The distance from one key to the next.
        step: usize,
    },
    /// The argument at this position says how many keys follow it.
    Counted(usize),
    /// The argument at this position says how many pairs of a key and a value follow it.
    CountedPairs(usize),
    /// The argument after each occurrence of the keyword, searching from the given position, as in
    /// `STORE key`.
    After(&'static str, usize),
    /// The first half of the arguments after the keyword, searching from the given position, as in
    /// `STREAMS a b 0 0`. The search skips the two names after `GROUP`.
    HalfAfter(&'static str, usize),
}

impl KeySpec {
    /// Returns the specification of a single key at position `position`.
    pub const fn at(position: usize) -> KeySpec {
        KeySpec::Range { first: position, last: position.cast_signed(), step: 1 }
    }

    /// Returns the keys that this specification selects from `args`. The number of arguments need
    /// not match the arity.
    #[inline]
    pub(super) fn select<'a, W>(self, args: W) -> impl Iterator<Item = &'a [u8]> + use<'a, W>
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        // Determine the positions to examine. For `After`, the filter below then keeps only the
        // arguments that follow the keyword.
        let (first, end, step) = match self {
            KeySpec::Range { first, last: last @ ..0, step } => {
                (first, args.len().saturating_add_signed(last + 1), step)
            }
            KeySpec::Range { first, last, step } => (first, last.unsigned_abs() + 1, step),
            KeySpec::Counted(at) | KeySpec::CountedPairs(at) => {
                let step = if self == KeySpec::Counted(at) { 1 } else { 2 };
                let count = args.clone().nth(at).and_then(integer).and_then(|n| n.try_into().ok());
                (at + 1, count.unwrap_or(0_usize).saturating_mul(step).saturating_add(at + 1), step)
            }
            KeySpec::After(_, from) => (from, args.len(), 1),
            KeySpec::HalfAfter(keyword, from) => {
                let mut rest = args.clone().skip(from);
                while let Some(arg) = rest.next().filter(|arg| !is_keyword(arg, keyword)) {
                    if is_keyword(arg, "group") {
                        rest.nth(1);
                    }
                }
                let first = args.len() - rest.len();
                (first, first + rest.len() / 2, 1)
            }
        };
        let mut follows_keyword = false;
        args.take(end).skip(first).step_by(step).filter(move |arg| match self {
            KeySpec::After(keyword, _) => {
                std::mem::replace(&mut follows_keyword, is_keyword(arg, keyword))
            }
            KeySpec::Range { .. }
            | KeySpec::Counted(_)
            | KeySpec::CountedPairs(_)
            | KeySpec::HalfAfter(..) => true,
        })
    }
}

/// What a connection's handler does with a command, instead of just sending it to a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "each has the name of its command")]
pub enum Verb {
    /// `ASKING`. It changes nothing, because a shard never replies with `ASK`.
    Asking,
    Auth,
    /// `CLIENT CACHING`, `GETREDIR` and `TRACKINGINFO`.
    Caching,
    Client,
    Command,
    /// `CONFIG GET`. A server answers it, and the handler adds the parameters of its own node.
    ConfigGet,
    /// A change to settings or users, such as `CONFIG SET` or `ACL SETUSER`. The node applies the
    /// change before the client's next command.
    Configure,
    Discard,
    Echo,
    Exec,
    Hello,
    /// `INFO` and `ROLE`. A server answers, and the handler adds the fields of its own node.
    Info,
    Monitor,
    Multi,
    /// A command about the node or its clients, such as `SLOWLOG GET`.
    Node,
    Ping,
    /// A subcommand of `PUBSUB`. A server replies with the subscribers of the whole cluster. If the
    /// node serves Redis Cluster clients, which add up the replies of all nodes, the connection
    /// handler replaces that reply with one about the node's own subscribers.
    PubSub,
    Quit,
    /// `READONLY` and `READWRITE`. They change nothing, as every node serves all commands.
    ReadMode,
    Replconf,
    /// `CLIENT REPLY`.
    Reply,
    Reset,
    /// `CONFIG RESETSTAT`. A server runs it first, then the node that the client is connected to.
    ResetStats,
    /// `SAVE`, `BGSAVE` and `BGREWRITEAOF`. The leader runs them, and the handler replaces the reply
    /// with an error if the leader's files are on another host.
    Save,
    Select,
    Shutdown,
    Subscribe(TopicKind),
    Sync,
    /// `CLIENT TRACKING`.
    Tracking,
    Unsubscribe(TopicKind),
    Unwatch,
    Watch,
}
