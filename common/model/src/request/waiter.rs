//! The protocol by which a connection with a blocking command (a *waiter*) asks the leader for its
//! turn.
//!
//! ```text
//! connection                                leader
//! first poll: BLPOP jobs 0, tag 31     -->  checks the keys in a linearizable read, holds the poll
//!                                      <--  receipt: the keys are empty, the ticket is 7
//!                                      <--  after another client pushes: it is your turn
//! BLPOP jobs 0 as a write, tag 31      -->  pops, and may wake the next waiter
//! ```
//!
//! The *receipt* contains the state that must survive a change of leader: the waiter's ticket,
//! which is its position in the queues, and the ID that each `$` resolved to. Later polls include
//! this state. A waiter that finishes without a pop tells the leader that it *leaves* the queues.
//!
//! Polls change no data, so they can safely be lost or repeated. Only the pop decides who gets an
//! element.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::commands::{Demand, Origin, Spec};
use crate::limits::{MAX_AWAITED_BYTES, MAX_AWAITED_KEYS};
use crate::transaction::{Args, Reply, Transaction, put_single};

/// A blocking command with valid arguments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockingCommand {
    /// The transaction that runs the command.
    pub transaction: Transaction,
    /// How long the command waits. [`Duration::MAX`] means no timeout.
    pub timeout: Duration,
    /// The number of replicas, if the command [waits for replicas](super::replicas) instead of
    /// elements.
    pub(super) replicas: Option<usize>,
    /// The command's name and arguments.
    pub(super) args: Vec<Bytes>,
}

impl BlockingCommand {
    /// Interprets a transaction as a blocking command. Returns `None` if the transaction is
    /// answered immediately, and an error if it is too large to wait or is not permitted.
    pub fn from_transaction(transaction: &Transaction) -> Option<Result<BlockingCommand, Reply>> {
        let args = transaction.may_block().then(|| transaction.parts().commands().next())??;
        Some(parse(transaction, args)?.map(|(args, demand)| BlockingCommand {
            transaction: transaction.clone(),
            timeout: demand.timeout,
            replicas: demand.wants.is_empty().then_some(demand.count),
            args,
        }))
    }

    /// Returns whether the command also stops waiting when its key is removed.
    pub fn stops_on_key_removal(&self) -> bool {
        self.args[0].eq_ignore_ascii_case(b"xreadgroup")
    }

    /// Returns the keys that the command waits on.
    pub fn awaited_keys(&self) -> impl Iterator<Item = &[u8]> {
        let words = self.args.iter().map(|word| &word[..]);
        Spec::of(words.clone()).into_iter().flat_map(move |spec| {
            let has_destination = matches!(spec.name, "blmove" | "brpoplpush");
            spec.keys_of(words.clone()).take(if has_destination { 1 } else { usize::MAX })
        })
    }

    /// Returns whether the reply holds the only copy of the popped elements. Such a command needs a
    /// *delivery tag*, under which the cluster keeps the elements until the client's node confirms
    /// that the reply was delivered.
    pub fn needs_ack(&self) -> bool {
        Origin::of(&self.args).is_some()
    }

    /// Replaces the IDs of an `XREAD` with [those resolved by the
    /// leader](super::poll::KeysReply::ids).
    pub fn set_ids(&mut self, ids: &[Bytes]) {
        if replace_ids(&mut self.args, ids) {
            let words: Vec<_> = self.args.iter().map(|word| &word[..]).collect();
            self.transaction = self.in_same_scope(&words);
        }
    }

    /// Builds a transaction for another command of the same client, in the same database.
    fn in_same_scope(&self, words: &[&[u8]]) -> Transaction {
        let mut body = BytesMut::with_capacity(64 + self.transaction.body().len());
        put_single(self.transaction.parts().db, words.iter().copied(), &mut body);
        let mut single = Transaction::new(
            body.freeze(),
            self.transaction.form,
            self.transaction.max_value_bytes,
        )
        .expect("a blocking command is far smaller than the transaction limits");
        single.peeks = self.transaction.peeks;
        single.scope = self.transaction.scope.clone();
        single
    }
}

/// Replaces the last arguments with `ids`, and returns whether anything changed.
pub(super) fn replace_ids(words: &mut Vec<Bytes>, ids: &[Bytes]) -> bool {
    let differs = ids.len() < words.len() && !words.ends_with(ids);
    if differs {
        words.truncate(words.len() - ids.len());
        words.extend_from_slice(ids);
    }
    differs
}

/// Checks a blocking command contained in `transaction`, and returns its arguments and what it
/// waits for.
pub(super) fn parse(
    transaction: &Transaction,
    words: Args<'_>,
) -> Option<Result<(Vec<Bytes>, Demand), Reply>> {
    let spec = Spec::of(words)?;
    let is_huge =
        words.len() > 3 * MAX_AWAITED_KEYS || transaction.body().len() > 2 * MAX_AWAITED_BYTES;
    if is_huge
        || spec.keys_of(words).count() > MAX_AWAITED_KEYS
        || spec.keys_of(words).map(<[u8]>::len).sum::<usize>() > MAX_AWAITED_BYTES
    {
        return Some(Err(Reply::error(format!(
            "STORELIMIT a blocking command has at most {MAX_AWAITED_KEYS} keys, with {MAX_AWAITED_BYTES} \
             bytes: spread them over several connections"
        ))));
    }
    if let Err(denial) = transaction.scope.check(spec, words) {
        return Some(Err(transaction.scope.refusal(&denial)));
    }
    let words: Vec<_> = words.map(|word| transaction.body().slice_ref(word)).collect();
    spec.demand(&words).map(|demand| Ok((words, demand)))
}
