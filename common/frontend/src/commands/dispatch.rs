//! Converts each command of a connection to one request.
//!
//! A command that the connection or its node handles itself, such as `MULTI` or `SELECT`, has a
//! `Verb`. Data commands have none, and become transactions for the servers.
//!
//! The connection's decoder calls [`Dispatcher::handle`] for each parsed command. A *profile* holds
//! the options that commands set on the connection, such as its database and RESP version. A
//! *question* is a command that the client's node answers, such as `INFO` (see `awaited.rs`). The
//! *node* is the process that the client is connected to. A *scope* holds the permissions of the
//! client's user.
//!
//! Users come from two sources: the node's own files, and the cluster's replicated settings.
//! `Accounts::effective` merges them. ACL rules in the settings replace any other definition of the
//! same user, but the settings cannot lift a login that only the node's own redis.conf requires.
//! The node *knows the users* while its copy of the settings is confirmed to be current. Otherwise,
//! scopes may be outdated. In particular, a node that has no users of its own and has not yet
//! received the cluster's treats every client as unrestricted.
//!
//! Requests are sent in *batches*. Some commands depend on the effects of all earlier ones, and so
//! must begin a batch. The dispatcher *pauses* before such a command:
//!
//! 1. `handle` returns [`Parsed::Incomplete`] without executing the command.
//! 2. The decoder sets `is_paused` and leaves the command in the input, which ends the batch.
//! 3. Once that batch is answered, the decoder passes the same command to `handle` again. Because
//!    `is_paused` is set, the command now runs, and the decoder clears the flag.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::telemetry::commands::Tally;
use bytes::{Bytes, BytesMut};
use model::commands;
use model::commands::{
    CHANGE_SETTINGS, CLUSTER_DISABLED, LOAD_USERS, NOT_IN_A_TRANSACTION, Spec, Verb,
    unknown_command, wrong_arity,
};
use model::limits::{MAX_COMMANDS, MAX_TRANSACTION_ARGS, SizeLimits};
use model::operation::TopicKind;
use model::request::Request;
use model::response::Refusal;
use model::transaction::{Reply, ReplyEncoding, Scope, Transaction, put_single};
use protocol::resp::encode::{QUEUED, all_commands, local_reply, put_command, refusal};
use protocol::resp::parse::{Command, Limits, Parser, Step};
use protocol::{Login, Parsed};

use super::awaited::{AwaitedReply, Questions};
use super::login::{HELLO_NEEDS_AUTH, LoginAction, NO_AUTH, NO_PASSWORD, parse_auth, parse_hello};
use super::multi::{Queue, WATCH_BYTES, Watches};
use super::profile::{ConnectionProfile, DEFAULT_USER, Mode, ReplyMode};
use super::replconf::ReplicaOptions;
use super::shutdown;
use super::subscriptions::{SubscriptionCommand, Subscriptions};
use super::tracking::{Tracking, caching};
use crate::introspection::{ClientState, Registration};

/// The size of the buffer that the bodies of small transactions share.
const BODIES_BYTES: usize = 4 * 1024;

thread_local! {
    /// The buffer for the bodies of small transactions. All connections of a thread share it, so an
    /// idle connection holds none.
    static BODIES: RefCell<BytesMut> = RefCell::default();
}

/// The only command whose decoding reads a file.
const ACL_LOAD: &str = "acl|load";

/// Converts commands to requests, and holds the connection state that persists between commands.
#[derive(Debug)]
pub(super) struct Dispatcher {
    pub(super) profile: ConnectionProfile,
    /// The maximum value size. `None` until the client is *admitted*, which means that it has
    /// logged in or needs no login. Until then, most commands are refused with `NOAUTH`.
    pub(super) max_value_bytes: Option<usize>,
    /// The user's permissions. `None` if nobody has ever logged in.
    pub(super) scope: Option<Scope>,
    /// Whether `scope` limits permissions or renames commands, so that each command must be checked
    /// against it.
    is_restricted: bool,
    /// Whether `scope` no longer allows one of the client's subscriptions, in which case the
    /// connection's handler disconnects the client.
    pub(super) has_lost_topic: bool,
    /// The action to take if the pending login succeeds.
    pub(super) login_action: LoginAction,
    /// Whether the pending login explicitly names the user `default`. As in Redis, such a login
    /// succeeds with any password if the port has no logins.
    pub(super) names_default_user: bool,
    /// Set if later commands depend on the reply to the last request. This ends the batch, and the
    /// decoder calls `apply_pending` before it decodes the next command.
    pub(super) pending: Option<(AwaitedReply, PendingChange)>,
    /// Whether the last request ends the connection.
    pub(super) is_closed: bool,
    /// `None` while the client has no subscriptions.
    pub(super) subscriptions: Option<Box<Subscriptions>>,
    /// The commands queued since `MULTI`, or `None` outside a transaction.
    pub(super) queue: Option<Queue>,
    /// The connection's entry in its node's list of clients, through which it also queries the
    /// node.
    pub(super) node: Option<Arc<Registration>>,
    /// Counts the accepted commands for the statistics.
    pub(super) tally: Tally,
    /// Whether the [`ClientState`] may have changed since it was last reported to the node.
    pub(super) has_changed: bool,
    /// Whether a command has been parsed and is waiting for the next batch. The decoder sets this
    /// flag, and it is still set while that command is handled again.
    pub(super) is_paused: bool,
    /// Whether the paused command is [`ACL_LOAD`]. Handling it reads a file, so it must be retried
    /// on another thread than the port's. Meaningful only while `is_paused` is set.
    pub(super) reads_file: bool,
    /// Set while the connection decodes a *follow-up*, which is a batch that is sent before the
    /// previous one is answered. The dispatcher then pauses before every command with a verb, even
    /// on a retry, because such a command could change the connection's state.
    pub(super) takes_only_data: bool,
    /// Whether the node has any monitor. `is_monitor` says whether this connection is one.
    pub(super) is_monitored: Arc<AtomicBool>,
    pub(super) is_monitor: bool,
    pub(super) replying: ReplyMode,
    pub(super) replica_options: ReplicaOptions,

    pub(super) tracking: Option<Tracking>,
    pub(super) watches: Watches,
}

/// The change that a request makes to the connection if it succeeds.
#[derive(Debug)]
pub(super) enum PendingChange {
    Nothing,
    /// Starts watching these keys.
    Watch(Vec<Box<[u8]>>),
    /// Adopts the profile as the queued commands left it, and runs the queued subscription
    /// commands. Each of those comes with its position in the transaction.
    Exec(ConnectionProfile, Vec<(usize, SubscriptionCommand)>),
}

impl Dispatcher {
    pub(super) fn new() -> Self {
        Dispatcher {
            names_default_user: false,
            profile: ConnectionProfile::new(),
            max_value_bytes: None,
            scope: None,
            is_restricted: false,
            has_lost_topic: false,
            login_action: LoginAction::Auth,
            pending: None,
            is_closed: false,
            subscriptions: None,
            queue: None,
            node: None,
            tally: Tally::default(),
            has_changed: false,
            is_paused: false,
            reads_file: false,
            takes_only_data: false,
            is_monitored: Arc::default(),
            is_monitor: false,
            replying: ReplyMode::On,
            replica_options: ReplicaOptions::default(),
            tracking: None,
            watches: Watches::default(),
        }
    }

    /// Returns the memory held for `MULTI` and `WATCH`, in bytes.
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        let pending = match &self.pending {
            Some((_, PendingChange::Watch(keys))) => keys.len() * WATCH_BYTES,
            _ => 0,
        };
        pending + self.queued_bytes() + self.watches.held_bytes()
    }

    /// Returns the memory held by the commands queued since `MULTI`, in bytes.
    #[inline]
    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, Queue::held_bytes)
    }

    /// Applies the last request's pending change, now that the request has been answered.
    pub(super) fn apply_pending(&mut self) {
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

    /// Unsubscribes from the shard channels whose slots have moved to another shard. As in Redis,
    /// the client receives an `sunsubscribe` message, and can then subscribe at the new owner.
    pub(super) fn leave_moved_channels(&mut self) {
        let prefix = self.prefix();
        let Some((node, subscriptions)) = self.node.as_ref().zip(self.subscriptions.as_mut())
        else {
            return;
        };
        let moved = node.moved_channels(&subscriptions.names[TopicKind::Shard as usize]);
        if !moved.is_empty() {
            subscriptions.leave_shard_channels(moved, &prefix);
            self.report_state();
        }
    }

    /// Sets the user's permissions, and checks the subscriptions and the open `MULTI` against them.
    pub(super) fn set_scope(&mut self, scope: Option<Scope>) {
        let old = std::mem::replace(&mut self.scope, scope);
        self.is_restricted = self.scope.as_ref().is_some_and(|it| *it != Scope::default());
        let Some(scope) =
            self.scope.as_ref().filter(|it| self.is_restricted && old.as_ref() != Some(it))
        else {
            return;
        };
        self.has_lost_topic |= self
            .subscriptions
            .as_ref()
            .is_some_and(|it| !it.are_permitted_by(scope, old.is_none()));
        // An open `MULTI` is aborted if it contains subscription commands or if the renames
        // changed. Its other commands are checked again at `EXEC`.
        let has_other_names = scope.renames() != old.as_ref().and_then(Scope::renames);
        if let Some(queue) =
            self.queue.as_mut().filter(|it| has_other_names || !it.subscribing.is_empty())
        {
            queue.abort();
        }
    }

    /// Converts a command to a request.
    #[inline(always)]
    pub(super) fn handle(&mut self, command: Command<'_>) -> Parsed {
        if self.is_restricted
            && let Some(parsed) = self.handle_restricted(command)
        {
            return parsed;
        }
        self.handle_allowed(command)
    }

    /// Handles a command that is denied or renamed. Returns `None` if it is allowed under its own
    /// name.
    #[inline(never)]
    fn handle_restricted(&mut self, command: Command<'_>) -> Option<Parsed> {
        let Some(name) = self.scope.as_ref()?.resolve(command.name()) else {
            return Some(Parsed::Request(self.refuse(command, &unknown_command(command.args()))));
        };
        if name == command.name() {
            return self.refuse_if_denied(command);
        }

        // The command was renamed. Encode it under its original name and parse it again.
        let mut input = BytesMut::new();
        put_command([&[name], &command.arguments()[..]].concat().into_iter(), &mut input);
        let mut parser = Parser::default();
        if parser.next(Limits::after_login(input.len()), &mut input) != Ok(Step::Command) {
            return Some(Parsed::Request(self.refuse_large(command)));
        }
        let command = parser.command(&input);
        Some(self.refuse_if_denied(command).unwrap_or_else(|| self.handle_allowed(command)))
    }

    /// Refuses the command if the user's permissions forbid it. Returns `None` if they do not, or
    /// if the command is invalid and will be refused later anyway. While `takes_only_data` is set,
    /// pauses before a forbidden command instead of refusing it.
    fn refuse_if_denied(&mut self, command: Command<'_>) -> Option<Parsed> {
        let scope = self
            .scope
            .as_ref()
            .filter(|it| self.max_value_bytes.is_some() && !it.has_all_permissions())?;
        let spec = commands::check(command.args()).ok()?;
        let denial = scope.check(spec, command.args()).err()?;
        if self.takes_only_data {
            return Some(Parsed::Incomplete);
        }
        // The scope's ACL rules may come from this node's own file, and the cluster's settings may
        // replace them with rules that allow more. Until the node knows the cluster's users, report
        // that the cluster is unavailable instead of denying permission.
        let is_in_doubt =
            scope.rules.is_some() && self.node.as_ref().is_some_and(|it| !it.knows_users());
        let error = if is_in_doubt { refusal(Refusal::NoLeader) } else { scope.refusal(&denial) };
        let context = if self.queue.is_some() { "multi" } else { "toplevel" };
        self.node.iter().for_each(|node| node.log_denial(&denial, context, spec.name));
        if spec.verb == Some(Verb::Watch) {
            self.watches.fail();
        }
        Some(Parsed::Request(self.refuse(command, &error)))
    }

    #[inline(always)]
    fn handle_allowed(&mut self, command: Command<'_>) -> Parsed {
        if self.subscriptions.is_some()
            && let Some(reply) = self.subscribers_reply(command)
        {
            return Parsed::Request(self.refuse(command, &reply));
        }
        let request = match commands::check(command.args()) {
            Err(_) if is_http(command.name()) => return Parsed::Broken,
            Err(error) => Err(self.explain_unknown(command, error)),
            Ok(spec) if self.max_value_bytes.is_none() && !spec.is_allowed_before_auth() => {
                Err(NO_AUTH)
            }
            Ok(spec @ Spec { verb: Some(verb), .. }) if self.must_pause(*verb, spec.name) => {
                self.reads_file = spec.name == ACL_LOAD;
                return Parsed::Incomplete;
            }
            Ok(spec) => match self.record_command(spec, command) {
                // The common case: a data command outside `MULTI`.
                None if self.queue.is_none() => {
                    let body = self.encode_body(command.args(), command.bytes());
                    let form = self.profile.form;
                    let limit = self.max_value_bytes.unwrap_or(0);
                    match Transaction::from_command((spec, command.args()), body, form, limit) {
                        Ok(mut single) => {
                            single.peeks = self.profile.is_no_touch;
                            return Parsed::Request(Request::Transaction(single));
                        }
                        Err(_) => Err(self.too_large_error()),
                    }
                }
                None => self.enqueue_data(spec, command),
                Some(verb @ (Verb::Auth | Verb::Hello)) => match self.log_in(verb, command) {
                    Ok(parsed) => return parsed,
                    Err(error) => Err(error),
                },
                Some(Verb::Reset) => return self.reset(),
                Some(verb) => self.run(verb, command),
            },
        };
        Parsed::Request(request.unwrap_or_else(|error| self.refuse(command, &error)))
    }

    /// Counts an accepted command, shows it to any monitors, and returns its verb.
    #[inline(always)]
    fn record_command(&mut self, spec: &'static Spec, command: Command<'_>) -> Option<Verb> {
        if self.is_monitored.load(Ordering::Relaxed) {
            self.send_to_monitors(spec, command);
        }
        self.tally.count(spec);
        if spec.verb.is_some() || self.queue.is_some() {
            self.has_changed = true;
        }
        spec.verb
    }

    /// Refuses a command that exceeds a size limit. `command` may be truncated.
    pub(super) fn refuse_large(&mut self, command: Command<'_>) -> Request {
        if self.max_value_bytes.is_none() {
            return self.reply(&NO_AUTH);
        }
        if verb_of(command) == Some(Verb::Watch) {
            self.watches.fail();
        }
        self.refuse(command, &self.too_large_error())
    }

    /// Creates a request that the connection itself answers with `reply`.
    pub(super) fn reply(&self, reply: &Reply) -> Request {
        local_reply(reply, self.profile.form)
    }

    /// Refuses a command. This makes an open `MULTI` fail at `EXEC`. If the command is `EXEC`
    /// itself, the transaction is discarded.
    pub(super) fn refuse(&mut self, command: Command<'_>, error: &Reply) -> Request {
        self.count_failure(command, true);
        if let Some(queue) = &mut self.queue {
            queue.abort();
        }
        let (Some(Verb::Exec), Reply::Error(why)) = (verb_of(command), error) else {
            return self.reply(error);
        };
        self.discard();
        let why = why.strip_prefix(b"ERR ").unwrap_or(why);
        self.reply(&Reply::error([b"EXECABORT Transaction discarded because of: ", why].concat()))
    }

    /// Runs a command that has a verb, or queues it within `MULTI`.
    ///
    /// # Errors
    /// Fails if the command is refused, which aborts an open `MULTI`. Other errors are returned as
    /// ordinary replies and do not abort it.
    fn run(&mut self, verb: Verb, command: Command<'_>) -> Result<Request, Reply> {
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
            (Verb::Select, _) if self.selects_database_on_shard(command) => {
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

    #[cold]
    fn count_failure(&self, command: Command<'_>, is_rejected: bool) {
        let spec = Spec::of(command.args()).filter(|spec| !spec.is_internal());
        if let (Some(node), Some(spec)) = (&self.node, spec) {
            node.count_failure(spec, is_rejected);
        }
    }

    fn discard(&mut self) {
        (self.queue, self.watches) = (None, Watches::default());
    }

    /// Builds the transaction for a single command. `bytes` is the command's size on the wire.
    pub(super) fn single_command_transaction<'a>(
        &mut self,
        words: impl ExactSizeIterator<Item = &'a [u8]>,
        bytes: usize,
    ) -> Result<Transaction, Reply> {
        let body = self.encode_body(words, bytes);
        self.transaction(body)
    }

    /// Encodes a single command as the body of a transaction. Small bodies share the thread's
    /// buffer, which avoids an allocation per command.
    #[inline(always)]
    fn encode_body<'a>(
        &self,
        words: impl ExactSizeIterator<Item = &'a [u8]>,
        bytes: usize,
    ) -> Bytes {
        // Leave space for the body's header. The lengths of the arguments need no extra space,
        // because they replace the framing on the wire.
        let bytes = bytes + 16;
        let put = |buffer: &mut BytesMut| {
            if buffer.capacity() < bytes {
                buffer.reserve(bytes.max(BODIES_BYTES));
            }
            put_single(self.profile.db, words, buffer);
            buffer.split().freeze()
        };
        if bytes > BODIES_BYTES { put(&mut BytesMut::new()) } else { BODIES.with_borrow_mut(put) }
    }

    #[inline]
    fn transaction(&self, body: Bytes) -> Result<Transaction, Reply> {
        let new = Transaction::new(body, self.profile.form, self.max_value_bytes.unwrap_or(0));
        let mut transaction = new.map_err(|_| self.too_large_error())?;
        transaction.peeks = self.profile.is_no_touch;
        Ok(transaction)
    }

    /// Returns the maximum size of a transaction, in bytes.
    fn max_transaction_bytes(&self) -> usize {
        SizeLimits::new(self.max_value_bytes.unwrap_or(0)).transaction
    }

    fn too_large_error(&self) -> Reply {
        let max_transaction_bytes = self.max_transaction_bytes();
        Reply::error(format!(
            "STORELIMIT the command or transaction is too large, not executed: split it. The limits are \
             {MAX_COMMANDS} commands, {MAX_TRANSACTION_ARGS} arguments and {max_transaction_bytes} bytes"
        ))
    }

    /// Adds a data command to the open `MULTI`, unless it belongs to another shard.
    fn enqueue_data(&mut self, spec: &Spec, command: Command<'_>) -> Result<Request, Reply> {
        self.node.iter().try_for_each(|node| node.check_queued(spec, command))?;
        self.enqueue(None, command)
    }

    /// Adds a command to the open `MULTI`. Most commands with a verb are answered now, and queued
    /// as an `item.echo` of that reply. That internal command makes the server return the reply at
    /// the right position among those of `EXEC`.
    fn enqueue(&mut self, verb: Option<Verb>, command: Command<'_>) -> Result<Request, Reply> {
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

    fn exec(&mut self) -> Result<Request, Reply> {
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

    fn watch(&mut self, command: Command<'_>) -> Result<Request, Reply> {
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

    /// Handles `AUTH` and `HELLO`. They are refused within `MULTI`, where they would change the
    /// user or the reply format in the middle of a transaction.
    fn log_in(&mut self, verb: Verb, command: Command<'_>) -> Result<Parsed, Reply> {
        if self.queue.is_some() {
            return Err(NOT_IN_A_TRANSACTION);
        }
        if self.profile.mode != Mode::Sentinel {
            self.profile.mode =
                if self.is_cluster_enabled() { Mode::Cluster } else { Mode::Standalone };
            self.profile.is_at_replica =
                self.node.as_ref().is_some_and(|it| it.shard().is_replica());
        }
        let arguments = command.arguments();
        let awaits_login = self.max_value_bytes.is_none();
        let (greeting, credentials) = match verb {
            Verb::Auth => parse_auth(&arguments)?,
            _ => parse_hello(&arguments)?,
        };
        match credentials {
            Some(_)
                if !greeting.names_user()
                    && self.node.as_ref().is_some_and(|it| it.has_open_default()) =>
            {
                Err(NO_PASSWORD)
            }
            Some((name, password)) => {
                self.names_default_user = name == DEFAULT_USER && greeting.names_user();
                self.login_action = greeting;
                let [name, password] = [name, password].map(Bytes::copy_from_slice);
                Ok(Parsed::Login(Login::Password { name, password }))
            }
            None if awaits_login => Err(HELLO_NEEDS_AUTH),
            None => {
                let reply = greeting.apply(&mut self.profile);
                Ok(Parsed::Request(self.reply(&reply)))
            }
        }
    }

    fn reset(&mut self) -> Parsed {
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

    /// Returns whether a command must wait until all earlier ones are answered. A command that must
    /// begin a batch pauses only once, because `is_paused` is set when it is retried.
    fn must_pause(&self, verb: Verb, name: &str) -> bool {
        let begins_batch = match (verb, &self.queue) {
            (
                Verb::ConfigGet
                | Verb::Configure
                | Verb::Info
                | Verb::Node
                | Verb::Reply
                | Verb::ResetStats
                | Verb::Save
                | Verb::Shutdown
                | Verb::Tracking,
                None,
            ) => true,
            (Verb::PubSub, None) => self.is_cluster_enabled(),
            (Verb::Configure, Some(_)) => name == ACL_LOAD,
            (Verb::Exec, Some(queue)) => !queue.questions.is_empty(),
            (Verb::Reset, _) => self.replying != ReplyMode::On || self.tracking.is_some(),
            _ => false,
        };
        self.takes_only_data || (begins_batch && !self.is_paused)
    }

    fn node(&self) -> Result<Arc<Registration>, Reply> {
        self.node.clone().ok_or(Reply::static_error("ERR this connection belongs to no node"))
    }

    fn selects_database_on_shard(&self, command: Command<'_>) -> bool {
        let number = command.args().nth(1).and_then(commands::integer);
        number.is_some_and(|it| it != 0) && self.node.as_ref().is_some_and(|node| node.is_shard())
    }

    /// Returns whether a `SELECT` names a database that is beyond the store's limit, but that Redis
    /// would have according to the `databases` directive in the host's configuration.
    fn selects_missing_database(&self, command: Command<'_>) -> bool {
        let number = command.args().nth(1).and_then(commands::integer);
        number
            .zip(self.node.as_ref())
            .is_some_and(|(number, node)| node.lacks_declared_database(number))
    }

    fn is_cluster_enabled(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.is_cluster_enabled())
    }

    /// Returns the error for an unknown command or subcommand. This is `error`, except that a
    /// `CLUSTER` subcommand gets `CLUSTER_DISABLED` if the port does not support `CLUSTER`.
    ///
    /// A `PSYNC` from a client that does not have to log in first identifies a Redis replica. The
    /// store does not replicate to it, so this also records the replica for the operator.
    #[cold]
    fn explain_unknown(&self, command: Command<'_>, error: Reply) -> Reply {
        if command.name().eq_ignore_ascii_case(b"psync") && self.max_value_bytes.is_some() {
            self.node.iter().for_each(|node| node.note_replica());
        }
        match (Spec::of(command.args()).map(|spec| spec.name), command.args().nth(1)) {
            (Some("cluster"), Some(_)) if !self.is_cluster_enabled() => CLUSTER_DISABLED,
            _ => error,
        }
    }

    /// Builds the request for a command that the client's node answers or completes. See
    /// `Questions`.
    #[cold]
    fn ask_node(&mut self, verb: Verb, command: Command<'_>) -> Result<Request, Reply> {
        let node = self.node()?;
        let state = self.client_state();
        if let Some(queue) = &mut self.queue {
            let ClientState { subscriptions, tracking, .. } = state;
            let state = ClientState { subscriptions, tracking, ..queue.profile.client_state() };
            queue.questions.add(node, Some(queue.command_count()), command, state)?;
            return self.enqueue(Some(verb), command);
        }
        let mut questions = Questions::default();
        questions.add(node.clone(), None, command, state)?;
        let needs_server =
            matches!(verb, Verb::ConfigGet | Verb::PubSub | Verb::ResetStats | Verb::Save)
                || verb == Verb::Info && node.needs_server(&command.arguments());
        let request = if needs_server {
            Request::Transaction(self.single_command_transaction(command.args(), command.bytes())?)
        } else if node.knows_users() {
            // No server is needed. `OK` is only a placeholder, which `Questions::answer` replaces
            // with the node's answer when the batch returns. This requires that the node has
            // confirmed the cluster's settings, which include the users. Until then, the node may
            // lack the users that restrict this client, and would answer without checking them.
            self.reply(&Reply::OK)
        } else if command.name().eq_ignore_ascii_case(b"cluster") {
            // A client uses the reply to `CLUSTER` to choose between cluster and standalone mode,
            // so the reply must be based on the cluster's settings. Send a `PING` to the service in
            // its place, which waits for the settings like any read.
            Request::Transaction(
                self.single_command_transaction([&b"ping"[..]].into_iter(), command.bytes())?,
            )
        } else {
            return Err(refusal(Refusal::NoLeader));
        };
        self.pending =
            Some((AwaitedReply::new(false).with_questions(questions), PendingChange::Nothing));
        Ok(request)
    }

    /// Builds the request for a command that changes the settings.
    #[cold]
    fn configure(&mut self, command: Command<'_>) -> Result<Request, Reply> {
        let node = self.node()?;
        let mut words = Vec::from_iter(command.args());
        // Whether this node must wait for the new settings, so that the client's next command sees
        // the change. Only `CONFIG SET` can clear this, for example if none of its parameters
        // affects the node's port.
        let mut concerns_node = true;
        let file: Vec<u8>;
        match commands::check(command.args())?.name {
            // `ACL SETUSER` changes the cluster's settings. If they lack this user, the command
            // would create a new user instead of changing the one in this node's file.
            "acl|setuser" if node.is_local_only_user(words[2]) => {
                return Err(Reply::static_error(
                    "ERR only a file of this node has that user: change it there, or give the file to the servers",
                ));
            }
            ACL_LOAD => {
                file = node.read_acl_file()?;
                words = vec![LOAD_USERS.as_bytes(), &file];
            }
            "config|set" => {
                let kept: Vec<&[u8]>;
                (kept, concerns_node) = node.parameters().prepare_set(&words[2..])?;
                concerns_node &= !kept.is_empty();
                // If no parameter is left for the servers to set, they only need to reply `OK`.
                words = if kept.is_empty() {
                    vec![b"item.echo", Reply::ENCODED_OK]
                } else {
                    [&words[..2], &kept].concat()
                };
            }
            _ => {}
        }

        // Wrap the command in `CHANGE_SETTINGS`, whose reply includes the new settings version, and
        // register a question that makes this node wait for that version.
        let mut standalone = Questions::default();
        let state = self.client_state();
        let max_transaction_bytes = self.max_transaction_bytes();
        if concerns_node {
            words.insert(0, CHANGE_SETTINGS.as_bytes());
            let place = self.queue.as_ref().map(Queue::command_count);
            self.queue
                .as_mut()
                .map_or(&mut standalone, |it| &mut it.questions)
                .add(node, place, command, state)?;
        }
        if let Some(queue) = &mut self.queue {
            let fits = queue.push(&words, &self.watches, max_transaction_bytes);
            return if fits { Ok(Request::Replied(QUEUED)) } else { Err(self.too_large_error()) };
        }
        let transaction = self.single_command_transaction(words.into_iter(), command.bytes())?;
        self.pending =
            Some((AwaitedReply::new(false).with_questions(standalone), PendingChange::Nothing));
        Ok(Request::Transaction(transaction))
    }

    /// Handles `MONITOR`.
    #[cold]
    fn start_monitoring(&mut self) -> Result<Reply, Reply> {
        if !self.is_monitor {
            self.node()?.start_monitoring()?;
            self.is_monitor = true;
        }
        Ok(Reply::OK)
    }

    fn stop_monitoring(&mut self) {
        if std::mem::take(&mut self.is_monitor) {
            self.node.iter().for_each(|node| node.stop_monitoring());
        }
    }

    /// Sends a validated command to the monitors, with passwords redacted.
    #[cold]
    fn send_to_monitors(&self, spec: &Spec, command: Command<'_>) {
        let Some(node) = &self.node else { return };
        if matches!(spec.base_name(), "config" | "monitor")
            || matches!(spec.name, "acl|setuser" | "acl|dryrun")
        {
            return;
        }
        let plain_words = match (spec.verb, command.args().nth(1)) {
            (Some(Verb::Hello), Some(b"2" | b"3")) => 2,
            (Some(Verb::Hello | Verb::Auth), _) => 1,
            _ => usize::MAX,
        };
        let words = command.args().enumerate();
        let mut words = words.map(|(at, word)| if at < plain_words { word } else { b"(redacted)" });
        let profile = self.queue.as_ref().map_or(&self.profile, |queue| &queue.profile);
        node.publish_command(profile.db, &mut words);
    }

    /// Returns the reply to a command that is forbidden or behaves differently while the client is
    /// subscribed. In RESP2, a subscriber could not distinguish most replies from messages.
    /// Returns `None` if the command should run normally.
    #[cold]
    fn subscribers_reply(&mut self, command: Command<'_>) -> Option<Reply> {
        let spec = commands::check(command.args()).ok()?;
        if self.profile.form == ReplyEncoding::Resp3 || self.subscription_counts() == [0; 3] {
            let own = self.subscriptions.as_mut().filter(|_| self.queue.is_none())?;
            // All commands are allowed here. If this one publishes to a topic that the client
            // subscribes to, the client must get that message before the reply to its next command.
            own.await_own_message(spec, command);
            return None;
        }
        match spec.verb {
            Some(Verb::Ping) if command.args().len() <= 2 => {
                self.tally.count(spec);
                let text = command.args().nth(1).unwrap_or_default();
                Some(Reply::Array(vec![Reply::bulk("pong"), Reply::bulk(text)]))
            }
            Some(Verb::Subscribe(_) | Verb::Unsubscribe(_)) => None,
            Some(Verb::Ping | Verb::Quit | Verb::Reset) => None,
            _ => Some(Reply::error(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context",
                spec.name
            ))),
        }
    }

    /// Reports the connection's current state to the node.
    #[inline(never)]
    pub(super) fn report_state(&mut self) {
        self.has_changed = false;
        if let Some(node) = &self.node {
            node.publish_state(self.client_state());
        }
    }

    fn client_state(&self) -> ClientState {
        ClientState {
            queued: self.queue.as_ref().map(Queue::command_count),
            watched: self.watches.count(),
            is_monitor: self.is_monitor,
            queued_bytes: self.held_bytes(),
            subscriptions: self.subscription_counts(),
            tracking: self.tracking.as_ref().map(|it| Arc::clone(&it.options)),
            has_broken_redirect: self.tracking.as_ref().is_some_and(|it| it.has_broken_redirect),
            ..self.profile.client_state()
        }
    }

    /// Returns the numbers of channels, patterns and shard channels that the client subscribes to.
    pub(super) fn subscription_counts(&self) -> [usize; 3] {
        self.subscriptions.as_ref().map_or([0; 3], |it| it.counts())
    }

    /// Returns the prefix to which the user's keys and channels are limited, or an empty one if
    /// there is no such limit.
    pub(super) fn prefix(&self) -> Bytes {
        self.scope.as_ref().map(|scope| scope.prefix.clone()).unwrap_or_default()
    }

    /// Returns the bytes that already count toward the subscription limit. Existing subscriptions
    /// are included only if `adds` is true, so that a client at the limit can still unsubscribe.
    pub(super) fn subscribed_bytes(&self, adds: bool) -> usize {
        let held = self.subscriptions.as_ref().filter(|_| adds).map_or(0, |it| it.bytes());
        held + self.queue.as_ref().map_or(0, |queue| queue.subscribing_bytes)
    }

    /// See [`Subscriptions::defer`].
    pub(super) fn defer(&mut self, request: &mut Request) {
        if let Some(subscriptions) = &mut self.subscriptions {
            subscriptions.defer(request, self.profile.is_resp3());
        }
    }
}

fn verb_of(command: Command<'_>) -> Option<Verb> {
    Spec::named(command.name())?.verb
}

/// Answers a command that needs only the connection's own state.
fn answer_locally(verb: Verb, command: Command<'_>, profile: &mut ConnectionProfile) -> Reply {
    let arguments = command.arguments();
    let result = match (verb, &arguments[..]) {
        (Verb::Ping, []) => Ok(Reply::status("PONG")),
        (Verb::Ping | Verb::Echo, [text]) => Ok(Reply::bulk(text)),
        (Verb::Ping, _) => Err(wrong_arity("ping")),
        (Verb::Select, [db]) => profile.select(db),
        (Verb::Client, _) => profile.client(&arguments),
        (Verb::Command, _) => Ok(commands::describe(&arguments)),
        (Verb::Subscribe(TopicKind::Shard), _) => {
            Err(Reply::static_error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"))
        }
        // `ASKING`, `READONLY`, and `UNWATCH` within `MULTI` have no effect. For the other verbs,
        // `OK` is a placeholder in the reply to `EXEC`. `Questions::answer` replaces it for
        // `Verb::Node`, and `Subscriptions::run_after_exec` for the subscription commands.
        _ => Ok(Reply::OK),
    };
    result.unwrap_or_else(|error| error)
}

/// Returns whether a command name indicates an HTTP request. A malicious page can make a browser
/// send one whose later lines look like commands.
pub(super) fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
