//! `SAVE`: a read that waits until this server has written a checkpoint.

use model::request::Request;
use model::transaction::Reply;

use crate::requests::job::{Job, Step};
use crate::requests::local::{LocalState, Now};

const NOT_WRITTEN: Reply = Reply::fixed_error(
    "ERR the checkpoint could not be written: the leader's log says why. No data are lost",
);

/// Whether the batch is a `SAVE`.
#[inline]
pub(crate) fn is_save(job: &Job) -> bool {
    matches!(&job.batch.requests[..], [Request::Transaction(only)] if only.saves())
}

/// Answers such a batch if its checkpoint has ended. Its read index must be applied.
#[cold]
pub(crate) fn await_checkpoint(now: Now, local: &mut LocalState, mut job: Box<Job>) -> Step {
    let saves = &local.telemetry.saves;
    match saves.outcome(*job.checkpoint.get_or_insert_with(|| saves.request())) {
        Some(is_written) => {
            job.finish_with(&match saves.dump_error() {
                Some(why) => Reply::error(format!("ERR {why}")),
                None if is_written => Reply::OK,
                None => NOT_WRITTEN,
            });
            Step::Done
        }
        // A server that stops does not complete its checkpoint.
        None if local.obstacles.to_all().is_some() => Step::Route(job),
        None => {
            local.note_progress(now);
            Step::AwaitTime(job)
        }
    }
}
