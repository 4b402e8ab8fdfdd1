//! The subscribe and unsubscribe commands, and the subscription state of a connection.
//!
//! The replies to these commands must come after all earlier messages and before all later ones.
//! Only the port's Pub/Sub *hub*, which delivers the messages, knows that position. The replies are
//! therefore *deferred*: the request itself gets an empty reply, and the real reply travels to the
//! hub with the [`Change`]. A change ends its batch unless the next command can be merged into it.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use model::commands::acl::Keyspace;
use model::commands::draft::may_subscribe;
use model::commands::{Spec, Verb, check, check_channel, glob};
use model::limits::{MAX_BATCH_BYTES, MAX_SUBSCRIBED_BYTES, SUBSCRIPTION_OVERHEAD_BYTES};
use model::message::TopicKind;
use model::request::Request;
use model::transaction::{Reply, Scope};
use protocol::resp::encode::{INVALIDATIONS, put_bulk, put_number, put_push};
use protocol::resp::parse::{Command, Limits, Parser, Step};
use protocol::resp::scan;
use protocol::{Change, Topic};

const NO_CHANNEL: Reply = Reply::static_error("NOPERM No permissions to access a channel");

/// The subscriptions of a connection after all commands decoded so far.
#[derive(Default, Debug)]
pub(super) struct Subscriptions {
    /// The subscribed names, indexed by `TopicKind`.
    pub(super) names: [BTreeSet<Bytes>; 3],
    bytes: usize,
    /// The change that has not been passed to the port yet.
    change: Option<Change>,
    /// Whether the next command can be merged into `change`.
    is_continued: bool,
    /// Whether the port currently encodes this client's messages in RESP3.
    is_resp3: bool,
}

/// A validated subscribe or unsubscribe command.
#[derive(Debug)]
pub(super) struct SubscriptionCommand {
    kind: TopicKind,
    adds: bool,
    names: Vec<Bytes>,
    /// The bytes that the names count toward the subscription limit.
    pub(super) bytes: usize,
}

impl SubscriptionCommand {
    /// Validates a command that subscribes (if `adds`) or unsubscribes. `prefix` is the user's key
    /// prefix, and `used_bytes` is how much of the subscription limit is already used.
    pub(super) fn check(
        (kind, adds): (TopicKind, bool),
        command: Command<'_>,
        prefix: &Bytes,
        used_bytes: usize,
    ) -> Result<SubscriptionCommand, Reply> {
        let names = || command.args().skip(1);
        let bytes = names().map(|name| name.len() + SUBSCRIPTION_OVERHEAD_BYTES).sum();

        if used_bytes + bytes > MAX_SUBSCRIBED_BYTES {
            return Err(Reply::error(format!(
                "STORELIMIT the subscriptions of this connection would take more than {} MiB, not \
                 executed: unsubscribe, or use a pattern",
                MAX_SUBSCRIBED_BYTES >> 20
            )));
        }

        names().filter(|_| adds).try_for_each(|name| match kind {
            TopicKind::Pattern => glob::check(name),
            _ if !may_subscribe(prefix, name) && name != INVALIDATIONS => Err(NO_CHANNEL),
            TopicKind::Channel | TopicKind::Shard => check_channel(name),
        })?;
        Ok(SubscriptionCommand {
            kind,
            adds,
            names: names().map(Bytes::copy_from_slice).collect(),
            bytes,
        })
    }
}

impl Subscriptions {
    /// Returns the numbers of channels, patterns and shard channels.
    pub(super) fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }

    /// Returns whether `scope` permits all of these subscriptions. If `are_unchecked`, it must also
    /// permit the commands that created them.
    pub(super) fn are_permitted_by(&self, scope: &Scope, are_unchecked: bool) -> bool {
        TopicKind::ALL.into_iter().zip(["subscribe", "psubscribe", "ssubscribe"]).all(
            |(kind, command)| {
                let has_command =
                    !are_unchecked || scope.check_as(command, Keyspace::Unnamed).is_ok();
                self.names[kind as usize]
                    .iter()
                    .all(|name| has_command && scope.permits_topic(kind, name))
            },
        )
    }

    /// Returns the bytes that the subscriptions count toward the limit.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Runs the subscription commands queued in a `MULTI`. Their replies replace the placeholders
    /// in `reply`, the reply to `EXEC`.
    pub(super) fn run_after_exec(
        &mut self,
        queued: Vec<(usize, SubscriptionCommand)>,
        reply: &[u8],
        is_resp3: bool,
        prefix: &Bytes,
    ) {
        let mut queued = queued.into_iter().peekable();
        let (head, parts) = scan::split_array(reply);
        self.replies().put_slice(head);
        for (place, part) in parts.into_iter().enumerate() {
            match queued.next_if(|(at, _)| *at == place) {
                Some((_, subscribing)) => self.run(subscribing, is_resp3, prefix),
                None => self.replies().put_slice(part),
            }
        }
    }

    /// Ends the subscriptions to the shard channels `names`, as if the client had asked for that.
    pub(super) fn leave_shard_channels(&mut self, names: Vec<Bytes>, prefix: &Bytes) {
        let command = SubscriptionCommand { kind: TopicKind::Shard, adds: false, names, bytes: 0 };
        self.run(command, self.is_resp3, prefix);
    }

    /// Ends all subscriptions without a reply.
    pub(super) fn clear(&mut self) {
        for (kind, names) in TopicKind::ALL.into_iter().zip(self.names.clone()) {
            names.into_iter().for_each(|name| self.set(Topic { kind, name }, false));
        }
    }

    /// Defers the reply to `request` if a change is pending or if the request switched the RESP
    /// version.
    #[cold]
    pub(super) fn defer(&mut self, request: &mut Request, is_resp3: bool) {
        if let Request::Replied(reply) = request
            && (self.change.is_some() || self.is_resp3 != is_resp3)
        {
            let change = self.change.get_or_insert_default();
            change.replies.put(std::mem::take(reply));
            change.commands += 1;
        }
    }

    /// Creates an empty change if `command` publishes to a topic that this client subscribes to.
    /// The connection waits for every change to pass through the hub, so the client gets its own
    /// message before the reply to its next command.
    pub(super) fn await_own_message(&mut self, spec: &Spec, command: Command<'_>) {
        if self.publishes_to_self(spec, command) {
            self.change.get_or_insert_default();
        }
    }

    pub(super) fn take_change(&mut self, is_resp3: bool) -> Option<Change> {
        self.is_resp3 = is_resp3;
        self.change.take().map(|change| Change { is_resp3, ..change })
    }

    /// Returns the topics that the pending change adds.
    pub(super) fn added(&self) -> impl Iterator<Item = Topic> {
        let topics = self.change.iter().flat_map(|change| &change.topics);
        topics.filter(|(_, adds)| **adds).map(|(topic, _)| topic.clone())
    }

    /// Returns whether decoding must stop until the port has applied the pending change.
    pub(super) fn ends_batch(&self) -> bool {
        let is_long = |change: &Change| change.replies.len() > MAX_BATCH_BYTES;
        self.change.as_ref().is_some_and(|change| !self.is_continued || is_long(change))
    }

    /// Returns whether there is a change that has not been passed to the port yet.
    pub(super) fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// Records whether `input` begins with another subscribe or unsubscribe command.
    pub(super) fn peek(&mut self, input: &[u8]) {
        // The command name is on the third line: `*<count>`, `$<length>`, `<name>`.
        let start = input[..input.len().min(40)].strip_prefix(b"*").unwrap_or_default();
        let name = start.split(|byte| *byte == b'\n').nth(2).and_then(|it| it.strip_suffix(b"\r"));
        let verb = name.and_then(Spec::named).and_then(|spec| spec.verb);
        self.is_continued = matches!(verb, Some(Verb::Subscribe(_) | Verb::Unsubscribe(_)));
    }

    /// Adds or removes one subscription and, if that had an effect, records it in the pending
    /// change.
    pub(super) fn set(&mut self, topic: Topic, is_subscribed: bool) {
        let names = &mut self.names[topic.kind as usize];
        match is_subscribed {
            true if names.insert(topic.name.clone()) => self.bytes += topic.bytes(),
            false if names.remove(&topic.name) => self.bytes -= topic.bytes(),
            true | false => return,
        }
        self.change.get_or_insert_default().topics.insert(topic, is_subscribed);
    }

    /// Runs a subscribe or unsubscribe command, and appends its replies to the pending change.
    pub(super) fn run(&mut self, subscribing: SubscriptionCommand, is_resp3: bool, prefix: &Bytes) {
        let SubscriptionCommand { kind, adds, mut names, .. } = subscribing;
        self.change.get_or_insert_default().prefix = prefix.clone();

        // An unsubscribe command without names ends all subscriptions of its kind.
        if names.is_empty() {
            names.extend(self.names[kind as usize].iter().cloned());
        }

        // Send one reply per name or, if there are no names, a single reply with a nil name.
        let start = ["", "p", "s"][kind as usize];
        let word = [start, if adds { "subscribe" } else { "unsubscribe" }].concat();
        let nothing = names.is_empty().then_some(None);
        for name in names.into_iter().map(Some).chain(nothing) {
            if let Some(name) = name.clone() {
                self.set(Topic { kind, name }, adds);
            }
            let [channels, patterns, shards] = self.counts();
            let out = self.replies();
            put_push(3, &word, is_resp3, out);
            match name {
                Some(name) => put_bulk(&name, out),
                None => out.put_slice(if is_resp3 { b"_\r\n" } else { b"$-1\r\n" }),
            }
            let count = if kind == TopicKind::Shard { shards } else { channels + patterns };
            put_number(b':', count, out);
        }
    }

    fn replies(&mut self) -> &mut BytesMut {
        &mut self.change.get_or_insert_default().replies
    }

    /// Returns whether `command` may publish to a topic that this connection subscribes to.
    fn publishes_to_self(&self, spec: &Spec, command: Command<'_>) -> bool {
        let [channels, patterns, shards] = &self.names;
        let channel = command.args().nth(1).unwrap_or_default();
        let matches = |pattern: &Bytes| glob::matches(pattern, channel);
        // With many patterns, assume a match, because an unnecessary wait is cheaper than the
        // search.
        match spec.name {
            "publish" => {
                channels.contains(channel)
                    || patterns.len() > 16
                    || (channel.len() <= 256 && patterns.iter().any(matches))
            }
            name => name == "spublish" && shards.contains(channel),
        }
    }
}

/// Returns the topics of the subscribe commands at the start of `undecoded`. See
/// [`SubscriptionCommand::check`] for the other parameters.
pub(super) fn next_topics(
    mut undecoded: BytesMut,
    prefix: &Bytes,
    used_bytes: usize,
) -> BTreeSet<Topic> {
    let mut next = BTreeSet::new();
    let limits = Limits::after_login(undecoded.len());
    let mut parser = Parser::default();
    while parser.next(limits, &mut undecoded) == Ok(Step::Command) {
        let command = parser.command(&undecoded);
        match check(command.args()).ok().and_then(|spec| spec.verb) {
            Some(Verb::Unsubscribe(_) | Verb::Ping) => {}
            Some(Verb::Subscribe(kind)) => {
                let allowed = SubscriptionCommand::check((kind, true), command, prefix, used_bytes);
                let names = allowed.into_iter().flat_map(|it| it.names);
                next.extend(names.map(|name| Topic { kind, name }));
            }
            _ => break,
        }
        parser.remove(&mut undecoded);
    }
    next
}
