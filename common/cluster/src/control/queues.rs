//! The long and the public queues in a server's report. All users and all who reach an HTTP port can
//! read reports, so these have only the keys that the setting `public-queues` matches.

use model::commands::glob;
use model::settings::{ClusterSettings, PUBLIC_QUEUES};
use model::transaction::{Backlog, Measured};
use serde::{Deserialize, Serialize};

/// A longer key is not reported. That bounds reports and labels.
const MAX_KEY_BYTES: usize = 200;

/// A list, a stream or a sorted set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Queue {
    /// `list`, `stream` or `zset`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Its database.
    pub db: u8,
    /// Its key, if that is public, and a short line of text.
    pub key: Option<String>,
    /// The number of its elements.
    pub length: u64,
    /// What waits in it. Servers before format 5 do not tell.
    #[serde(default)]
    pub backlog: Option<Backlog>,
}

impl Queue {
    /// What everybody may know of these queues.
    pub fn public(longest: &[Measured], settings: &ClusterSettings) -> Vec<Queue> {
        let pattern = settings.entry(PUBLIC_QUEUES).map_or("", |entry| &entry.value);
        let is_public = |key: &&str| {
            (1..=MAX_KEY_BYTES).contains(&key.len())
                && !key.contains(char::is_control)
                && glob::matches(pattern.as_bytes(), key.as_bytes())
        };
        let queues = longest.iter().map(|it| {
            let key = str::from_utf8(&it.key).ok().filter(is_public).map(str::to_owned);
            let mut backlog = it.backlog.clone();
            backlog.group.take_if(|_| key.is_none());
            let type_name = it.item_type.name().to_owned();
            Queue { type_name, db: it.db, key, length: it.length as u64, backlog: Some(backlog) }
        });
        queues.collect()
    }
}
