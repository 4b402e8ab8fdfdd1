//! Joins the parts of a *series*, a transaction whose effects span several log entries, so that the
//! model sees a single entry with all the effects.

use model::transaction::{Edit, Effects};
use state::command::{Action, Command};

use super::Counts;
use crate::oracle::Violation;

/// The parts so far.
#[derive(Default)]
pub(in crate::oracle) struct Series {
    parts: u32,
    changes: Vec<u8>,
    reply: Vec<u8>,
}

impl Series {
    /// The next command as the model sees it.
    pub(in crate::oracle) fn join<'a>(
        &'a mut self,
        command: Command<'a>,
        counts: &mut Counts,
    ) -> Result<Command<'a>, Violation> {
        if !matches!(command.action, Action::Part(part) if part.number > 0) {
            counts.dropped_series += u64::from(self.parts > 0);
            *self = Series::default();
        }
        let Action::Part(part) = command.action else { return Ok(command) };
        if part.number != self.parts {
            let what = format!("part {} follows {} parts", part.number, self.parts);
            return Err(Violation::new("nothing comes between the parts of a series", what));
        }
        self.changes.extend(part.effects().changes);
        self.reply.extend(part.effects().reply);
        if !part.is_last {
            self.parts += 1;
            return Ok(Command { action: Action::Clock, ..command });
        }
        self.parts = 0;
        let effects = Effects { changes: &self.changes, reply: &self.reply, ..part.effects() };
        counts.series += 1;
        counts.tree_series +=
            u64::from(effects.iter().any(|it| matches!(it.edit, Edit::Splice(_))));
        Ok(Command { action: Action::Effects(effects), ..command })
    }
}
