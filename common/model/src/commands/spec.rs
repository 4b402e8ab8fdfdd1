//! What is known about a command before it runs: its arity, its keys, what it needs.

use bytes::Bytes;

use super::arguments::{integer, is};
use super::draft::{Aborted, Answer, CHANGES_PREFIX, Draft, Footprint, Interpreter, Reply};
use super::errors::not_upgraded;
use crate::operation::TopicKind;
use crate::version::{ACLS, COLLECTIONS, TRANSACTIONS};

/// What a command does to the items.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It changes nothing.
    Read,
    /// It may change items.
    Write,
    /// It runs or loads a script.
    Script,
}

pub(super) type PlainRule = fn(&mut Draft<'_>, &[Bytes]) -> Answer;
pub(super) type ScriptRule =
    fn(&mut Draft<'_>, &mut dyn Interpreter, &[Bytes]) -> Result<Reply, Aborted>;

/// The meaning of a command. A rule gets all words, and their number fits the arity.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rule {
    Plain(PlainRule),
    Script(ScriptRule),
    /// The second word names a subcommand.
    Family(&'static [Spec]),
    /// Only a connection can answer it.
    Connection,
}

/// The properties of a command, a bit for each.
type Flags = u64;

/// Its rule never reads the draft.
pub(super) const BLIND: Flags = 1;
/// It has the options of `SET`. With some of them, it is not blind.
pub(super) const SET_OPTIONS: Flags = 1 << 1;
/// See [`Spec::reaches_any_key`].
pub(super) const ANY_KEY: Flags = 1 << 2;
/// It affects all users, so a user with a prefix may not run it.
pub(super) const FULL_RIGHTS: Flags = 1 << 3;
/// See [`Spec::is_for_scripts`].
pub(super) const NO_SCRIPT: Flags = 1 << 4;
/// See [`Spec::is_internal`].
pub(super) const INTERNAL: Flags = 1 << 5;
/// Programs of format 3 have it.
pub(super) const FORMAT_3: Flags = since(TRANSACTIONS);
/// See [`Spec::needs_leader`]. It counts only together with [`ANY_KEY`].
pub(super) const AT_LEADER: Flags = 1 << 40;
/// See [`Spec::is_standalone`].
pub(super) const STANDALONE: Flags = 1 << 7;
/// Redis's `denyoom`: it may need more memory.
pub(super) const DENY_OOM: Flags = 1 << 8;
/// It takes an element from a queue. So it runs at the memory limit, even with [`DENY_OOM`].
pub(super) const DRAINS: Flags = 1 << 9;
/// Redis's `fast`.
pub(super) const FAST: Flags = 1 << 10;
/// Redis's `blocking`.
pub(super) const BLOCKING: Flags = 1 << 11;
/// A key like `changes:PREFIX` names the history. The rights to that are checked where it is read.
pub(super) const READS_CHANGES: Flags = 1 << 12;
/// It only reads here, but writes in Redis. So a read-only script may not call it.
pub(super) const WRITES_IN_REDIS: Flags = 1 << 13;
/// See [`Spec::needs_no_login`].
pub(super) const NO_AUTH: Flags = 1 << 14;
/// Redis's `readonly`, for a script or a command without keys. A read of keys has it anyway.
pub(super) const READ_ONLY: Flags = 1 << 15;
/// It sends a message to the channel in its first argument. Redis does not call that a write.
pub(super) const PUBLISHES: Flags = 1 << 24;
/// Its arguments are another command, whose rights count.
pub(super) const WRAPS: Flags = 1 << 25;

/// The bits from here on hold a version.
const SINCE_SHIFT: u32 = 56;

/// The flag of a command that programs have from this format on. Only those of format 4 need none.
pub(super) const fn since(version: u32) -> Flags {
    (version as Flags) << SINCE_SHIFT
}

/// A line in the table of commands.
#[derive(Debug)]
pub struct Spec {
    /// Its name in lower case. That of a subcommand is like `script|load`.
    pub name: &'static str,
    /// The number of its words, with the name. If negative, at least so many.
    pub arity: i32,
    /// What it does to the items.
    pub access: Access,
    /// Which of its words are keys.
    pub keys: &'static [Keys],
    /// What a connection does with it. `None` if it goes to a server.
    pub verb: Option<Verb>,
    flags: Flags,
    since: u32,
    pub(super) rule: Rule,
}

/// The lines of the table: name, arity, keys and rule.
impl Spec {
    const fn new(name: &'static str, arity: i32, keys: &'static [Keys], rule: Rule) -> Spec {
        let since = COLLECTIONS;
        Spec { name, arity, access: Access::Read, keys, verb: None, flags: 0, since, rule }
    }

    pub(super) const fn read(
        name: &'static str,
        arity: i32,
        keys: &'static [Keys],
        rule: PlainRule,
    ) -> Spec {
        Spec::new(name, arity, keys, Rule::Plain(rule))
    }

    pub(super) const fn write(
        name: &'static str,
        arity: i32,
        keys: &'static [Keys],
        rule: PlainRule,
    ) -> Spec {
        Spec { access: Access::Write, ..Spec::read(name, arity, keys, rule) }
    }

    pub(super) const fn script(
        name: &'static str,
        arity: i32,
        keys: &'static [Keys],
        rule: ScriptRule,
    ) -> Spec {
        let spec = Spec::new(name, arity, keys, Rule::Script(rule));
        Spec { access: Access::Script, ..spec }.with(NO_SCRIPT | ANY_KEY)
    }

    /// No server runs it, so it needs no newer format.
    pub(super) const fn connection(
        name: &'static str,
        arity: i32,
        keys: &'static [Keys],
        verb: Verb,
    ) -> Spec {
        Spec::new(name, arity, keys, Rule::Connection).with(NO_SCRIPT | BLIND | FORMAT_3).by(verb)
    }

    pub(super) const fn family(name: &'static str, members: &'static [Spec]) -> Spec {
        Spec::new(name, -2, NO_KEY, Rule::Family(members))
    }

    /// A connection answers it, outside of `MULTI` and scripts.
    pub(super) const fn by(self, verb: Verb) -> Spec {
        Spec { verb: Some(verb), ..self }
    }

    /// A connection answers this family without a subcommand, too.
    pub(super) const fn also_alone(self, verb: Verb) -> Spec {
        Spec { arity: -1, ..self.by(verb) }
    }

    pub(super) const fn with(mut self, flags: Flags) -> Spec {
        self.flags |= flags;
        if flags >> SINCE_SHIFT != 0 {
            self.since = (flags >> SINCE_SHIFT) as u32;
        }
        self
    }
}

impl Spec {
    /// The first format whose programs have it.
    #[inline]
    pub fn since(&self) -> u32 {
        self.since
    }

    /// Its subcommands.
    pub fn subcommands(&self) -> impl Iterator<Item = &'static Spec> + use<> {
        if let Rule::Family(members) = self.rule { members.iter() } else { [].iter() }
    }

    /// Whether it is for the store's own programs. No Redis client and no script can name it.
    pub fn is_internal(&self) -> bool {
        self.has(INTERNAL)
    }

    /// Whether it only reads, but successive calls must reach the same server.
    pub fn needs_leader(&self) -> bool {
        self.has(AT_LEADER)
    }

    /// Whether only a Redis client's connection can answer it.
    pub fn needs_connection(&self) -> bool {
        self.verb.is_some() && matches!(self.rule, Rule::Connection | Rule::Family(_))
    }

    /// Whether a script may call it.
    pub fn is_for_scripts(&self) -> bool {
        !self.has(NO_SCRIPT | INTERNAL)
    }

    /// Whether a client may send it before it has logged in.
    pub fn needs_no_login(&self) -> bool {
        self.has(NO_AUTH)
    }

    /// Whether these words are [standalone](crate::transaction::Transaction::is_standalone). A
    /// command with keys is so only if a key names the history.
    #[inline]
    pub fn is_standalone<'a, W>(&self, words: W) -> bool
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        self.has(STANDALONE)
            && (self.keys.is_empty() || self.keys_of(words).any(|key| self.names_history(key)))
    }

    /// Whether these words may wait for an element. Commands for streams do so only by an option.
    #[inline]
    pub fn may_block<'a>(&self, mut words: impl Iterator<Item = &'a [u8]>) -> bool {
        self.has(BLOCKING) && (self.name.starts_with('b') || words.any(|word| is(word, "block")))
    }

    fn names_history(&self, key: &[u8]) -> bool {
        self.has(READS_CHANGES) && key.starts_with(CHANGES_PREFIX)
    }

    /// The words that are keys. There may be any number of words.
    #[inline]
    pub fn keys_of<'a, W>(&self, words: W) -> impl Iterator<Item = &'a [u8]> + use<'a, W>
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        self.keys.iter().flat_map(move |keys| keys.among(words.clone()))
    }

    /// Whether its effects and its reply are the same in any state.
    #[inline]
    pub fn is_blind<'a>(&self, words: impl Iterator<Item = &'a [u8]>) -> bool {
        // The argument of another option may be taken for one of these. That is on the safe side.
        const READING: &[&str] = &["nx", "xx", "get", "keepttl", "ifeq", "ifne", "ifdeq", "ifdne"];
        let reads = |word| READING.iter().any(|name| is(word, name));
        let has_options = self.has(SET_OPTIONS) && words.size_hint().1 != Some(3);
        self.has(BLIND) && !(has_options && words.skip(3).any(reads))
    }

    /// Whether it may use other items than those of [`Spec::keys_of`] in the first database.
    #[inline]
    pub fn reaches_any_key(&self) -> bool {
        self.has(ANY_KEY)
    }

    /// Whether it sends a message to the channel in its first argument.
    #[inline]
    pub fn publishes(&self) -> bool {
        self.has(PUBLISHES)
    }

    /// Whether it may change users, which servers before [`ACLS`] cannot.
    #[inline]
    pub fn changes_users(&self) -> bool {
        self.since == ACLS && self.access == Access::Write
    }

    /// Whether the memory limit may refuse it.
    #[inline]
    pub(super) fn needs_room(&self) -> bool {
        self.has(DENY_OOM) && !self.has(DRAINS)
    }

    /// Whether a server might be unable to read its effects.
    #[inline]
    pub(super) fn is_too_new(&self, draft: &Draft<'_>) -> bool {
        self.since > TRANSACTIONS && draft.is_logged && draft.version() < self.since
    }

    /// Runs its rule, unless it is too new for the cluster.
    #[inline]
    pub(super) fn run(&self, rule: PlainRule, draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
        if self.is_too_new(draft) {
            return Err(not_upgraded(self.name));
        }
        draft.reply_bytes = 0;
        if let Some(footprint) = &mut draft.footprint {
            self.add_reads(words, footprint);
        }
        rule(draft, words)
    }

    #[cold]
    fn add_reads(&self, words: &[Bytes], footprint: &mut Footprint) {
        if self.access == Access::Read {
            self.keys_of(words.iter().map(|word| &word[..]))
                .for_each(|key| footprint.add_read(key));
        }
    }

    /// Whether so many words fit its arity.
    #[inline]
    pub(super) fn takes(&self, words: usize) -> bool {
        let least = self.arity.unsigned_abs() as usize;
        words == least || self.arity < 0 && words > least
    }

    #[inline]
    pub(super) fn has(&self, flags: Flags) -> bool {
        self.flags & flags != 0
    }
}

// Key specifications: which words of a command are keys. Rights depend on them, so they must name
// each key that the rule may use.

pub(super) const NO_KEY: &[Keys] = &[];
pub(super) const ONE_KEY: &[Keys] = &[Keys::at(1)];
pub(super) const TWO_KEYS: &[Keys] = &[Keys::Range { first: 1, last: 2, step: 1 }];
pub(super) const ALL_KEYS: &[Keys] = &[Keys::Range { first: 1, last: -1, step: 1 }];
pub(super) const PAIRS: &[Keys] = &[Keys::Range { first: 1, last: -1, step: 2 }];

/// Some keys of a command. Its name has the place 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    /// Keys at fixed places.
    Range {
        /// The place of the first key.
        first: usize,
        /// The place of the last one. -1 is the last word.
        last: isize,
        /// The distance from one key to the next.
        step: usize,
    },
    /// The word at this place says how many keys follow it.
    Counted(usize),
    /// The same, and a value follows each key.
    CountedPairs(usize),
    /// The word after each such keyword, from a place on: `STORE key`.
    After(&'static str, usize),
    /// The first half of the words after the first such keyword, from a place on: `STREAMS a b 0 0`.
    /// The two names after `GROUP` are no keywords.
    HalfAfter(&'static str, usize),
}

impl Keys {
    /// One key at this place.
    pub const fn at(place: usize) -> Keys {
        Keys::Range { first: place, last: place.cast_signed(), step: 1 }
    }

    /// These keys among the words. There may be any number of words.
    #[inline]
    pub(super) fn among<'a, W>(self, words: W) -> impl Iterator<Item = &'a [u8]> + use<'a, W>
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        let (first, end, step) = match self {
            Keys::Range { first, last: last @ ..0, step } => {
                (first, words.len().saturating_add_signed(last + 1), step)
            }
            Keys::Range { first, last, step } => (first, last.unsigned_abs() + 1, step),
            Keys::Counted(at) | Keys::CountedPairs(at) => {
                let step = if self == Keys::Counted(at) { 1 } else { 2 };
                let count = words.clone().nth(at).and_then(integer).and_then(|n| n.try_into().ok());
                (at + 1, count.unwrap_or(0_usize).saturating_mul(step).saturating_add(at + 1), step)
            }
            Keys::After(_, from) => (from, words.len(), 1),
            Keys::HalfAfter(keyword, from) => {
                let mut rest = words.clone().skip(from);
                while let Some(word) = rest.next().filter(|word| !is(word, keyword)) {
                    if is(word, "group") {
                        rest.nth(1);
                    }
                }
                let first = words.len() - rest.len();
                (first, first + rest.len() / 2, 1)
            }
        };
        let mut follows_keyword = false;
        words.take(end).skip(first).step_by(step).filter(move |word| match self {
            Keys::After(keyword, _) => std::mem::replace(&mut follows_keyword, is(word, keyword)),
            Keys::Range { .. } | Keys::Counted(_) | Keys::CountedPairs(_) | Keys::HalfAfter(..) => {
                true
            }
        })
    }
}

/// What a connection does with a command, instead of sending it to a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "each has the name of its command")]
pub enum Verb {
    Auth,
    /// `CLIENT CACHING`, `GETREDIR` and `TRACKINGINFO`.
    Caching,
    Client,
    Command,
    /// `CONFIG GET`. A server answers it, and the connection adds the parameters of its own node.
    ConfigGet,
    /// It changes the settings, and the node obeys them before the next command.
    Configure,
    Discard,
    Echo,
    Exec,
    Hello,
    /// `INFO` and `ROLE`. A server answers, and the connection adds the fields of its own node.
    Info,
    Monitor,
    Multi,
    /// A command about the node or its clients, such as `SLOWLOG GET`.
    Node,
    Ping,
    Quit,
    /// `READONLY` and `READWRITE`. They change nothing, as every node serves all commands.
    ReadMode,
    Replconf,
    /// `CLIENT REPLY`.
    Reply,
    Reset,
    /// `CONFIG RESETSTAT`. A server runs it, and then the node of the connection.
    ResetStats,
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
