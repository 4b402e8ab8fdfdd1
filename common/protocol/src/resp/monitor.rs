//! `MONITOR`, and what monitors get to see of a connection's commands.

use model::commands::{NOT_IN_A_TRANSACTION, Spec, Verb};
use model::transaction::Reply;

use super::dispatch::State;
use super::parse::Command;

impl State {
    /// `MONITOR`
    #[cold]
    pub(super) fn start_monitoring(&mut self) -> Result<Reply, Reply> {
        if self.queue.is_some() {
            return Err(NOT_IN_A_TRANSACTION);
        }
        if !self.tools.is_monitor {
            self.node()?.start_monitoring()?;
            self.tools.is_monitor = true;
        }
        Ok(Reply::OK)
    }

    pub(super) fn stop_monitoring(&mut self) {
        if std::mem::take(&mut self.tools.is_monitor) {
            self.tools.node.iter().for_each(|node| node.stop_monitoring());
        }
    }

    /// Shows a checked command to the monitors, without passwords. The other commands that may have
    /// one, such as `ACL SETUSER` and `MIGRATE`, do not pass the check.
    #[cold]
    pub(super) fn show_to_monitors(&self, spec: &Spec, command: Command<'_>) {
        let Some(node) = &self.tools.node else { return };
        let is_allowed = self.scope.as_ref().is_none_or(|it| spec.is_allowed(command.words(), it));
        if !is_allowed || matches!(spec.first_word(), "config" | "monitor") {
            return;
        }
        let plain_words = match (spec.verb, command.words().nth(1)) {
            (Some(Verb::Hello), Some(b"2" | b"3")) => 2,
            (Some(Verb::Hello | Verb::Auth), _) => 1,
            _ => usize::MAX,
        };
        let words = command.words().enumerate();
        let mut words = words.map(|(at, word)| if at < plain_words { word } else { b"(redacted)" });
        let profile = self.queue.as_ref().map_or(&self.profile, |queue| &queue.profile);
        node.show_command(profile.db, &mut words);
    }
}
