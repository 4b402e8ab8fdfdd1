//! The longest lists and streams in a server's report. All users and all who reach an HTTP port can
//! read reports, so these have only the keys that the setting `public-queues` matches.

use model::commands::glob;
use model::settings::{ClusterSettings, PUBLIC_QUEUES};
use model::transaction::Measured;
use serde::{Deserialize, Serialize};

/// A longer key is not reported. That bounds reports and labels.
const MAX_KEY_BYTES: usize = 200;

/// A list or a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Queue {
    /// `list` or `stream`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Its database.
    pub db: u8,
    /// Its key, if that is public, and a short line of text.
    pub key: Option<String>,
    /// The number of its elements.
    pub length: u64,
}

impl Queue {
    /// What everybody may know of these lists and streams.
    pub fn public(longest: &[Measured], settings: &ClusterSettings) -> Vec<Queue> {
        let pattern = settings.entry(PUBLIC_QUEUES).map_or("", |entry| &entry.value);
        let is_public = |key: &&str| {
            (1..=MAX_KEY_BYTES).contains(&key.len())
                && !key.contains(char::is_control)
                && glob::matches(pattern.as_bytes(), key.as_bytes())
        };
        let queues = longest.iter().map(|it| Queue {
            type_name: it.item_type.name().to_owned(),
            db: it.db,
            key: str::from_utf8(&it.key).ok().filter(is_public).map(str::to_owned),
            length: it.length as u64,
        });
        queues.collect()
    }
}
