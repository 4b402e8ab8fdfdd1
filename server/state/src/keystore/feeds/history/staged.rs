//! Holds the events of entries that a leader has executed but that are not committed yet.
//!
//! Watchers read the history without asking which entries are committed, so an event enters it only
//! with its entry's commit. If the entry is undone instead, the history has nothing to take back.

use std::collections::VecDeque;

use model::item::{Event, EventId, Events};

use super::History;

/// The capacity that an empty buffer keeps.
const SPARE_BYTES: usize = 256 * 1024;

/// What to do with the history when an entry commits.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Push,
    EndBurst,
    LoseEvent,
}

/// The steps of the uncommitted entries, in order.
#[derive(Clone, Default, Debug)]
pub(crate) struct Staged {
    /// Whether the current entry is uncommitted.
    pub(crate) is_on: bool,
    /// The revision of the current entry.
    pub(super) revision: u64,
    /// One encoded event for each step. An event gets its number only when it is pushed, so until
    /// then that field holds the step.
    steps: Vec<u8>,
    /// The versions that these entries have added. Until its entry commits, a version must neither
    /// be dropped nor push out another, because committed events need them.
    versions: VecDeque<StagedVersion>,
    version_bytes: usize,
}

#[derive(Clone, Debug)]
struct StagedVersion {
    revision: u64,
    token: u64,
    bytes: usize,
}

impl Staged {
    pub(crate) fn bytes(&self) -> usize {
        self.steps.len() + self.version_bytes
    }

    pub(super) fn add_version(&mut self, token: u64, bytes: usize) {
        self.versions.push_back(StagedVersion { revision: self.revision, token, bytes });
        self.version_bytes += bytes;
    }

    #[inline(always)]
    pub(super) fn add(&mut self, step: Step, event: Event<'_>) {
        let id = EventId { revision: self.revision, number: step as u32 };
        Event { id, ..event }.encode(&mut self.steps);
    }
}

impl History {
    /// Adds the staged events of the entries up to `index`, which are committed.
    pub(crate) fn publish(&mut self, index: u64) {
        const END_BURST: u32 = Step::EndBurst as u32;
        const LOSE_EVENT: u32 = Step::LoseEvent as u32;

        let was_on = std::mem::replace(&mut self.staged.is_on, false);
        let mut steps = std::mem::take(&mut self.staged.steps);
        let last = self.revision_of(index);
        let mut published_bytes = 0;
        for event in Events(&steps).take_while(|event| event.id.revision <= last) {
            published_bytes += event.encoded_bytes();
            if event.id.revision != self.next.revision {
                self.next = EventId { number: 0, ..event.id };
            }
            match event.id.number {
                END_BURST => self.end_burst(),
                LOSE_EVENT => self.record_lost_event(),
                _ => self.push(event),
            }
        }
        steps.drain(..published_bytes);
        steps.shrink_to(SPARE_BYTES.max(2 * steps.len()));
        (self.staged.steps, self.staged.is_on) = (steps, was_on);

        let Staged { versions, version_bytes, .. } = &mut self.staged;
        let committed = versions.partition_point(|it| it.revision <= last);
        *version_bytes -= versions.drain(..committed).map(|it| it.bytes).sum::<usize>();
        let limit_bytes = usize::try_from(self.limit_bytes).unwrap_or(usize::MAX);
        if committed > 0 && self.versions.bytes() > limit_bytes.saturating_add(*version_bytes) {
            self.versions.trim_except(limit_bytes, versions.iter().map(|it| it.token));
        }
    }
}
