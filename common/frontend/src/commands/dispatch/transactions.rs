//! Queues the commands between `MULTI` and `EXEC`, and turns them into one transaction that depends
//! on the keys of `WATCH`.

use model::commands::{Spec, Verb};
use model::request::Request;
use model::transaction::Reply;
use protocol::resp::encode::QUEUED;
use protocol::resp::parse::Command;

use super::{Dispatcher, PendingChange, answer_locally};
use crate::commands::awaited::AwaitedReply;
use crate::commands::multi::{Queue, WATCH_BYTES, Watches};
use crate::commands::tracking::caching;

impl Dispatcher {
    pub(super) fn watch(&mut self, command: Command<'_>) -> Result<Request, Reply> {
        let keys = command.arguments();
        if !self.watches.have_capacity(&keys, self.max_transaction_bytes()) {
            return Err(self.too_large_error());
        }
        let words = [&[&b"item.watch"[..]], &keys[..]].concat();
        let transaction = self.single_command_transaction(words.into_iter(), command.bytes())?;
        let keys = keys.into_iter().map(Box::from).collect();
        // `true` marks a `WATCH`: the integers in the server's reply are saved for `self.watches`,
        // and the client receives `OK` instead.
        self.pending = Some((AwaitedReply::new(true), PendingChange::Watch(keys)));
        Ok(Request::Transaction(transaction))
    }

    /// Adds a data command to the open `MULTI`, unless its client must send it to another shard.
    pub(super) fn enqueue_data(
        &mut self,
        spec: &Spec,
        command: Command<'_>,
    ) -> Result<Request, Reply> {
        let db = self.queue.as_ref().map_or(self.profile.db, |queue| queue.profile.db);
        self.node.iter().try_for_each(|node| node.check_queued(db, spec, command))?;
        self.enqueue(None, command)
    }

    /// Adds a command to the open `MULTI`. Most commands with a verb are answered now, and queued
    /// as an `item.echo` of that reply. That internal command makes the server return the reply at
    /// the right position among those of `EXEC`.
    pub(super) fn enqueue(
        &mut self,
        verb: Option<Verb>,
        command: Command<'_>,
    ) -> Result<Request, Reply> {
        let max_transaction_bytes = self.max_transaction_bytes();
        let mut constant = Vec::new();
        if verb == Some(Verb::Caching) {
            let has_queued = self.queue.as_ref().is_some_and(|it| it.command_count() > 0);
            caching(self.tracking.as_mut(), command, has_queued).encode(&mut constant);
        }
        let queue = self.queue.as_mut().expect("only commands within MULTI are queued");
        let words = match verb {
            Some(Verb::Caching) => vec![&b"item.echo"[..], &constant],
            Some(
                verb @ (Verb::Asking
                | Verb::Client
                | Verb::Command
                | Verb::Node
                | Verb::ReadMode
                | Verb::Unwatch
                | Verb::Subscribe(_)
                | Verb::Unsubscribe(_)),
            ) => {
                answer_locally(verb, command, &mut queue.profile).encode(&mut constant);
                vec![&b"item.echo"[..], &constant]
            }
            Some(verb @ Verb::Select) => {
                // Send the command to the server too. The server gives the same reply, and switches
                // the database for the commands that follow.
                answer_locally(verb, command, &mut queue.profile);
                command.args().collect()
            }
            _ => command.args().collect(),
        };
        match queue.push(&words, &self.watches, max_transaction_bytes) {
            true => Ok(Request::Replied(QUEUED)),
            false => Err(self.too_large_error()),
        }
    }

    pub(super) fn exec(&mut self) -> Result<Request, Reply> {
        let Some(mut queue) = self.queue.take() else {
            return Ok(self.reply(&Reply::static_error("ERR EXEC without MULTI")));
        };
        let watches = std::mem::take(&mut self.watches);
        if queue.is_aborted() {
            let error = "EXECABORT Transaction discarded because of previous errors.";
            return Ok(self.reply(&Reply::static_error(error)));
        }
        if watches.have_failed() {
            return Ok(self.reply(&Reply::NilArray));
        }
        let transaction = self.transaction(queue.body(&watches, self.profile.db))?;

        // If the transaction changes the connection's state or has questions, later commands must
        // wait for its reply, which shows whether it ran.
        if !queue.subscribing.is_empty() {
            self.subscriptions.get_or_insert_default();
            // Withhold the reply to `EXEC` from the client. It has placeholders for the
            // subscription commands, which `apply_pending` runs and fills in afterward.
            self.pending = Some((
                AwaitedReply::withholding().with_questions(queue.questions),
                PendingChange::Exec(queue.profile, queue.subscribing),
            ));
        } else if queue.profile != self.profile || !queue.questions.is_empty() {
            // `false` means that this is not a `WATCH`, so the client receives the array reply.
            self.pending = Some((
                AwaitedReply::new(false).with_questions(queue.questions),
                PendingChange::Exec(queue.profile, Vec::new()),
            ));
        }
        Ok(Request::Transaction(transaction))
    }

    /// Applies the last request's pending change, now that the request has been answered.
    pub(in crate::commands) fn apply_pending(&mut self) {
        let Some((awaited, pending)) = self.pending.take() else { return };
        match (pending, awaited.array()) {
            // A shard has rejected the `WATCH` with `MOVED` or `CROSSSLOT`, so record nothing. The
            // client repeats a redirected `WATCH` on another connection, and may use this one for
            // an unrelated transaction, which must not fail.
            (PendingChange::Watch(_), Some([])) => {}
            (PendingChange::Watch(keys), Some(reply)) => {
                self.watches.add(self.profile.db, keys, reply);
            }
            (PendingChange::Watch(_), None) => self.watches.fail(),
            (PendingChange::Exec(profile, subscribing), Some(_)) => {
                self.profile = profile;
                if let Some(reply) = awaited.withheld() {
                    let prefix = self.prefix();
                    let subscriptions = self.subscriptions.get_or_insert_default();
                    subscriptions.run_after_exec(
                        subscribing,
                        reply,
                        self.profile.is_resp3(),
                        &prefix,
                    );
                }
            }
            (PendingChange::Exec(..), None) | (PendingChange::Nothing, _) => {}
        }
        self.report_state();
    }

    pub(super) fn discard(&mut self) {
        (self.queue, self.watches) = (None, Watches::default());
    }

    /// Returns the memory held for `MULTI` and `WATCH`, in bytes.
    #[inline]
    pub(in crate::commands) fn held_bytes(&self) -> usize {
        let pending = match &self.pending {
            Some((_, PendingChange::Watch(keys))) => keys.len() * WATCH_BYTES,
            _ => 0,
        };
        pending + self.queued_bytes() + self.watches.held_bytes()
    }

    /// Returns the memory held by the commands queued since `MULTI`, in bytes.
    #[inline]
    pub(in crate::commands) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, Queue::held_bytes)
    }
}
