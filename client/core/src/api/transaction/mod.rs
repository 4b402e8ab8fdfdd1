//! Multi-key transactions.
//!
//! A transaction checks conditions on any number of keys, and runs one list of reads and writes if
//! all conditions hold and another list otherwise.
//!
//! Transactions are atomic. No client sees a partial result, and if one operation fails, nothing
//! changes. A transaction takes effect only once and returns its results even if the leader
//! changes.
//!
//! This example transfers an amount between two accounts, unless the first account's balance is too
//! low:
//!
//! ```no_run
//! use store_client::Cluster;
//! use store_client::transaction::{Condition, Op, Transaction, TransactionError};
//!
//! async fn transfer(
//!     store: &Cluster,
//!     (from, to): (&str, &str),
//!     amount: i64,
//! ) -> Result<bool, TransactionError> {
//!     let mut done = store.transact(&Transaction::new().then([Op::get(from)])).await?;
//!     loop {
//!         let Some(account) = done.results[0].item() else { return Ok(false) };
//!         if account.number().is_none_or(|balance| balance < amount) {
//!             return Ok(false);
//!         }
//!         let transfer = Transaction::new()
//!             .when([Condition::token(from, account.token)])
//!             .then([Op::incr(from, -amount), Op::incr(to, amount)])
//!             // If another client changed the account first, read the new balance.
//!             .otherwise([Op::get(from)]);
//!         done = store.transact(&transfer).await?;
//!         if done.is_met {
//!             return Ok(true);
//!         }
//!     }
//! }
//! ```
//!
//! Keys may contain any bytes and be up to 64 KiB long. `docs/reference/limits.md` lists the other
//! limits.
//!
//! On [shards](Cluster#shards), the keys of a transaction in a spread database must have the same
//! hash slot, as `{ada}:checking` and `{ada}:savings` do. It otherwise fails with `CROSSSLOT`.

mod builder;
mod error;
mod operation;
mod output;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use model::commands::SPAN_SLOTS;

use super::cluster::Cluster;
use crate::connection::Answer;
use crate::error::Error;

pub use builder::Transaction;
pub use error::TransactionError;
#[doc(hidden)]
pub use error::printable;
pub use operation::{Condition, Expiry, Op};
pub use output::{Content, Done, Found, Output, Reply};

#[doc(hidden)]
pub use operation::flaw_of_key;

impl Cluster {
    /// Runs a transaction. An unmet condition is not an error; check [`Done::is_met`] to see which
    /// branch ran.
    ///
    /// # Errors
    /// See [`TransactionError`]. Nothing has changed unless the error reports that the outcome is
    /// unknown.
    pub async fn transact(&self, transaction: &Transaction) -> Result<Done, TransactionError> {
        let sent = self.to_send(transaction);
        self.decode(&sent, self.run(sent.to_call()?).await)
    }

    /// Pipelines independent transactions, and returns the result of each. Unlike a single
    /// transaction, they may be for different shards.
    #[doc(hidden)]
    pub async fn transact_each(
        &self,
        transactions: &[Transaction],
    ) -> Result<Vec<Result<Done, TransactionError>>, TransactionError> {
        let sent = Vec::from_iter(transactions.iter().map(|it| self.to_send(it)));
        let calls = sent.iter().map(|it| it.to_call()).collect::<Result<_, _>>()?;
        let answers = self.run_each(calls).await?;
        Ok(sent.iter().zip(answers).map(|(sent, answer)| self.decode(sent, answer)).collect())
    }

    /// Runs the operations that `build` returns for each of `parts`, and returns their results in
    /// order. They form one transaction, unless shards refuse to combine their keys. Each part then
    /// has a transaction of its own, so this is only for operations that can be repeated.
    ///
    /// `build` appends a part's operations to a transaction in database `db`.
    #[doc(hidden)]
    pub async fn transact_parts<T>(
        &self,
        db: u8,
        parts: &[T],
        build: impl Fn(Transaction, &T) -> Transaction,
    ) -> Result<Vec<Output>, TransactionError> {
        let begin = || Transaction::in_database(db);
        match self.transact(&parts.iter().fold(begin(), &build)).await {
            Err(error) if error.is_cross_slot() => {
                let each = Vec::from_iter(parts.iter().map(|part| build(begin(), part)));
                let mut results = Vec::new();
                for done in self.transact_each(&each).await? {
                    results.extend(done?.results);
                }
                Ok(results)
            }
            done => Ok(done?.results),
        }
    }

    /// Adds the command that pins a transaction, if this client is pinned.
    fn to_send<'a>(&self, transaction: &'a Transaction) -> Cow<'a, Transaction> {
        match self.is_pinned() {
            true => Cow::Owned(transaction.clone().then([Op::command([SPAN_SLOTS])])),
            false => Cow::Borrowed(transaction),
        }
    }

    /// Decodes the reply to a transaction from [`Cluster::to_send`], without the added result.
    fn decode(
        &self,
        sent: &Transaction,
        answer: Result<Answer, Error>,
    ) -> Result<Done, TransactionError> {
        let mut done = sent.decode_reply(answer)?;
        if self.is_pinned() && done.is_met {
            done.results.pop();
        }
        Ok(done)
    }

    /// Runs one Redis command in database 0. The command runs as a transaction, so it takes effect
    /// only once even if it has to be retried.
    ///
    /// ```no_run
    /// # use store_client::transaction::{Reply, TransactionError};
    /// # async fn example(store: store_client::Cluster) -> Result<(), TransactionError> {
    /// store.command(["RPUSH", "jobs", "resize"]).await?;
    /// if let Reply::Bytes(job) = store.command(["LPOP", "jobs"]).await? {
    ///     println!("{}", job.escape_ascii());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`transact`](Self::transact). A Redis error reply is returned
    /// as [`TransactionError::Failed`]. Connection-level commands such as `MULTI` and `AUTH` are
    /// rejected as unknown.
    pub async fn command(
        &self,
        words: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Reply, TransactionError> {
        self.command_in_database(0, words).await
    }

    /// Like [`command`](Self::command), but runs in database `db`, from 0 to 255.
    ///
    /// # Errors
    /// Fails for the same reasons as [`command`](Self::command).
    pub async fn command_in_database(
        &self,
        db: u8,
        words: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Reply, TransactionError> {
        let transaction = Transaction::in_database(db).then([Op::command(words)]);
        match self.transact(&transaction).await?.results.pop() {
            Some(Output::Reply(reply)) => Ok(reply),
            _ => Err(TransactionError::misfit()),
        }
    }
}
