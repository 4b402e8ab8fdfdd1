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
//!
//! This file has the connection's state and the path of a data command.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `verbs` | runs a command that has a verb |
//! | `permissions` | logins, and the checks of the user's scope |
//! | `transactions` | `MULTI`, `EXEC` and `WATCH` |
//! | `node` | questions, changes of settings, and `MONITOR` |
//! | `subscribed` | what changes while the client has subscriptions |

mod node;
mod permissions;
mod subscribed;
mod transactions;
mod verbs;

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::telemetry::commands::Tally;
use bytes::{Bytes, BytesMut};
use model::commands;
use model::commands::{CLUSTER_DISABLED, Spec, Verb, wrong_arity};
use model::limits::{MAX_COMMANDS, MAX_TRANSACTION_ARGS, SizeLimits};
use model::message::TopicKind;
use model::request::Request;
use model::transaction::{Reply, Scope, Transaction, put_single};
use protocol::Parsed;
use protocol::resp::encode::local_reply;
use protocol::resp::parse::Command;

use super::awaited::AwaitedReply;
use super::login::{LoginAction, NO_AUTH};
use super::multi::{Queue, Watches};
use super::profile::{ConnectionProfile, ReplyMode};
use super::replconf::ReplicaOptions;
use super::subscriptions::{SubscriptionCommand, Subscriptions};
use super::tracking::Tracking;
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
        let why = why.trim_prefix(b"ERR ");
        self.reply(&Reply::error([b"EXECABORT Transaction discarded because of: ", why].concat()))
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

    #[cold]
    fn count_failure(&self, command: Command<'_>, is_rejected: bool) {
        let spec = Spec::of(command.args()).filter(|spec| !spec.is_internal());
        if let (Some(node), Some(spec)) = (&self.node, spec) {
            node.count_failure(spec, is_rejected);
        }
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
