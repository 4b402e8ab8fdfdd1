//! Reads and keeps the times of consumers: in their stream, or in `sightings`.

use collections::types::{Consumer, Group, Stream};

use super::items::Draft;

impl Draft<'_> {
    /// When a consumer of the stream under `key` has last asked for entries.
    pub(crate) fn seen_ms(&self, key: &[u8], stored: &Consumer) -> u64 {
        let noted =
            self.source.sightings().and_then(|it| it.get(it.place((self.db(), key), stored)));
        noted.unwrap_or(stored.seen_ms)
    }

    /// Stores a consumer that has just asked for entries, unless it is enough to note the time.
    pub(crate) fn keep_consumer(
        &self,
        (key, stream): (&[u8], &mut Stream),
        group: &Group,
        name: &[u8],
        consumer: &Consumer,
    ) {
        let stored = stream.consumer(group, name).filter(|it| it.active_ms == consumer.active_ms);
        let is_noted = self.source.sightings().zip(stored).is_some_and(|(sightings, stored)| {
            sightings.note(sightings.place((self.db(), key), &stored), consumer.seen_ms)
        });
        if !is_noted {
            stream.store_consumer(group, name, consumer);
        }
    }
}
