//! Answers `PUBSUB` with the subscribers of one port, as a node of a Redis Cluster does.
//!
//! A *port* is a node's listener for clients, and its [`Hub`] holds their subscriptions. `prefix`
//! is the prefix to which the asking user's keys and channels are limited, or empty if there is no
//! such limit. The replies leave out the subscriptions outside it.

use std::sync::Mutex;

use base::os::sync::locked;
use model::commands::draft::may_subscribe;
use model::commands::glob;
use model::message::TopicKind;
use model::transaction::Reply;

use super::hub::Hub;
use crate::introspection::LocalSubscribers;

impl LocalSubscribers for Mutex<Hub> {
    fn answer(&self, name: &str, arguments: &[&[u8]], prefix: &[u8]) -> Reply {
        let hub = locked(self);
        let subscribers = &hub.subscribers;
        let is_about_shards = name.starts_with("pubsub|shard");
        let kind = if is_about_shards { TopicKind::Shard } else { TopicKind::Channel };
        let routes = &subscribers.routes[kind as usize];
        match name {
            "pubsub|numpat" => {
                let patterns = subscribers.routes[TopicKind::Pattern as usize].iter();
                // Count a pattern if it starts with `prefix`, or if one of its subscribers is
                // limited to `prefix` or to a longer prefix that starts with it. For that
                // subscriber, even `*` matches only channels within `prefix`.
                let is_related = |id: &usize| subscribers.clients[*id].prefix.starts_with(prefix);
                let visible = patterns
                    .filter(|(it, ids)| it.starts_with(prefix) || ids.iter().any(is_related));
                Reply::count(visible.count())
            }
            "pubsub|numsub" | "pubsub|shardnumsub" => {
                let rows = arguments.iter().flat_map(|channel| {
                    let ids = routes.get(*channel).filter(|_| may_subscribe(prefix, channel));
                    [Reply::bulk(channel), Reply::count(ids.map_or(0, |ids| ids.len()))]
                });
                Reply::Array(rows.collect())
            }
            // `CHANNELS` and `SHARDCHANNELS`, whose only argument is an optional pattern.
            _ => {
                // The last argument of `matches_channel` counts the work done, which is not needed
                // here.
                let matches = |channel: &[u8]| {
                    arguments.iter().all(|pattern| glob::matches_channel(pattern, channel, &mut 0))
                };
                let visible = routes.keys().filter(|it| may_subscribe(prefix, it) && matches(it));
                Reply::Array(visible.cloned().map(Reply::Bulk).collect())
            }
        }
    }
}
