//! The commands that subscribe, and what a subscribed connection may do.
//!
//! Their replies must come behind all earlier messages, and before all later ones. So these replies
//! are *deferred*: the request is answered with nothing, and its reply travels with the [`Change`].
//! A change ends its batch, unless the next command can join it.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use model::commands::draft::may_subscribe;
use model::commands::{Spec, Verb, check, check_channel, glob};
use model::limits::{MAX_BATCH_BYTES, MAX_SUBSCRIBED_BYTES, SUBSCRIPTION_OVERHEAD_BYTES};
use model::operation::{Audience, Message, TopicKind};
use model::request::Request;
use model::transaction::{Reply, ReplyForm};

use super::dispatch::State;
use super::encode::put_number;
use super::parse::{Command, Limits, Parser, Step};
use super::scan;
use crate::{Change, Topic};

/// The channel on which RESP2 has invalidations. Any user may subscribe, and hears only of its own keys.
pub(super) const INVALIDATIONS: &[u8] = b"__redis__:invalidate";

const NO_CHANNEL: Reply = Reply::fixed_error("NOPERM No permissions to access a channel");

/// The subscriptions of a connection, as its decoded commands leave them.
#[derive(Default, Debug)]
pub(super) struct Subscriptions {
    /// By their kinds.
    pub(super) names: [BTreeSet<Bytes>; 3],
    bytes: usize,
    /// What the port does not know yet.
    change: Option<Change>,
    /// Whether the next command can join that.
    is_continued: bool,
    /// Whether the port sends messages in RESP3.
    is_resp3: bool,
}

/// A checked command that subscribes or unsubscribes.
#[derive(Debug)]
pub(super) struct Subscribing {
    kind: TopicKind,
    adds: bool,
    names: Vec<Bytes>,
    /// What its names count towards the limit.
    pub(super) bytes: usize,
}

impl Subscriptions {
    /// Whether nothing may be decoded until the port has made the change.
    pub(super) fn ends_batch(&self) -> bool {
        let is_long = |change: &Change| change.replies.len() > MAX_BATCH_BYTES;
        self.change.as_ref().is_some_and(|change| !self.is_continued || is_long(change))
    }

    /// Whether there is something that the port does not know yet.
    pub(super) fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// Looks whether `input` begins with a command that subscribes or unsubscribes.
    pub(super) fn peek(&mut self, input: &[u8]) {
        let start = input[..input.len().min(40)].strip_prefix(b"*").unwrap_or_default();
        let name = start.split(|byte| *byte == b'\n').nth(2).and_then(|it| it.strip_suffix(b"\r"));
        let verb = name.and_then(Spec::named).and_then(|spec| spec.verb);
        self.is_continued = matches!(verb, Some(Verb::Subscribe(_) | Verb::Unsubscribe(_)));
    }

    fn set(&mut self, topic: Topic, is_subscribed: bool) {
        let names = &mut self.names[topic.kind as usize];
        match is_subscribed {
            true if names.insert(topic.name.clone()) => self.bytes += topic.bytes(),
            false if names.remove(&topic.name) => self.bytes -= topic.bytes(),
            true | false => return,
        }
        self.change.get_or_insert_default().topics.insert(topic, is_subscribed);
    }

    fn run(&mut self, Subscribing { kind, adds, mut names, .. }: Subscribing, is_resp3: bool) {
        if names.is_empty() {
            names.extend(self.names[kind as usize].iter().cloned());
        }
        let start = ["", "p", "s"][kind as usize];
        let word = [start, if adds { "subscribe" } else { "unsubscribe" }].concat();
        let nothing = names.is_empty().then_some(None);
        for name in names.into_iter().map(Some).chain(nothing) {
            if let Some(name) = name.clone() {
                self.set(Topic { kind, name }, adds);
            }
            let [channels, patterns, shards] = self.names.each_ref().map(BTreeSet::len);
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

    /// Whether a command publishes to this very connection.
    fn hears(&self, spec: &Spec, command: Command<'_>) -> bool {
        let [channels, patterns, shards] = &self.names;
        let channel = command.words().nth(1).unwrap_or_default();
        let matches = |pattern: &Bytes| glob::matches(pattern, channel);
        // With many patterns, a needless wait is cheaper than a search.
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

impl State {
    /// The numbers of its channels, patterns and shard channels.
    pub(super) fn subscription_counts(&self) -> [usize; 3] {
        self.subscriptions.as_ref().map_or([0; 3], |it| it.names.each_ref().map(BTreeSet::len))
    }

    /// The reply to a command if the subscriptions give it another meaning. In RESP2, a subscriber
    /// could not tell most replies from messages.
    #[cold]
    pub(super) fn subscribers_reply(&mut self, command: Command<'_>) -> Option<Reply> {
        let spec = check(command.words()).ok()?;
        if self.profile.form == ReplyForm::Resp3 || self.subscription_counts() == [0; 3] {
            let own = self.subscriptions.as_mut().filter(|_| self.queue.is_none())?;
            if own.hears(spec, command) {
                // An empty change brings the message before the next reply.
                own.change.get_or_insert_default();
            }
            return None;
        }
        match spec.verb {
            Some(Verb::Ping) if command.words().len() <= 2 => {
                self.tools.tally.count(spec);
                let text = command.words().nth(1).unwrap_or_default();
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

    /// Checks a command that subscribes, if it `adds`, or unsubscribes.
    pub(super) fn subscribing(
        &self,
        (kind, adds): (TopicKind, bool),
        command: Command<'_>,
    ) -> Result<Subscribing, Reply> {
        let names = || command.words().skip(1);
        let bytes = names().map(|name| name.len() + SUBSCRIPTION_OVERHEAD_BYTES).sum();
        let held = self.subscriptions.as_ref().filter(|_| adds).map_or(0, |it| it.bytes);
        let queued = self.queue.as_ref().map_or(0, |queue| queue.subscribing_bytes);
        if held + queued + bytes > MAX_SUBSCRIBED_BYTES {
            return Err(Reply::error(format!(
                "STORELIMIT the subscriptions of this connection would take more than {} MiB, not \
                 executed: unsubscribe, or use a pattern",
                MAX_SUBSCRIBED_BYTES >> 20
            )));
        }
        let prefix = self.prefix();
        names().filter(|_| adds).try_for_each(|name| match kind {
            TopicKind::Pattern => glob::check(name),
            _ if !may_subscribe(&prefix, name) && name != INVALIDATIONS => Err(NO_CHANNEL),
            TopicKind::Channel | TopicKind::Shard => check_channel(name),
        })?;
        Ok(Subscribing { kind, adds, names: names().map(Bytes::copy_from_slice).collect(), bytes })
    }

    pub(super) fn subscribe(&mut self, subscribing: Subscribing) {
        let is_resp3 = self.profile.form == ReplyForm::Resp3;
        let prefix = self.prefix();
        let own = self.subscriptions.get_or_insert_default();
        own.run(subscribing, is_resp3);
        own.change.get_or_insert_default().prefix = prefix;
    }

    /// Runs those of a `MULTI`. Their replies replace the parts at their places in that of `EXEC`.
    pub(super) fn subscribe_after_exec(&mut self, queued: Vec<(usize, Subscribing)>, reply: &[u8]) {
        let mut queued = queued.into_iter().peekable();
        let (head, parts) = scan::parts_of(reply);
        self.subscriptions.get_or_insert_default().replies().put_slice(head);
        for (place, part) in parts.into_iter().enumerate() {
            match queued.next_if(|(at, _)| *at == place) {
                Some((_, subscribing)) => self.subscribe(subscribing),
                None => self.subscriptions.get_or_insert_default().replies().put_slice(part),
            }
        }
    }

    /// Ends all subscriptions without a reply.
    pub(super) fn unsubscribe_all(&mut self) {
        let Some(own) = &mut self.subscriptions else { return };
        for (kind, names) in TopicKind::ALL.into_iter().zip(own.names.clone()) {
            names.into_iter().for_each(|name| own.set(Topic { kind, name }, false));
        }
    }

    /// Defers the reply of a request if a change is under way, or if it has changed the protocol.
    #[cold]
    pub(super) fn defer(&mut self, request: &mut Request) {
        let is_resp3 = self.profile.form == ReplyForm::Resp3;
        if let (Some(own), Request::Replied(reply)) = (&mut self.subscriptions, request)
            && (own.change.is_some() || own.is_resp3 != is_resp3)
        {
            let change = own.change.get_or_insert_default();
            change.replies.put(std::mem::take(reply));
            change.commands += 1;
        }
    }

    #[cold]
    pub(super) fn take_change(&mut self) -> Option<Change> {
        self.settle();
        let own = self.subscriptions.as_mut()?;
        own.is_resp3 = self.profile.form == ReplyForm::Resp3;
        let change = own.change.take().map(|change| Change { is_resp3: own.is_resp3, ..change });
        self.subscriptions.take_if(|own| own.bytes == 0);
        change
    }

    pub(super) fn restore_subscriptions(&mut self, topics: impl Iterator<Item = Topic>) {
        let own = self.subscriptions.get_or_insert_default();
        topics.for_each(|topic| own.set(topic, true));
        // The port knows them.
        self.take_change();
        self.show();
    }

    /// See [`Codec::next_topics`](crate::Codec::next_topics).
    pub(super) fn next_topics(&self, mut undecoded: BytesMut) -> BTreeSet<Topic> {
        let change = self.subscriptions.as_ref().and_then(|own| own.change.as_ref());
        let topics = change.into_iter().flat_map(|change| &change.topics);
        let added = topics.filter(|(_, adds)| **adds);
        let mut next = BTreeSet::from_iter(added.map(|(topic, _)| topic.clone()));
        let limits = Limits::after_login(undecoded.len());
        let mut parser = Parser::default();
        while parser.next(limits, &mut undecoded) == Ok(Step::Command) {
            let command = parser.command(&undecoded);
            match check(command.words()).ok().and_then(|spec| spec.verb) {
                Some(Verb::Unsubscribe(_) | Verb::Ping) => {}
                Some(Verb::Subscribe(kind)) => {
                    let allowed = self.subscribing((kind, true), command);
                    let names = allowed.into_iter().flat_map(|it| it.names);
                    next.extend(names.map(|name| Topic { kind, name }));
                }
                _ => break,
            }
            parser.remove(&mut undecoded);
        }
        next
    }

    fn prefix(&self) -> Bytes {
        self.scope.as_ref().map(|scope| scope.prefix.clone()).unwrap_or_default()
    }
}

/// Appends a message up to its payload, for the subscribers of its channel or of a pattern.
pub fn put_message_head(
    message: &Message<'_>,
    pattern: Option<&[u8]>,
    is_resp3: bool,
    out: &mut BytesMut,
) {
    match pattern {
        Some(_) => put_push(4, "pmessage", is_resp3, out),
        None if message.audience == Audience::Shard => put_push(3, "smessage", is_resp3, out),
        None => put_push(3, "message", is_resp3, out),
    }
    pattern.into_iter().chain([message.channel]).for_each(|it| put_bulk(it, out));
    put_number(b'$', message.payload.len(), out);
}

pub(super) fn put_push(parts: usize, word: &str, is_resp3: bool, out: &mut BytesMut) {
    put_number(if is_resp3 { b'>' } else { b'*' }, parts, out);
    put_bulk(word.as_bytes(), out);
}

pub(super) fn put_bulk(bytes: &[u8], out: &mut BytesMut) {
    put_number(b'$', bytes.len(), out);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}
