//! Keeps writes from bypassing the [shard layout](model::shards).
//!
//! A transaction checks the slots of its keys against the state that it runs on. That is usually
//! the *lookahead*, the state at the end of the log. Two kinds of writes normally skip the
//! lookahead: a plain `SET`, which does not depend on the state, and a memcached write, which is
//! logged as is. While the log may hold an unapplied entry that turns the cluster into a shard,
//! both must consult the lookahead. This module does that for memcached writes.
//!
//! A shard refuses memcached writes, because they would be applied without any check of their
//! slots.

use model::item::Stamp;
use model::operation::Operation;
use model::response::Refusal;
use model::transaction::Source;

use crate::requests::job::{Job, Step};
use crate::requests::local::LocalState;
use crate::requests::transactions::{Executor, view_of};

/// Refuses a batch's next memcached writes if the cluster is a shard by the end of its log. Returns
/// the batch if it may be proposed, and otherwise its next step. If the lookahead cannot reach the
/// end of the log yet, that step is to wait.
#[inline]
pub(crate) fn admit_operations(
    local: &LocalState,
    executor: &mut Executor,
    stamp: Stamp,
    mut job: Box<Job>,
) -> Result<Box<Job>, Step> {
    // An unapplied entry can turn the cluster into a shard only if a setup of shards has begun, or
    // if an earlier leader wrote the entry. Otherwise, the applied state is enough.
    let is_in_doubt = local.may_become_shard() || local.has_earlier_terms_to_apply();
    let is_shard = match is_in_doubt {
        false => local.shard_layout().is_some(),
        true if !executor.look_ahead(local) => return Err(Step::Throttle(job)),
        true => {
            let view = view_of(local, Some(&executor.lookahead), stamp);
            view.settings().is_some_and(|settings| settings.shard_layout().is_some())
        }
    };
    if !is_shard {
        return Ok(job);
    }

    // A shard still opens sessions, which recognize retried writes, because transactions also rely
    // on them to take effect only once.
    let writes = job.writes().filter(|(_, write)| !matches!(write, Operation::OpenSession(_)));
    let positions = Vec::from_iter(writes.map(|(position, _)| position));
    if positions.is_empty() {
        return Ok(job);
    }
    // If this batch is a retry, an earlier attempt may have taken effect before the cluster became
    // a shard. The client must then not be told that the write has definitely failed.
    let may_have_executed = job.attempt.may_have_executed();
    job.refuse(
        positions,
        if may_have_executed { Refusal::OutcomeUnknown } else { Refusal::Sharded },
    );
    Err(Step::Route(job))
}
