//! Builds a transaction, encodes its request and decodes its reply.

use model::commands::Spec;
use model::limits::{MAX_COMMANDS, MAX_STRING_BYTES, MAX_TRANSACTION_ARGS, MAX_TRANSACTION_BYTES};
use model::transaction::{self, Builder, Reply, ReplyEncoding, ReplyShape};

use super::error::TransactionError;
use super::operation::{Condition, Op, flaw_of_key};
use super::output::{Done, Output, OutputKind};
use crate::api::cluster::unexpected_reply;
use crate::connection::protocol::encode_transaction;
use crate::connection::{Answer, Expect};
use crate::error::Error;
use crate::routing::session::Call;

/// A set of conditions and operations to run with
/// [`Cluster::transact`](crate::api::cluster::Cluster::transact).
///
/// Each builder method appends to the transaction. Operations run in order, and each one sees the
/// writes of earlier operations.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[must_use = "it does nothing until `Cluster::transact` runs it"]
pub struct Transaction {
    db: u8,
    body: Builder,
    /// The result type of each command in the `then` branch, or `None` if the command's reply is
    /// discarded.
    then: Vec<Option<OutputKind>>,
    /// Like `then`, but for the `otherwise` branch.
    otherwise: Vec<Option<OutputKind>>,
    /// The number of arguments in all commands, plus one for each condition.
    arg_count: usize,
    /// The first problem found that prevents the transaction from being sent.
    invalid_reason: Option<String>,
}

impl Transaction {
    /// Creates an empty transaction in database 0, the database that the client's other methods
    /// use.
    pub fn new() -> Self {
        Transaction::default()
    }

    /// Creates an empty transaction in database `db`, from 0 to 255.
    pub fn in_database(db: u8) -> Self {
        Transaction { db, ..Transaction::default() }
    }

    /// Adds conditions. Without any, the operations of [`then`](Self::then) always run.
    pub fn when(mut self, conditions: impl IntoIterator<Item = Condition>) -> Self {
        for condition in conditions {
            let condition = condition.in_database(self.db);
            self.invalid_reason = self.invalid_reason.or_else(|| flaw_of_key(condition.key));
            self.arg_count += 1;
            self.body.when(condition);
        }
        self
    }

    /// Adds operations that run if all conditions are met.
    pub fn then(self, operations: impl IntoIterator<Item = Op>) -> Self {
        operations.into_iter().fold(self, |all, operation| all.push_operation(true, &operation))
    }

    /// Adds operations that run if any condition is not met.
    pub fn otherwise(self, operations: impl IntoIterator<Item = Op>) -> Self {
        operations.into_iter().fold(self, |all, operation| all.push_operation(false, &operation))
    }

    /// Appends an operation to the `then` branch if `if_met` is set, or else to the `otherwise`
    /// branch.
    fn push_operation(mut self, if_met: bool, operation: &Op) -> Self {
        self.invalid_reason = self.invalid_reason.or_else(|| operation.invalid_reason());

        // An operation may consist of several commands, but only the first one yields its result.
        let mut form = Some(operation.form);
        for words in &operation.commands {
            self.arg_count += words.len();
            if if_met {
                self.body.then(words);
                self.then.push(form.take());
            } else {
                self.body.otherwise(words);
                self.otherwise.push(form.take());
            }
        }
        self
    }

    /// Rejects a transaction that no server would accept.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), TransactionError> {
        self.check_within(MAX_TRANSACTION_BYTES)
    }

    /// Like [`check`](Self::check), but with `max_bytes` as the size limit.
    pub(super) fn check_within(&self, max_bytes: usize) -> Result<(), TransactionError> {
        let sizes = [
            (self.then.len() + self.otherwise.len(), MAX_COMMANDS, "operations"),
            (self.arg_count, MAX_TRANSACTION_ARGS, "conditions and arguments"),
            (self.body.bytes(), max_bytes, "bytes"),
        ];
        let excess = sizes.into_iter().find(|(count, max, _)| count > max);
        let excess =
            excess.map(|(_, max, unit)| format!("it has more than {max} {unit}; split it"));
        self.invalid_reason
            .clone()
            .or(excess)
            .map_or(Ok(()), |why| Err(TransactionError::Invalid(why)))
    }

    /// Encodes the request. Only a transaction that may write is sent with session ids.
    pub(super) fn to_call(&self) -> Result<Call, TransactionError> {
        self.check()?;
        let body = self.body.body(ReplyShape::Branch, self.db);
        let checked = transaction::Transaction::new(body, ReplyEncoding::Packed, MAX_STRING_BYTES)
            .map_err(|why| TransactionError::Invalid(why.to_string()))?;
        // Treat an unknown command as a write, because a newer server may support it.
        let has_unknown = checked.parts().commands().any(|words| Spec::of(words).is_none());
        let request = encode_transaction(checked.body());
        Ok(match checked.needs().entry || has_unknown {
            true => Call::write(request, Expect::Transaction),
            false => Call::read(request, Expect::Transaction),
        })
    }

    /// Decodes the reply to the request built by [`to_call`](Self::to_call).
    pub(super) fn decode_reply(
        &self,
        answer: Result<Answer, Error>,
    ) -> Result<Done, TransactionError> {
        match answer
            .map_err(|error| TransactionError::from_request_error(error, self.body.bytes()))?
        {
            Answer::Transaction(Reply::Error(text)) => Err(TransactionError::from_reply(&text)),
            Answer::Transaction(reply) => {
                self.decode_results(reply).ok_or_else(TransactionError::misfit)
            }
            other => Err(unexpected_reply(&other).into()),
        }
    }

    /// Decodes a reply of the form `[met, [reply, ...]]`, where `met` is 1 if the `then` branch
    /// ran. Returns `None` if the reply does not match this transaction.
    fn decode_results(&self, reply: Reply) -> Option<Done> {
        let Reply::Array(parts) = reply else { return None };
        let [Reply::Integer(met), Reply::Array(replies)] = <[_; 2]>::try_from(parts).ok()? else {
            return None;
        };
        let forms = if met == 1 { &self.then } else { &self.otherwise };
        if forms.len() != replies.len() {
            return None;
        }
        let replies = forms.iter().zip(replies).filter_map(|(form, reply)| Some(((*form)?, reply)));
        let results = replies.map(|(form, reply)| Output::from_raw(form, reply));
        Some(Done { is_met: met == 1, results: results.collect::<Option<_>>()? })
    }
}
