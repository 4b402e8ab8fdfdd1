//! Handles the commands that involve the client's node: questions such as `INFO`, changes of the
//! settings, and `MONITOR`.

use std::sync::Arc;

use model::commands;
use model::commands::{CHANGE_SETTINGS, LOAD_USERS, Spec, Verb};
use model::request::Request;
use model::response::Refusal;
use model::transaction::Reply;
use protocol::resp::encode::{QUEUED, refusal};
use protocol::resp::parse::Command;

use super::{ACL_LOAD, Dispatcher, PendingChange};
use crate::commands::awaited::{AwaitedReply, Questions};
use crate::commands::multi::Queue;
use crate::introspection::{ClientState, Registration};

impl Dispatcher {
    pub(super) fn node(&self) -> Result<Arc<Registration>, Reply> {
        self.node.clone().ok_or(Reply::static_error("ERR this connection belongs to no node"))
    }

    pub(super) fn is_cluster_enabled(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.is_cluster_enabled())
    }

    /// Builds the request for a command that the client's node answers or completes. See
    /// `Questions`.
    #[cold]
    pub(super) fn ask_node(&mut self, verb: Verb, command: Command<'_>) -> Result<Request, Reply> {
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
    pub(super) fn configure(&mut self, command: Command<'_>) -> Result<Request, Reply> {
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
    pub(super) fn start_monitoring(&mut self) -> Result<Reply, Reply> {
        if !self.is_monitor {
            self.node()?.start_monitoring()?;
            self.is_monitor = true;
        }
        Ok(Reply::OK)
    }

    pub(super) fn stop_monitoring(&mut self) {
        if std::mem::take(&mut self.is_monitor) {
            self.node.iter().for_each(|node| node.stop_monitoring());
        }
    }

    /// Sends a validated command to the monitors, with passwords redacted.
    #[cold]
    pub(super) fn send_to_monitors(&self, spec: &Spec, command: Command<'_>) {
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
}
