//! Effects that are too large for one entry take a *series* of them.
//!
//! ```text
//! entry 7  part 0          kept aside
//! entry 8  part 1          kept aside
//! entry 9  part 2, last    all three take effect, with the revision 9
//! ```
//!
//! **Invariants.**
//!
//! - A series takes effect with its last part, or not at all. Any other command drops the parts so
//!   far, so a new leader has nothing to do about those of an old one.
//! - The parts so far belong to the replicated state, and so to checkpoints.
//! - The last entry is applied a part at a time. Until that is done, the keystore
//!   [is half applied](Keystore::is_half_applied), and nobody may read or freeze it.

use std::collections::VecDeque;

use bytes::Bytes;
use collections::LEAF_BYTES;
use model::transaction::{BYTES_PER_ITEM, Edit, Effect, Effects, Spliced};

use super::rules::Transacting;
use crate::command::{Action, Command, Part, RequestId};
use crate::keystore::{Applied, Keystore, View};

/// Applying a part may take as long as copying it so many times.
const WORK_PER_BYTE: usize = 4;

#[derive(Default)]
pub(crate) struct Series {
    /// The encoded effects of the parts that are not applied yet.
    pub(crate) parts: VecDeque<Bytes>,
    applying: Option<Applying>,
}

struct Applying {
    id: Option<RequestId>,
    transacting: Transacting,
    reply: Vec<u8>,
}

impl Series {
    /// Drops an unfinished series, unless this command continues it.
    #[inline]
    pub(crate) fn interrupt(&mut self, command: &Command<'_>) {
        let count = self.parts.len();
        if count > 0 && !matches!(command.action, Action::Part(it) if it.number as usize == count) {
            self.parts.clear();
        }
    }
}

impl Keystore {
    /// Takes the part of the current entry.
    #[cold]
    pub(crate) fn take_part(&mut self, command: &Command<'_>, part: &Part<'_>) -> Applied {
        if part.number as usize != self.series.parts.len() {
            return Applied::Outdated;
        }
        self.series.parts.push_back(Bytes::copy_from_slice(part.encoded()));
        if !part.is_last {
            return Applied::Noted;
        }
        if let Some(not_applied) = self.begin_effects(command, &part.effects()) {
            self.series.parts.clear();
            return not_applied;
        }
        let transacting = Transacting::after(self.position.cas_counter);
        self.series.applying = Some(Applying { id: command.id, transacting, reply: Vec::new() });
        Applied::Unfinished
    }

    /// Whether the last entry is [unfinished](Applied::Unfinished).
    #[inline]
    pub fn is_half_applied(&self) -> bool {
        self.series.applying.is_some()
    }

    /// Applies the next part of an [unfinished](Applied::Unfinished) entry.
    pub fn apply_more(&mut self) -> Applied {
        let mut applying = self.series.applying.take().expect("an entry is unfinished");
        let encoded = self.series.parts.pop_front().expect("the last part finishes it");
        let effects = Effects::decode(&encoded).expect("they were checked");
        for effect in effects.iter() {
            let hash = self.table.hash_in(effect.db, effect.key);
            self.apply_effect(effect, hash, &mut applying.transacting);
        }
        applying.reply.extend_from_slice(effects.reply);
        if self.series.parts.is_empty() {
            return self.end_effects(applying.id, &applying.reply);
        }
        self.series.applying = Some(applying);
        Applied::Unfinished
    }

    /// Takes the [parts](crate::keystore::Frozen::parts) of a checkpoint. Each must be valid effects.
    pub fn restore_parts(&mut self, parts: Vec<Bytes>) {
        self.series.parts = parts.into();
    }
}

impl View<'_> {
    /// Cuts effects into parts of about this size, each of which is quick to apply.
    pub fn cut<'a>(&self, effects: &Effects<'a>, part_bytes: usize) -> Vec<Effects<'a>> {
        let mut parts = Vec::new();
        let mut last = *effects;
        let (mut bytes, mut work_bytes) = (0, 0);
        for (effect, length) in effects.sized() {
            if bytes >= part_bytes || work_bytes >= WORK_PER_BYTE * part_bytes {
                parts.push(Effects { changes: &last.changes[..bytes], ..Effects::default() });
                last.changes = &last.changes[bytes..];
                (bytes, work_bytes) = (0, 0);
            }
            bytes += length;
            work_bytes += self.work_bytes(effect);
        }
        while last.reply.len() > part_bytes {
            parts.push(Effects { reply: &last.reply[..part_bytes], ..Effects::default() });
            last.reply = &last.reply[part_bytes..];
        }
        parts.push(last);
        parts
    }

    /// A short change can be much work: the old item and the new one are hashed.
    fn work_bytes(&self, Effect { db, key, edit }: Effect<'_>) -> usize {
        let old_bytes = self.item(db, key).map_or(0, |item| item.encoded_bytes());
        let new_bytes = match edit {
            Edit::Remove | Edit::Hold | Edit::Configure(_) => 0,
            Edit::Splice(spliced) => splice_work_bytes(&spliced),
            Edit::Deadline(_) => old_bytes,
            Edit::Put(put) => put.value_bytes(),
            Edit::Publish(_, payload) => payload.len(),
        };
        BYTES_PER_ITEM + old_bytes / 8 + new_bytes
    }
}

/// Each splice copies a leaf, and hashes what it inserts.
pub(super) fn splice_work_bytes(spliced: &Spliced<'_>) -> usize {
    spliced.splices.map(|splice| LEAF_BYTES + 2 * splice.inserted.len()).sum()
}
