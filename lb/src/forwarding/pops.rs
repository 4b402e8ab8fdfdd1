//! Sends the [settlements](Settlements) of blocking pops to the shards that ran those pops.
//!
//! That shard keeps the popped elements even if the key has moved since, and passes them on to the
//! new owner if they are requeued.

use std::collections::BTreeMap;

use base::os::sync::locked;
use model::request::settlements::Settlements;
use model::shards::ShardId;
use model::transaction::Reply;

use super::Shards;
use super::task::{Answer, Ending, Running};

/// The maximum number of remembered pops. Most pops that take nothing are never settled.
const MAX_POPS: usize = 64 * 1024;

/// The shard to which each recent pop was last sent, by delivery tag. A port's tags count up.
#[derive(Default, Debug)]
pub(super) struct PopShards(BTreeMap<u64, ShardId>);

impl PopShards {
    pub(super) fn insert(&mut self, tag: u64, shard: ShardId) {
        if self.0.len() == MAX_POPS {
            self.0.pop_first();
        }
        self.0.insert(tag, shard);
    }

    /// Returns the settlements that `shard` needs. A tag that is not remembered, such as one of this
    /// node's previous process, goes to every shard.
    fn share_of(&self, all: &Settlements, shard: ShardId) -> Settlements {
        let is_needed = |tag: &u64| self.0.get(tag).is_none_or(|ran_on| *ran_on == shard);
        let select = |tags: &[u64]| tags.iter().copied().filter(is_needed).collect();
        Settlements { acked: select(&all.acked), requeued: select(&all.requeued) }
    }
}

impl<S: Shards> Running<'_, S> {
    /// Carries out the first request, which has settlements. Those for a shard that is down are
    /// returned to the sender, so that they do not hold up the others.
    pub(super) async fn settle(&mut self) -> Ending {
        let request = self.batch.requests[0].transaction();
        let Some(settlements) = request.and_then(Settlements::from_transaction) else {
            return self.reply(model::commands::SYNTAX_ERROR);
        };
        let (mut sent, mut undelivered) = (Vec::new(), Settlements::default());
        for shard in self.directory.shards() {
            let share = locked(&self.forwarder.pops).share_of(&settlements, shard.id);
            if !shard.is_serving {
                undelivered.extend(share);
            } else if !share.is_empty() {
                sent.push((self.send(shard.id, 0, share.transaction().into()), share));
            }
        }
        for (finished, share) in sent {
            if !matches!(self.answer_of(finished.await), Answer::Replied(_)) {
                undelivered.extend(share);
            }
        }

        // A tag that is not remembered may have failed on several shards.
        for tags in [&mut undelivered.acked, &mut undelivered.requeued] {
            tags.sort_unstable();
            tags.dedup();
        }
        let mut pops = locked(&self.forwarder.pops);
        for (tags, left) in
            [(settlements.acked, &undelivered.acked), (settlements.requeued, &undelivered.requeued)]
        {
            let delivered = tags.iter().filter(|tag| left.binary_search(tag).is_err());
            delivered.for_each(|tag| _ = pops.0.remove(tag));
        }
        drop(pops);
        self.reply(if undelivered.is_empty() { Reply::OK } else { undelivered.undelivered() })
    }
}
