//! Answers the write at a batch's cursor, whose entry was just applied, or skipped as a repeat.

use base::telemetry::counts::Counted;
use model::operation::Outcome;
use model::request::Request;
use model::response::Response;
use model::response::refusal::Refusal;
use model::transaction::Effects;
use state::command::{Action, Command};
use state::keystore::{Applied, AsWritten};

use crate::requests::job::Job;
use crate::requests::job::items::answer_write;
use crate::requests::local::LocalState;
use crate::requests::transactions::task::stored_by;

/// `cas` is the token of the item that the entry has stored.
#[inline(always)]
pub(crate) fn answer_entry(
    local: &mut LocalState,
    job: &mut Job,
    command: &Command<'_>,
    applied: Applied,
    cas: Option<u64>,
) {
    match applied {
        Applied::Done(outcome) => match &command.action {
            Action::Effects(_) | Action::Part(_) => answer_effects(local, job, command, outcome),
            _ => answer_operation(local, job, outcome, cas),
        },
        Applied::NoSession => return job.answer_without_session(),
        Applied::Noted
        | Applied::Evicted(_)
        | Applied::Forgotten
        | Applied::Outdated
        | Applied::Unfinished => job.answer_refused(Refusal::OutcomeUnknown),
    }
    job.applied();
}

fn answer_operation(local: &mut LocalState, job: &mut Job, outcome: Outcome, cas: Option<u64>) {
    let limit = job.reply_limit();
    if job.cursor < job.batch.requests.len()
        && let mut to = job.batch.responder(job.cursor)
        && let Request::Write { operation, confirm } = to.request
    {
        local.telemetry.counts.add_write(operation, confirm, outcome);
        let lookups = answer_write(outcome, cas, &AsWritten(&local.keystore), limit, &mut to);
        local.telemetry.counts.add_missing(&lookups);
    }
    job.pass();
}

fn answer_effects(local: &mut LocalState, job: &mut Job, command: &Command<'_>, outcome: Outcome) {
    // The effects of a series were counted when it ran.
    let effects = if let Action::Effects(it) = &command.action { it } else { &Effects::default() };
    let stored = stored_by(effects);
    let counts = &mut local.telemetry.counts;
    counts.add(if effects.flushes == 0 { Counted::CmdSet } else { Counted::CmdFlush }, 1);
    counts.add(Counted::TotalItems, stored as u64);
    if let Some(reply) = job.encoded_reply.take()
        && !local.keystore.has_skipped()
    {
        return job.answer_encoded(*reply);
    }
    let (reply, room) = (local.keystore.reply_to(command, effects, outcome), job.reply_room());
    job.batch.responder(job.cursor).send(match &reply {
        Some(reply) if reply.is_error() || reply.bytes() <= room => Response::Replied(reply),
        Some(_) | None => Response::Refused(Refusal::OutcomeUnknown),
    });
    job.pass();
}
