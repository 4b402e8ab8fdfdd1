//! Effects that are too large for one entry take a *series* of them.
//!
//! ```text
//! entry 7  part 0          kept aside
//! entry 8  part 1          kept aside
//! entry 9  part 2, last    all three take effect, with the revision 9
//! ```
//!
//! A large element or message is one change, and takes several parts as *fragments*. These are
//! collected a part at a time. The tree or the ring then keeps that memory, so no turn copies all of it.
//!
//! **Invariants.**
//!
//! - A series takes effect with its last part, or not at all. Any other command drops the parts so
//!   far, so a new leader has nothing to do about those of an old one.
//! - The parts so far belong to the replicated state, and so to checkpoints.
//! - The last entry is applied a part at a time. Until that is done, the keystore
//!   is *half applied*, and nobody may read or freeze it.

use std::collections::VecDeque;

use bytes::Bytes;
use model::transaction::{Edit, Effect, Effects};

use super::Dataset;
use super::rules::EditContext;
use crate::command::{Action, Command, Fragment, RequestId};

/// The head of a message in the ring is at most so much longer than that of its change.
const HEADROOM_BYTES: usize = 16;

#[derive(Default)]
pub(crate) struct Series {
    /// The encoded effects of the parts that are not applied yet.
    pub(crate) parts: VecDeque<Bytes>,
    applying: Option<Applying>,
}

pub(crate) struct Applying {
    pub(crate) id: Option<RequestId>,
    context: EditContext,
    pub(crate) reply: Vec<u8>,
    /// Room for the head of a message, then the fragments so far of a change.
    collected: Vec<u8>,
}

impl Applying {
    fn apply(&mut self, effects: &Effects<'_>, data: &mut Dataset) {
        for effect in effects.iter() {
            let hash = data.keyspace.table.hash_in(effect.db, effect.key);
            data.apply_effect(effect, hash, &mut self.context);
        }
    }

    /// Takes a fragment, and applies its change if that is complete.
    fn collect(&mut self, fragment: Fragment<'_>, data: &mut Dataset) {
        if self.collected.is_empty() {
            self.collected.reserve_exact(HEADROOM_BYTES + fragment.left);
            self.collected.resize(HEADROOM_BYTES, 0);
        }
        self.collected.extend_from_slice(fragment.bytes);
        if fragment.left > fragment.bytes.len() {
            return;
        }
        let collected = std::mem::take(&mut self.collected);
        let first = effects_in(&collected).iter().next();
        if let Some(Effect { key, edit: Edit::Publish(audience, payload), .. }) = first {
            let (channel, at) = (key.to_vec(), collected.len() - payload.len());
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
    /// Drops an unfinished series, unless this command continues it.
    #[inline]
    pub(crate) fn interrupt(&mut self, command: &Command<'_>) {
        let count = self.parts.len();
        if count > 0 && !matches!(command.action, Action::Part(it) if it.number as usize == count) {
            self.parts.clear();
        }
    }

    /// Begins to apply the parts, after the last one has come.
    pub(crate) fn commit(&mut self, id: Option<RequestId>, context: EditContext) {
        self.applying = Some(Applying { id, context, reply: Vec::new(), collected: Vec::new() });
    }

    #[inline]
    pub(crate) fn is_applying(&self) -> bool {
        self.applying.is_some()
    }

    /// Applies the next part. After the last one, returns the id and the whole reply.
    pub(crate) fn apply_next(&mut self, data: &mut Dataset) -> Option<Applying> {
        let applying = self.applying.as_mut().expect("an entry is unfinished");
        let encoded = self.parts.pop_front().expect("the last part finishes it");
        if let Some(fragment) = Fragment::decode(&encoded) {
            applying.collect(fragment, data);
            return None;
        }
        let effects = Effects::decode(&encoded).expect("they were checked");
        applying.apply(&effects, data);
        if applying.reply.is_empty() {
            // The reply comes last, in pieces of one length.
            applying.reply.reserve_exact(effects.reply.len() * (self.parts.len() + 1));
        }
        applying.reply.extend_from_slice(effects.reply);
        self.applying.take_if(|_| self.parts.is_empty())
    }
}
