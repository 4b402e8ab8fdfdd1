//! Applies a *series*, which is a sequence of entries that carries effects too large for a single
//! entry.
//!
//! ```text
//! entry 7  part 0          buffered
//! entry 8  part 1          buffered
//! entry 9  part 2, last    all three take effect, with revision 9
//! ```
//!
//! A large element or message is a single change that is split across several parts as *fragments*.
//! The fragments are collected one part at a time, and the tree or message ring then takes over
//! that buffer, so no turn of the server's loop has to copy the entire change.
//!
//! **Invariants.**
//!
//! - A series takes effect with its last part, or not at all. Any other command discards the parts
//!   received so far, so a new leader does not have to clean up after an old one.
//! - The parts received so far are replicated state, and are included in checkpoints.
//! - The last entry is applied one part at a time. Until that is finished, the keystore is *half
//!   applied* and must not be read or frozen.

use std::collections::VecDeque;

use bytes::Bytes;
use model::transaction::{Edit, Effect, Effects};

use super::Dataset;
use super::rules::EditContext;
use crate::command::{Action, Command, Fragment, RequestId};

/// The space reserved in front of a collected change. If the change publishes a message, the
/// message ring reuses the buffer and overwrites the change's header with its own, which is at most
/// this much longer.
const HEADROOM_BYTES: usize = 16;

#[derive(Default)]
pub(crate) struct Series {
    /// The encoded parts that have not been applied yet.
    pub(crate) parts: VecDeque<Bytes>,
    applying: Option<SeriesProgress>,
}

/// The state of a complete series whose parts are being applied.
pub(crate) struct SeriesProgress {
    pub(crate) id: Option<RequestId>,
    context: EditContext,
    pub(crate) reply: Vec<u8>,
    /// `HEADROOM_BYTES` of space for a message header, followed by the fragments of the current
    /// change.
    collected: Vec<u8>,
}

impl SeriesProgress {
    fn apply(&mut self, effects: &Effects<'_>, data: &mut Dataset) {
        for effect in effects.iter() {
            let hash = data.keyspace.table.hash_in(effect.db, effect.key);
            data.apply_effect(effect, hash, &mut self.context);
        }
    }

    /// Appends a fragment, and applies the change once it is complete.
    fn collect(&mut self, fragment: Fragment<'_>, data: &mut Dataset) {
        if self.collected.is_empty() {
            self.collected.reserve_exact(HEADROOM_BYTES + fragment.remaining_bytes);
            self.collected.resize(HEADROOM_BYTES, 0);
        }
        self.collected.extend_from_slice(fragment.bytes);
        if fragment.remaining_bytes > fragment.bytes.len() {
            return;
        }

        // The change is complete. Hand its buffer to the message ring or the tree without copying.
        let collected = std::mem::take(&mut self.collected);
        let first = effects_in(&collected).iter().next();
        if let Some(Effect { key, edit: Edit::Publish(audience, payload), .. }) = first {
            let channel = key.to_vec();
            let at = collected.len() - payload.len();
            return data.feeds.ring.add_in_place(
                &data.keyspace,
                audience,
                &channel,
                (collected, at),
            );
        }
        let owner = Bytes::from(collected);
        self.context.owner = Some(owner.clone());
        self.apply(&effects_in(&owner), data);
        self.context.owner = None;
    }
}

fn effects_in(collected: &[u8]) -> Effects<'_> {
    Effects { changes: &collected[HEADROOM_BYTES..], ..Effects::default() }
}

impl Series {
    /// Discards an unfinished series, unless `command` continues it.
    #[inline]
    pub(crate) fn discard_unless_continued(&mut self, command: &Command<'_>) {
        let count = self.parts.len();
        if count > 0 && !matches!(command.action, Action::Part(it) if it.number as usize == count) {
            self.parts.clear();
        }
    }

    /// Starts applying the series. Called once its last part has arrived.
    pub(crate) fn commit(&mut self, id: Option<RequestId>, context: EditContext) {
        self.applying =
            Some(SeriesProgress { id, context, reply: Vec::new(), collected: Vec::new() });
    }

    #[inline]
    pub(crate) fn is_applying(&self) -> bool {
        self.applying.is_some()
    }

    /// Applies the next part. After the last part, returns the request id and the complete reply.
    pub(crate) fn apply_next(&mut self, data: &mut Dataset) -> Option<SeriesProgress> {
        let applying = self.applying.as_mut().expect("a series should be in progress");
        let encoded = self.parts.pop_front().expect("a series in progress should have a part left");
        if let Some(fragment) = Fragment::decode(&encoded) {
            applying.collect(fragment, data);
            return None;
        }
        let effects = Effects::decode(&encoded).expect("parts are validated when decoded");
        applying.apply(&effects, data);
        if applying.reply.is_empty() {
            // The reply follows all changes and is split into pieces of equal length. Reserve space
            // for one such piece per remaining part.
            applying.reply.reserve_exact(effects.reply.len() * (self.parts.len() + 1));
        }
        applying.reply.extend_from_slice(effects.reply);
        self.applying.take_if(|_| self.parts.is_empty())
    }
}
