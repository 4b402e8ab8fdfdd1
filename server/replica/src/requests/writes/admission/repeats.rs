//! A store that was refused for lack of memory stays refused once a later write of its batch is logged.
//!
//! The node of a client goes on with a batch when it has the refusal. If the client has named its writes
//! and loses its connection then, it sends the whole batch again.

use std::collections::BTreeSet;

use model::operation::Stamp;
use model::response::refusal::Refusal;
use state::keystore::sessions::Known;

use crate::requests::job::Job;
use crate::requests::job::prefetch::decode;
use crate::requests::local::LocalState;

/// Refuses the stores of a repeated batch that the log has passed over. Returns whether there are any.
#[cold]
pub(crate) fn refuse_overtaken(local: &LocalState, stamp: Stamp, job: &mut Job) -> bool {
    let LocalState { node, keystore, committed, .. } = local;
    if job.entries().nth(1).is_none() {
        return false;
    }
    let session = job.attempt.ids().session;
    let unapplied: BTreeSet<u64> = (keystore.applied() + 1..=node.last_index())
        .filter_map(|index| decode(node.entry(index).or_else(|| committed.get(index))?)?.ok()?.id)
        .filter_map(|id| (id.session == session).then_some(id.sequence))
        .collect();
    let is_new = |position: usize| {
        job.id_of(position).is_some_and(|id| {
            !unapplied.contains(&id.sequence) && matches!(keystore.look_up(id, stamp), Known::New)
        })
    };
    let last_logged = job.entries().map(|(at, _)| at).filter(|at| !is_new(*at)).last();
    let stores = job.writes().filter(|(_, write)| write.value_bytes(None).is_some());
    let earlier = stores.map(|(at, _)| at).take_while(|at| Some(*at) < last_logged);
    let overtaken: Vec<usize> = earlier.filter(|at| is_new(*at)).collect();
    let has_any = !overtaken.is_empty();
    job.refuse(overtaken, Refusal::OutOfMemory);
    has_any
}
