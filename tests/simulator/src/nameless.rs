//! Tracks the writes that cannot carry an operation number: prefix deletes and delayed flushes.
//!
//! The checkers need to match each write to its log entry, which they normally do by that number.
//! To keep the match unambiguous, only one such write of each form may be in flight at a time.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::history::{Action, Op, OpId, Outcome, Write, prefix_of};
use crate::queue::Micros;

/// A write without an answer usually takes effect within this time, or never. Without a leader, it
/// can take longer. Then the witness tries both writes for an entry.
const LATE_BY: Micros = 4_000_000;

/// The last write of each form, and the time of its call. The form is the prefix that it deletes, or
/// `None` for a later flush.
#[derive(Default)]
pub(crate) struct Nameless(BTreeMap<Option<Bytes>, (OpId, Micros)>);

impl Nameless {
    /// Whether the entry of this action could be told from those of others. If so, it begins now.
    pub(crate) fn may_begin(
        &mut self,
        action: &Action,
        number: OpId,
        now: Micros,
        ops: &[Op],
    ) -> bool {
        let Action::Write { key, write } = action else { return true };
        if write.is_numbered() {
            return true;
        }
        let form = matches!(write, Write::DeletePrefix).then(|| prefix_of(*key));
        let is_under_way = self.0.get(&form).is_some_and(|(other, at)| {
            let op = ops.get(*other as usize);
            op.is_none_or(|op| op.outcome == Outcome::Unknown) && now < at + LATE_BY
        });
        if !is_under_way {
            self.0.insert(form, (number, now));
        }
        !is_under_way
    }
}
