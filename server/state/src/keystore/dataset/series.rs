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
//!   is *half applied*, and nobody may read or freeze it.

use std::collections::VecDeque;

use bytes::Bytes;
use model::transaction::Effects;

use super::Dataset;
use super::rules::EditContext;
use crate::command::{Action, Command, RequestId};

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
        self.applying = Some(Applying { id, context, reply: Vec::new() });
    }

    #[inline]
    pub(crate) fn is_applying(&self) -> bool {
        self.applying.is_some()
    }

    /// Applies the next part. After the last one, returns the id and the whole reply.
    pub(crate) fn apply_next(&mut self, data: &mut Dataset) -> Option<Applying> {
        let applying = self.applying.as_mut().expect("an entry is unfinished");
        let encoded = self.parts.pop_front().expect("the last part finishes it");
        let effects = Effects::decode(&encoded).expect("they were checked");
        for effect in effects.iter() {
            let hash = data.keyspace.table.hash_in(effect.db, effect.key);
            data.apply_effect(effect, hash, &mut applying.context);
        }
        applying.reply.extend_from_slice(effects.reply);
        self.applying.take_if(|_| self.parts.is_empty())
    }
}
