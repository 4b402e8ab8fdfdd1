//! Pub/Sub commands. A published message is an effect of its transaction, and subscriber counts
//! come from the registry described below. The commands that subscribe are handled by the
//! connection handler; see [`crate::request::channels`].
//!
//! A *client port* is a node's listener for client connections. Each one registers the subscriber
//! counts of its own clients.

use std::collections::BTreeSet;

use bytes::Bytes;
use collections::packing::take_bytes;
use collections::types::Hash;

use crate::commands::arguments::{integer, is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{
    CommandResult, Draft, Item, OpenCollection, Reply, may_receive, may_subscribe,
};
use crate::commands::errors::{NOT_IN_A_TRANSACTION, SYNTAX_ERROR, error_quoting};
use crate::commands::glob;
use crate::commands::spec::{
    ALL_KEYS, FAST, FULL_PERMISSIONS, INTERNAL, NO_KEY, ONE_KEY, PUBLISHES, STANDALONE, Spec, Verb,
};
use crate::item::{CHANNELS_DB, ItemType};
use crate::limits::{MAX_CHANNEL_BYTES, MAX_LONG_KEY_BYTES};
use crate::message::Audience;
use crate::message::TopicKind::{self, Channel, Pattern, Shard};

/// The keyword with which a port's registration reports how far it has delivered messages. It is
/// sent in the `KIND` position of `channels.register`, because earlier releases ignore kinds that
/// they do not know.
pub(crate) const DELIVERED: &str = "delivered";

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("publish", 3, NO_KEY, publish).with(PUBLISHES | FAST).acl(category::PUBSUB),
    Spec::write("spublish", 3, ONE_KEY, spublish).with(PUBLISHES | FAST).acl(category::PUBSUB),
    Spec::connection("subscribe", -2, NO_KEY, Verb::Subscribe(Channel)).acl(category::PUBSUB),
    Spec::connection("psubscribe", -2, NO_KEY, Verb::Subscribe(Pattern)).acl(category::PUBSUB),
    Spec::connection("ssubscribe", -2, ALL_KEYS, Verb::Subscribe(Shard)).acl(category::PUBSUB),
    Spec::connection("unsubscribe", -1, NO_KEY, Verb::Unsubscribe(Channel)).acl(category::PUBSUB),
    Spec::connection("punsubscribe", -1, NO_KEY, Verb::Unsubscribe(Pattern)).acl(category::PUBSUB),
    Spec::connection("sunsubscribe", -1, ALL_KEYS, Verb::Unsubscribe(Shard)).acl(category::PUBSUB),
    Spec::family("pubsub", PUBSUB),
    Spec::write("channels.register", -4, NO_KEY, register).with(INTERNAL | FULL_PERMISSIONS),
    Spec::write("channels.drop", 3, NO_KEY, drop_port).with(INTERNAL | FULL_PERMISSIONS),
    Spec::read("channels.poll", 3, NO_KEY, |_, _| Err(NOT_IN_A_TRANSACTION))
        .with(STANDALONE | INTERNAL | FULL_PERMISSIONS),
];

const PUBSUB: &[Spec] = &[
    about_subscribers(Spec::read("pubsub|channels", -2, NO_KEY, |draft, args| {
        list_channels(draft, args, Channel)
    })),
    Spec::read("pubsub|help", 2, NO_KEY, help),
    about_subscribers(Spec::read("pubsub|numpat", 2, NO_KEY, numpat)),
    about_subscribers(Spec::read("pubsub|numsub", -2, NO_KEY, |draft, args| {
        numsub(draft, args, Channel)
    })),
    about_subscribers(Spec::read("pubsub|shardchannels", -2, NO_KEY, |draft, args| {
        list_channels(draft, args, Shard)
    })),
    about_subscribers(Spec::read("pubsub|shardnumsub", -2, NO_KEY, |draft, args| {
        numsub(draft, args, Shard)
    })),
];

const fn about_subscribers(spec: Spec) -> Spec {
    spec.acl(category::PUBSUB).handled_by(Verb::PubSub)
}

/// Validates a channel name.
///
/// # Errors
/// Fails if the name is too long.
pub fn check_channel(name: &[u8]) -> Result<(), Reply> {
    if name.len() > MAX_CHANNEL_BYTES {
        let text =
            format!("STORELIMIT the channel's name is longer than {MAX_CHANNEL_BYTES} bytes");
        return Err(Reply::error(text));
    }
    Ok(())
}

fn publish(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut count = publish_message(draft, args, Audience::Channel, Channel)?;

    // Add the pattern subscribers. Each field holds the key prefix of the subscribers' user,
    // followed by the pattern.
    for table in subscription_tables(draft, Pattern)? {
        for (mut pattern, subscribers) in table.fields() {
            let prefix = take_bytes(&mut pattern).unwrap_or_default();
            if matches(draft, pattern, &args[1])? && may_receive(prefix, &args[1], &args[2]) {
                count = count.saturating_add(integer(subscribers).unwrap_or(0));
            }
        }
    }
    Ok(Reply::Integer(count))
}

fn spublish(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    publish_message(draft, args, Audience::Shard, Shard).map(Reply::Integer)
}

/// Publishes a message, and returns the number of the channel's subscribers, excluding pattern
/// subscribers.
fn publish_message(
    draft: &mut Draft<'_>,
    args: &[Bytes],
    audience: Audience,
    kind: TopicKind,
) -> Result<i64, Reply> {
    check_channel(&args[1])?;
    // Apply the key length limit of the cluster's format, because during an upgrade some servers
    // could not read a longer name.
    draft.check(args[1].get(MAX_CHANNEL_BYTES - MAX_LONG_KEY_BYTES..).unwrap_or_default(), 0)?;
    draft.check_elements(&args[2..])?;
    let tables = subscription_tables(draft, kind)?;
    draft.publish_to(audience, &args[1], &args[2]);
    count_subscribers(draft, &tables, &args[1])
}

fn count_subscribers(
    draft: &mut Draft<'_>,
    tables: &[OpenCollection<Hash>],
    channel: &[u8],
) -> Result<i64, Reply> {
    draft.spend(tables.iter().map(|table| table.lookup_cost() + channel.len()).sum())?;
    Ok(tables.iter().filter_map(|table| integer(table.get(channel)?)).fold(0, i64::saturating_add))
}

fn matches(draft: &mut Draft<'_>, pattern: &[u8], channel: &[u8]) -> Result<bool, Reply> {
    let mut work_bytes = 64;
    let is_match = glob::matches_channel(pattern, channel, &mut work_bytes);
    draft.spend(work_bytes).map(|()| is_match)
}

fn numsub(draft: &mut Draft<'_>, args: &[Bytes], kind: TopicKind) -> CommandResult {
    let tables = subscription_tables(draft, kind)?;
    let mut parts = Vec::new();
    for channel in &args[2..] {
        let is_visible = may_subscribe(&draft.scope().prefix, channel);
        let count = if is_visible { count_subscribers(draft, &tables, channel)? } else { 0 };
        parts.extend([draft.bulk(channel)?, Reply::Integer(count)]);
    }
    Ok(Reply::Array(parts))
}

fn list_channels(draft: &mut Draft<'_>, args: &[Bytes], kind: TopicKind) -> CommandResult {
    if args.len() > 3 {
        let start = "ERR unknown subcommand or wrong number of arguments for '";
        return Err(error_quoting(start, &args[1], "'. Try PUBSUB HELP."));
    }
    let pattern = args.get(2);
    pattern.map_or(Ok(()), |pattern| glob::check(pattern))?;
    let tables = subscription_tables(draft, kind)?;
    let mut channels = BTreeSet::new();
    for (channel, _) in tables.iter().flat_map(|table| table.fields()) {
        draft.step()?;
        if may_subscribe(&draft.scope().prefix, channel)
            && pattern.map_or(Ok(true), |pattern| matches(draft, pattern, channel))?
        {
            channels.insert(channel);
        }
    }
    channels.into_iter().map(|it| draft.bulk(it)).collect::<Result<_, _>>().map(Reply::Array)
}

fn numpat(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    if draft.scope().prefix.is_empty() {
        return count_topics(draft, Pattern).map(Reply::count);
    }
    let tables = subscription_tables(draft, Pattern)?;
    let mut patterns = BTreeSet::new();
    for (mut pattern, _) in tables.iter().flat_map(|table| table.fields()) {
        draft.step()?;
        let prefix = take_bytes(&mut pattern).unwrap_or_default();
        if [prefix, pattern].iter().any(|it| it.starts_with(&draft.scope().prefix)) {
            patterns.insert(pattern);
        }
    }
    Ok(Reply::count(patterns.len()))
}

/// Returns the number of channels or patterns of this kind that have subscribers.
///
/// Monitoring tools request this constantly, so it must be cheap. The result is exact only if there
/// are few registrations. With more, duplicates are not removed: a name counts once for each client
/// port with subscribers, and a pattern also counts once for each user prefix.
pub(super) fn count_topics(draft: &mut Draft<'_>, kind: TopicKind) -> Result<usize, Reply> {
    const MAX_DEDUPLICATED: usize = 100;
    let tables = subscription_tables(draft, kind)?;
    let registered = tables.iter().map(|table| table.len()).sum();
    if registered > MAX_DEDUPLICATED {
        return Ok(registered);
    }
    let mut names = BTreeSet::new();
    for (mut name, _) in tables.iter().flat_map(|table| table.fields()) {
        draft.step()?;
        if kind == Pattern {
            take_bytes(&mut name);
        }
        names.insert(name);
    }
    Ok(names.len())
}

fn help(_: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let lines = [
        "PUBSUB counts the subscribers of all hosts, or in cluster mode those of this host.",
        "Subcommands are:",
        "CHANNELS [<pattern>]",
        "HELP",
        "NUMPAT",
        "NUMSUB [<channel> ...]",
        "SHARDCHANNELS [<pattern>]",
        "SHARDNUMSUB [<channel> ...]",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}

// The registry records how many subscribers each client port has for each channel and pattern. It
// provides the subscriber counts. Except during a burst, messages are retained regardless of the
// registry, so a port that was dropped from it misses none.
//
// The registry consists of hashes in `CHANNELS_DB`, which is exempt from flushes and from the
// memory limit:
//
// | key | field | value |
// | --- | --- | --- |
// | `ports` | a port | its last registration, as `NUMBER PRECEDING_LOG_INDEX [DELIVERED_INDEX]` |
// | `PORT:channels`, `PORT:patterns`, `PORT:shards` | see `TopicKind::field` | subscriber count |
//
// After a port with subscribers is dropped, the string `silent` holds its name for an hour.

/// The key of the hash that lists the registered client ports.
pub static PORTS: Bytes = Bytes::from_static(b"ports");

/// While this key exists, servers retain as many messages as fit, because a dropped port may come
/// back and request them.
pub static SILENT_PORT: Bytes = Bytes::from_static(b"silent");

const SILENT_PORT_MS: i64 = 3_600_000;

const MAX_PORT_BYTES: usize = 64;

/// Returns the subscription table of the given kind for each port that has one.
fn subscription_tables(
    draft: &mut Draft<'_>,
    kind: TopicKind,
) -> Result<Vec<OpenCollection<Hash>>, Reply> {
    draft.within(CHANNELS_DB, |draft| {
        let ports = draft.open::<Hash>(&PORTS)?;
        let tables = ports.fields().map(|(port, _)| draft.open(&subscriptions_key(port, kind)));
        tables.filter(|table| table.as_ref().map_or(true, OpenCollection::exists)).collect()
    })
}

/// Implements `channels.register PORT NUMBER all|changes [KIND FIELD COUNT]...`, with which a
/// client port reports its subscriber counts. `all` replaces the port's counts, and `changes`
/// updates only the listed ones. The triple `delivered "" INDEX` reports the port's
/// [progress](crate::request::channels::Registration::delivered).
///
/// Each registration publishes a *marker* message, which shows the port where in the message stream
/// the registration takes effect. The reply is a log index that precedes this marker, or nil if
/// `changes` is sent for an unknown port. A registration changes nothing unless its `NUMBER` is
/// higher than that of the port's last one.
fn register(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let port = &args[1];
    let sequence = number(&args[2])?;
    let (counts, rest) = args[4..].as_chunks::<3>();
    if !rest.is_empty() || !(1..=MAX_PORT_BYTES).contains(&port.len()) {
        return Err(SYNTAX_ERROR);
    }
    draft.within(CHANNELS_DB, |draft| {
        let mut ports = draft.open::<Hash>(&PORTS)?;

        // Ignore a repeated or outdated registration. Otherwise `all` starts from empty tables, and
        // `changes` requires an earlier registration.
        match ports.get(port).and_then(parse_registration) {
            Some((last, index)) if last >= sequence => return Ok(Reply::Integer(index)),
            _ if is_keyword(&args[3], "all") => _ = clear_subscriptions(draft, port),
            Some(_) => {}
            None => return Ok(Reply::Nil),
        }

        // Apply the counts. A count of 0 removes the field.
        let is_named =
            |kind: &TopicKind| counts.iter().any(|[kind_name, ..]| kind_name == kind.name());
        for kind in TopicKind::ALL.into_iter().filter(is_named) {
            let mut table = draft.open::<Hash>(&subscriptions_key(port, kind))?;
            for [_, field, count] in
                counts.iter().filter(|[kind_name, ..]| kind_name == kind.name())
            {
                draft.step()?;
                match count == "0" {
                    true => table.remove(field),
                    false => table.insert(field, count),
                };
            }
            draft.save(table)?;
        }

        // Record the registration and publish its marker.
        let mut value = format!("{sequence} {}", draft.revision());
        let delivered = counts.iter().find(|[kind_name, ..]| kind_name == DELIVERED);
        if let Some(index) = delivered.and_then(|[.., index]| integer(index)) {
            value += &format!(" {index}");
        }
        ports.insert(port, value.as_bytes());
        draft.save(ports)?;
        draft.publish_to(Audience::Port, port, &args[2]);
        Ok(Reply::count(draft.revision()))
    })
}

/// `channels.drop PORT VALUE`: removes a port, unless it has registered again since its entry in
/// `ports` was `VALUE`.
fn drop_port(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let port = &args[1];
    draft.within(CHANNELS_DB, |draft| {
        let mut ports = draft.open::<Hash>(&PORTS)?;
        if ports.get(port) == Some(&args[2]) {
            ports.remove(port);
            draft.save(ports)?;
            if clear_subscriptions(draft, port) {
                let expires_ms = Some(draft.now_ms() + SILENT_PORT_MS);
                draft.put(
                    &SILENT_PORT,
                    Item { expires_ms, ..Item::new(ItemType::String, port.clone()) },
                )?;
            }
            draft.publish_to(Audience::Port, port, b"");
        }
        Ok(Reply::OK)
    })
}

/// Parses a value of the `ports` hash into the registration's number and log index.
fn parse_registration(value: &[u8]) -> Option<(i64, i64)> {
    let mut numbers = value.split(|byte| *byte == b' ').map(integer);
    numbers.next()?.zip(numbers.next()?)
}

/// Parses a port's value in the [`PORTS`] hash, and returns the log index up to which the port no
/// longer needs messages, if it has reported one.
pub fn delivered_index(value: &[u8]) -> Option<u64> {
    integer(value.split(|byte| *byte == b' ').nth(2)?)?.try_into().ok()
}

/// Removes a port's subscriptions, and returns whether it had any.
fn clear_subscriptions(draft: &mut Draft<'_>, port: &[u8]) -> bool {
    TopicKind::ALL.map(|kind| draft.remove(&subscriptions_key(port, kind))).contains(&true)
}

/// Returns the key of the hash that holds a port's subscriptions of one kind.
pub fn subscriptions_key(port: &[u8], kind: TopicKind) -> Bytes {
    [port, b":", kind.name().as_bytes()].concat().into()
}
