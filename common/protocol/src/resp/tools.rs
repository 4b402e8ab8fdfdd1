//! What a connection keeps for tools: the counts of its commands, the way to its [`Node`], and the
//! mode of `CLIENT REPLY`. That mode holds for whole batches, so a change of it begins one.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use base::telemetry::commands::Tally;
use model::commands::{NOT_IN_A_TRANSACTION, SYNTAX_ERROR, Spec, Verb, quoting};
use model::request::Request;
use model::response::Refusal;
use model::transaction::Reply;

use super::cluster::CLUSTER_DISABLED;
use super::dispatch::{Pending, State};
use super::encode::refusal;
use super::multi::{Awaited, Queue};
use super::parse::Command;
use super::questions::Questions;
use super::sync::Syncing;
use crate::node::{ClientState, Node};

const NO_ACLS: &str = "'. This store has ACL WHOAMI, USERS and LIST. Its users are managed on the \
    command line, as with `store user add NAME`";

#[derive(Default, Debug)]
pub(super) struct Tools {
    pub(super) node: Option<Arc<dyn Node>>,
    pub(super) tally: Tally,
    /// Whether the node may lack the newest [`ClientState`].
    pub(super) has_changed: bool,
    /// A command is parsed, and waits for the next batch.
    pub(super) is_paused: bool,
    /// Whether the node has any monitor, and whether this connection is one.
    pub(super) is_monitored: Arc<AtomicBool>,
    pub(super) is_monitor: bool,
    pub(super) replying: Replying,
    pub(super) syncing: Syncing,
}

/// The mode of `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Replying {
    #[default]
    On,
    Off,
    /// Neither this command nor the next gets a reply. Each has a batch of its own.
    SkipsTwo,
    SkipsOne,
}

impl Replying {
    #[inline]
    pub(super) fn skips(self) -> bool {
        matches!(self, Replying::SkipsTwo | Replying::SkipsOne)
    }

    /// The mode of the next batch.
    pub(super) fn next(self) -> Self {
        match self {
            Replying::On | Replying::SkipsOne => Replying::On,
            Replying::Off => Replying::Off,
            Replying::SkipsTwo => Replying::SkipsOne,
        }
    }
}

impl State {
    /// Whether a command must wait until the earlier ones are answered.
    pub(super) fn must_pause(&self, verb: Verb) -> bool {
        let begins_batch = match (verb, &self.queue) {
            (Verb::Info | Verb::Node | Verb::Reply | Verb::ResetStats | Verb::Tracking, None) => {
                true
            }
            (Verb::Exec, Some(queue)) => !queue.questions.is_empty(),
            (Verb::Reset, _) => self.tools.replying != Replying::On || self.tracking.is_some(),
            _ => false,
        };
        begins_batch && !self.tools.is_paused
    }

    /// `CLIENT REPLY ON | OFF | SKIP`
    #[cold]
    pub(super) fn set_replying(&mut self, command: Command<'_>) -> Result<Reply, Reply> {
        if self.queue.is_some() {
            return Err(NOT_IN_A_TRANSACTION);
        }
        let mode = command.words().last().unwrap_or_default().to_ascii_lowercase();
        self.tools.replying = match (&mode[..], self.tools.replying) {
            (b"on", _) => Replying::On,
            (b"off", _) | (b"skip", Replying::Off) => Replying::Off,
            (b"skip", _) => Replying::SkipsTwo,
            _ => return Err(SYNTAX_ERROR),
        };
        Ok(Reply::OK)
    }

    pub(super) fn node(&self) -> Result<Arc<dyn Node>, Reply> {
        self.tools.node.clone().ok_or(Reply::fixed_error("ERR this connection belongs to no node"))
    }

    pub(super) fn is_cluster_enabled(&self) -> bool {
        self.tools.node.as_ref().is_some_and(|node| node.is_cluster_enabled())
    }

    /// A more helpful `error` for some subcommands that the store lacks.
    #[cold]
    pub(super) fn explain_unknown(&self, command: Command<'_>, error: Reply) -> Reply {
        match (Spec::of(command.words()).map(|spec| spec.name), command.words().nth(1)) {
            (Some("acl"), Some(name)) => quoting("ERR unknown subcommand '", name, NO_ACLS),
            (Some("cluster"), Some(_)) if !self.is_cluster_enabled() => CLUSTER_DISABLED,
            _ => error,
        }
    }

    /// The request for one of the [`Questions`].
    #[cold]
    pub(super) fn ask_node(&mut self, verb: Verb, command: Command<'_>) -> Result<Request, Reply> {
        let node = self.node()?;
        let state = self.client_state();
        if let Some(queue) = &mut self.queue {
            let ClientState { subscriptions, tracking, .. } = state;
            let state = ClientState { subscriptions, tracking, ..queue.profile.shown() };
            queue.questions.add(node, Some(queue.commands()), command, state)?;
            return self.enqueue(Some(verb), command);
        }
        let mut questions = Questions::default();
        questions.add(node.clone(), None, command, state)?;
        let needs_server = verb == Verb::ResetStats
            || verb == Verb::Info && node.needs_server(&command.arguments());
        let request = if needs_server {
            Request::Transaction(self.single(command.words(), command.bytes())?)
        } else if node.knows_users() {
            self.reply(&Reply::OK)
        } else if command.name().eq_ignore_ascii_case(b"cluster") {
            // Clients choose their mode by the reply. So it waits for the settings, as any read does.
            Request::Transaction(self.single([&b"ping"[..]].into_iter(), command.bytes())?)
        } else {
            return Err(refusal(Refusal::NoLeader));
        };
        self.pending = Some((Awaited::new(false).asking(questions), Pending::Nothing));
        Ok(request)
    }

    /// Tells the node what has changed.
    #[inline(never)]
    pub(super) fn show(&mut self) {
        self.tools.has_changed = false;
        if let Some(node) = &self.tools.node {
            node.show(self.client_state());
        }
    }

    fn client_state(&self) -> ClientState {
        ClientState {
            queued: self.queue.as_ref().map(Queue::commands),
            watched: self.watches.count(),
            is_monitor: self.tools.is_monitor,
            queued_bytes: self.held_bytes(),
            subscriptions: self.subscription_counts(),
            tracking: self.tracking.as_ref().map(|it| Arc::clone(&it.options)),
            has_broken_redirect: self.tracking.as_ref().is_some_and(|it| it.has_broken_redirect),
            ..self.profile.shown()
        }
    }
}
