//! Handles logins, and checks each command against the permissions and renames of its user.

use bytes::{Bytes, BytesMut};
use model::commands;
use model::commands::{NOT_IN_A_TRANSACTION, Verb, unknown_command};
use model::response::Refusal;
use model::transaction::{Reply, Scope};
use protocol::resp::encode::{put_command, refusal};
use protocol::resp::parse::{Command, Limits, Parser, Step};
use protocol::{Login, Parsed};

use super::Dispatcher;
use crate::commands::login::{HELLO_NEEDS_AUTH, NO_PASSWORD, parse_auth, parse_hello};
use crate::commands::profile::{DEFAULT_USER, Mode};

impl Dispatcher {
    /// Handles `AUTH` and `HELLO`. They are refused within `MULTI`, where they would change the
    /// user or the reply format in the middle of a transaction.
    pub(super) fn log_in(&mut self, verb: Verb, command: Command<'_>) -> Result<Parsed, Reply> {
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

    /// Sets the user's permissions, and checks the subscriptions and the open `MULTI` against them.
    pub(in crate::commands) fn set_scope(&mut self, scope: Option<Scope>) {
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

    /// Handles a command that is denied or renamed. Returns `None` if it is allowed under its own
    /// name.
    #[inline(never)]
    pub(super) fn handle_restricted(&mut self, command: Command<'_>) -> Option<Parsed> {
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

    /// Returns the prefix to which the user's keys and channels are limited, or an empty one if
    /// there is no such limit.
    pub(in crate::commands) fn prefix(&self) -> Bytes {
        self.scope.as_ref().map_or_default(|scope| scope.prefix.clone())
    }
}
