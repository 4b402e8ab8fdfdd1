//! Runs the commands that the connection or its node handles itself.

use bytes::Bytes;
use model::commands;
use model::commands::{CLUSTER_DISABLED, NOT_IN_A_TRANSACTION, Verb};
use model::message::TopicKind;
use model::request::Request;
use model::transaction::Reply;
use protocol::resp::encode::all_commands;
use protocol::resp::parse::Command;
use protocol::{Login, Parsed};

use super::{Dispatcher, answer_locally};
use crate::commands::multi::Queue;
use crate::commands::profile::ReplyMode;
use crate::commands::shutdown;
use crate::commands::subscriptions::SubscriptionCommand;
use crate::commands::tracking::{Tracking, caching};

impl Dispatcher {
    /// Runs a command that has a verb, or queues it within `MULTI`.
    ///
    /// # Errors
    /// Fails if the command is refused, which aborts an open `MULTI`. Other errors are returned as
    /// ordinary replies and do not abort it.
    pub(super) fn run(&mut self, verb: Verb, command: Command<'_>) -> Result<Request, Reply> {
        let reply = match (verb, self.queue.is_some()) {
            (Verb::Quit, _) => {
                self.is_closed = true;
                Reply::OK
            }
            (Verb::Multi, false) => {
                self.queue = Some(Queue::new(self.profile.clone()));
                Reply::OK
            }
            (Verb::Multi, true) => Reply::static_error("ERR MULTI calls can not be nested"),
            (Verb::Exec, _) => return self.exec(),
            (Verb::Discard, false) => Reply::static_error("ERR DISCARD without MULTI"),
            (Verb::Discard, true) | (Verb::Unwatch, false) => {
                self.discard();
                Reply::OK
            }
            (Verb::Watch, false) => {
                return self.watch(command).inspect_err(|_| self.watches.fail());
            }
            (Verb::Watch, true) => Reply::static_error("ERR WATCH inside MULTI is not allowed"),
            (Verb::Subscribe(kind) | Verb::Unsubscribe(kind), is_queued) => {
                let adds = verb == Verb::Subscribe(kind);
                if let Some(node) = self.node.as_ref().filter(|_| adds) {
                    node.check_topics(kind, command.args().skip(1))?;
                }
                let prefix = self.prefix();
                let subscribing = SubscriptionCommand::check(
                    (kind, adds),
                    command,
                    &prefix,
                    self.subscribed_bytes(adds),
                )?;
                if !is_queued {
                    self.subscriptions.get_or_insert_default().run(
                        subscribing,
                        self.profile.is_resp3(),
                        &prefix,
                    );
                    return Ok(Request::Replied(Bytes::new()));
                }
                // Within `MULTI`, record the change so that it takes effect after `EXEC`.
                // `SSUBSCRIBE` is queued but not recorded, because it is not allowed in a
                // transaction: `answer_locally` gives it an error in the reply to `EXEC`.
                if let Some(queue) = &mut self.queue
                    && verb != Verb::Subscribe(TopicKind::Shard)
                {
                    queue.push_subscribing(subscribing);
                }
                return self.enqueue(Some(verb), command);
            }
            (Verb::Select, _) if self.selects_unavailable_database(command) => {
                return Err(Reply::static_error("ERR SELECT is not allowed in cluster mode"));
            }
            // The host's Redis configuration declares this database with its `databases` directive,
            // but the store does not have that many. Close the connection, because many clients
            // ignore this error and continue in the wrong database.
            (Verb::Select, _) if self.selects_missing_database(command) => {
                self.is_closed = true;
                return Err(Reply::static_error(
                    "ERR DB index is out of range: this store has 256 databases",
                ));
            }
            (Verb::Ping, false) if base::os::loading::is_loading() => {
                return Err(Reply::static_error("LOADING Redis is loading the dataset in memory"));
            }
            (Verb::Asking, _) if !self.is_cluster_enabled() => return Err(CLUSTER_DISABLED),
            (Verb::Configure, _) => return self.configure(command),
            (Verb::ConfigGet | Verb::Info | Verb::Node | Verb::ResetStats | Verb::Save, _) => {
                return self.ask_node(verb, command);
            }
            // Cluster clients add up the `PUBSUB` replies of all nodes, so each node must count
            // only its own subscribers.
            (Verb::PubSub, is_queued)
                if (is_queued || self.is_paused) && self.is_cluster_enabled() =>
            {
                return self.ask_node(verb, command);
            }
            (Verb::PubSub, false) => {
                let transaction = self.single_command_transaction(command.args(), command.bytes());
                return transaction.map(Request::Transaction);
            }
            (
                Verb::Monitor
                | Verb::Replconf
                | Verb::Sync
                | Verb::Reply
                | Verb::Shutdown
                | Verb::Tracking,
                true,
            ) => {
                return Err(NOT_IN_A_TRANSACTION);
            }
            (Verb::Monitor, false) => self.start_monitoring()?,
            (Verb::Replconf, false) => self.replica_options.replconf(command)?,
            (Verb::Sync, false) if self.subscriptions.is_some() => {
                return Err(Reply::static_error(
                    "ERR SYNC needs a connection without subscriptions",
                ));
            }
            (Verb::Sync, false) => {
                self.replica_options.sync()?;
                self.is_closed = true;
                return Ok(Request::Replied(Bytes::new()));
            }
            (Verb::Shutdown, false) => {
                self.node()?.shut_down(shutdown::parse(&command.arguments())?)?;
                self.is_closed = true;
                return Ok(Request::Replied(Bytes::new()));
            }
            (Verb::Reply, false) => self.replying.set(command)?,
            (Verb::Tracking, false) => {
                self.tracking =
                    Tracking::switch(self.tracking.as_ref(), command, self.node.as_deref())?;
                Reply::OK
            }
            (Verb::Caching, false) => caching(self.tracking.as_mut(), command, false),
            (Verb::Command, false) if command.args().len() == 1 => {
                return Ok(all_commands(self.profile.form));
            }
            (_, false) => answer_locally(verb, command, &mut self.profile),
            (_, true) => return self.enqueue(Some(verb), command),
        };
        if reply.is_error() {
            self.count_failure(command, false);
        }
        Ok(self.reply(&reply))
    }

    pub(super) fn reset(&mut self) -> Parsed {
        self.discard();
        self.subscriptions.iter_mut().for_each(|it| it.clear());
        self.stop_monitoring();
        self.profile.reset();
        self.tracking = None;
        self.replying = ReplyMode::On;
        if self.scope.is_some() {
            self.max_value_bytes = None;
        }
        Parsed::Login(Login::End)
    }

    fn selects_unavailable_database(&self, command: Command<'_>) -> bool {
        let number = command.args().nth(1).and_then(commands::integer);
        number.is_some_and(|it| it != 0)
            && self.node.as_ref().is_some_and(|node| node.lacks_databases())
    }

    /// Returns whether a `SELECT` names a database that is beyond the store's limit, but that Redis
    /// would have according to the `databases` directive in the host's configuration.
    fn selects_missing_database(&self, command: Command<'_>) -> bool {
        let number = command.args().nth(1).and_then(commands::integer);
        number
            .zip(self.node.as_ref())
            .is_some_and(|(number, node)| node.lacks_declared_database(number))
    }
}
