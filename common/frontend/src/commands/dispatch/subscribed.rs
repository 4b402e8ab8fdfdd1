//! The rules for a client that has Pub/Sub subscriptions.

use model::commands;
use model::commands::Verb;
use model::message::TopicKind;
use model::request::Request;
use model::transaction::{Reply, ReplyEncoding};
use protocol::resp::parse::Command;

use super::Dispatcher;

impl Dispatcher {
    /// Returns the reply to a command that is forbidden or behaves differently while the client is
    /// subscribed. In RESP2, a subscriber could not distinguish most replies from messages.
    /// Returns `None` if the command should run normally.
    #[cold]
    pub(super) fn subscribers_reply(&mut self, command: Command<'_>) -> Option<Reply> {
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

    /// Unsubscribes from the shard channels whose slots have moved to another shard. As in Redis,
    /// the client receives an `sunsubscribe` message, and can then subscribe at the new owner.
    pub(in crate::commands) fn leave_moved_channels(&mut self) {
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

    /// Returns the numbers of channels, patterns and shard channels that the client subscribes to.
    pub(in crate::commands) fn subscription_counts(&self) -> [usize; 3] {
        self.subscriptions.as_ref().map_or([0; 3], |it| it.counts())
    }

    /// Returns the bytes that already count toward the subscription limit. Existing subscriptions
    /// are included only if `adds` is true, so that a client at the limit can still unsubscribe.
    pub(in crate::commands) fn subscribed_bytes(&self, adds: bool) -> usize {
        let held = self.subscriptions.as_ref().filter(|_| adds).map_or(0, |it| it.bytes());
        held + self.queue.as_ref().map_or(0, |queue| queue.subscribing_bytes)
    }

    /// See [`Subscriptions::defer`](crate::commands::subscriptions::Subscriptions::defer).
    pub(in crate::commands) fn defer(&mut self, request: &mut Request) {
        if let Some(subscriptions) = &mut self.subscriptions {
            subscriptions.defer(request, self.profile.is_resp3());
        }
    }
}
