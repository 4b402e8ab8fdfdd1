//! Reads and updates the last-seen times of stream consumers.
//!
//! Such a time is kept either in the stream or as a *sighting* in the server's memory (see
//! `last_seen.rs`). A sighting avoids changing the stream when a consumer receives no entries.

use collections::types::{Consumer, Group, Stream};

use super::items::Draft;

impl Draft<'_> {
    /// Returns when a consumer of the stream at `key` last requested entries.
    pub(crate) fn seen_ms(&self, key: &[u8], stored: &Consumer) -> u64 {
        let noted = self
            .source
            .last_seen_times()
            .and_then(|it| it.get(it.entry_key((self.db(), key), stored)));
        noted.unwrap_or(stored.seen_ms)
    }

    /// Records that a consumer has just requested entries. The consumer is written to the stream
    /// only if noting the time in memory is not sufficient.
    pub(crate) fn record_consumer_seen(
        &self,
        (key, stream): (&[u8], &mut Stream),
        group: &Group,
        name: &[u8],
        consumer: &Consumer,
    ) {
        let stored = stream.consumer(group, name).filter(|it| it.active_ms == consumer.active_ms);
        let is_noted =
            self.source.last_seen_times().zip(stored).is_some_and(|(sightings, stored)| {
                sightings.record(sightings.entry_key((self.db(), key), &stored), consumer.seen_ms)
            });
        if !is_noted {
            stream.store_consumer(group, name, consumer);
        }
    }
}
