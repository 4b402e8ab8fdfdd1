//! What a connection keeps for `EXEC`: the commands since `MULTI`, and what `WATCH` has seen.
//!
//! Together they stay within the limits of one transaction. No server knows of them before `EXEC`,
//! so a failover in between changes nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use model::commands::integer;
use model::limits::{MAX_COMMANDS, MAX_WORDS};
use model::transaction::{Builder, Condition, Shape, Test};

use super::encode::OK;
use super::profile::Profile;
use super::questions::Questions;
use super::scan;
use super::subscriptions::Subscribing;
use crate::codec::WatchedKey;
use crate::replies::Replies;

/// The memory for a watched key, besides its bytes.
pub(super) const WATCH_BYTES: usize = 64;

/// The commands since `MULTI`.
#[derive(Debug)]
pub(super) struct Queue {
    builder: Builder,
    commands: usize,
    words: usize,
    /// Whether a command was refused, so that `EXEC` must be.
    is_aborted: bool,
    /// The profile as these commands leave it.
    pub(super) profile: Profile,
    pub(super) questions: Questions,
    /// The commands that subscribe or unsubscribe, each with its place. They run after the others.
    pub(super) subscribing: Vec<(usize, Subscribing)>,
    pub(super) subscribing_bytes: usize,
}

impl Queue {
    pub(super) fn new(profile: Profile) -> Self {
        Queue {
            builder: Builder::default(),
            commands: 0,
            words: 0,
            is_aborted: false,
            profile,
            questions: Questions::default(),
            subscribing: Vec::new(),
            subscribing_bytes: 0,
        }
    }

    /// Adds a command. Returns false if the transaction then exceeds a limit.
    pub(super) fn push(&mut self, words: &[&[u8]], watches: &Watches, most_bytes: usize) -> bool {
        if self.is_aborted {
            return true;
        }
        self.builder.then(words);
        (self.commands, self.words) = (self.commands + 1, self.words + words.len());
        self.commands <= MAX_COMMANDS
            && self.words + watches.keys.len() <= MAX_WORDS
            && self.builder.bytes() + watches.bytes <= most_bytes
    }

    /// Notes that the next command is only a placeholder for this one.
    pub(super) fn push_subscribing(&mut self, subscribing: Subscribing) {
        self.subscribing_bytes += size_of::<Subscribing>() + subscribing.bytes;
        self.subscribing.push((self.commands, subscribing));
    }

    /// Makes `EXEC` fail. No command is kept from now on.
    pub(super) fn abort(&mut self) {
        (self.builder, self.is_aborted) = (Builder::default(), true);
    }

    pub(super) fn commands(&self) -> usize {
        self.commands
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.builder.bytes() + self.subscribing_bytes + self.questions.held_bytes()
    }

    /// The body of the transaction, whose commands begin in the database `db`.
    pub(super) fn body(&mut self, watches: &Watches, db: u8) -> Bytes {
        for ((db, key), test) in &watches.keys {
            self.builder.when(Condition { db: *db, key, test: *test });
        }
        self.builder.body(Shape::Exec, db)
    }
}

/// The watched keys.
#[derive(Default, Debug)]
pub(super) struct Watches {
    /// By database and key.
    keys: BTreeMap<(u8, Box<[u8]>), Test<'static>>,
    bytes: usize,
    /// Whether a `WATCH` was refused. Nobody knows then whether its keys have changed.
    has_failed: bool,
}

impl Watches {
    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }

    /// Whether there is room for these keys, too.
    pub(super) fn have_room(&self, keys: &[&[u8]], most_bytes: usize) -> bool {
        self.bytes + keys.iter().map(|key| key.len() + WATCH_BYTES).sum::<usize>() <= most_bytes
            && self.keys.len() + keys.len() <= MAX_WORDS
    }

    /// Adds keys with the reply of `item.watch` to them. A key keeps its first `WATCH`.
    pub(super) fn add(&mut self, db: u8, keys: Vec<Box<[u8]>>, reply: &[i64]) {
        let Some((since, existed)) = reply.split_first().filter(|_| reply.len() > keys.len())
        else {
            return self.fail();
        };
        for (key, existed) in keys.into_iter().zip(existed) {
            let bytes = key.len() + WATCH_BYTES;
            self.keys.entry((db, key)).or_insert_with(|| {
                self.bytes += bytes;
                Test::Unchanged { since: since.cast_unsigned(), existed: *existed != 0 }
            });
        }
    }

    /// The keys for another process. `None` if `EXEC` must fail.
    pub(super) fn saved(&self) -> Option<Vec<WatchedKey>> {
        let keys = self.keys.iter().map(|((db, key), test)| {
            let Test::Unchanged { since, existed } = *test else { return None };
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

/// The reply to the last request of a batch, on which the next commands depend. The thread that
/// finishes the batch reads it for the connection.
#[derive(Clone, Debug)]
pub struct Awaited {
    is_watch: bool,
    pub(super) questions: Questions,
    /// Set if the reply is an array. For `WATCH`, it has the array's numbers.
    array: Arc<OnceLock<Vec<i64>>>,
    /// The place for an array that its client gets later, in another form.
    withheld: Option<Arc<OnceLock<BytesMut>>>,
}

impl Awaited {
    pub(super) fn new(is_watch: bool) -> Self {
        Awaited { is_watch, questions: Questions::default(), array: Arc::default(), withheld: None }
    }

    /// For an `EXEC` whose array must not leave.
    pub(super) fn withholding() -> Self {
        Awaited { withheld: Some(Arc::default()), ..Awaited::new(false) }
    }

    /// That array.
    pub(super) fn withheld(&self) -> Option<&BytesMut> {
        self.withheld.as_ref()?.get()
    }

    /// The same, for a request with commands that the node answers.
    pub(super) fn asking(self, questions: Questions) -> Self {
        Awaited { questions, ..self }
    }

    /// Reads the last of these replies. The client of a `WATCH` gets `OK` in its place.
    pub(super) fn read(&self, replies: &mut Replies) {
        self.questions.answer(replies);
        let Some(at) = scan::last_array(replies) else { return };
        if let Some(withheld) = &self.withheld {
            withheld.get_or_init(|| scan::split_off(replies, at));
        }
        self.array.get_or_init(|| {
            if !self.is_watch {
                return Vec::new();
            }
            let array = scan::split_off(replies, at);
            replies.text.put_slice(OK);
            let lines = array[..].split(|byte| *byte == b'\n');
            lines.filter_map(|line| integer(line.strip_prefix(b":")?.trim_ascii_end())).collect()
        });
    }

    /// `None` if the request was refused, or was an `EXEC` that has not run.
    pub(super) fn array(&self) -> Option<&[i64]> {
        self.array.get().map(Vec::as_slice)
    }
}
