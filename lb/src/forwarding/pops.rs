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
use super::task::{Answer, Ending, Running, all};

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
    /// Carries out the first request, which has settlements. They can safely be sent again, so any
    /// refusal is that of the entire request.
    pub(super) async fn settle(&mut self) -> Ending {
        let request = self.batch.requests[0].transaction();
        let Some(settlements) = request.and_then(Settlements::from_transaction) else {
            return self.reply(model::commands::SYNTAX_ERROR);
        };
        let shares =
            self.directory.shards().iter().map(|shard| {
                (shard.id, locked(&self.forwarder.pops).share_of(&settlements, shard.id))
            });
        let shares = shares.filter(|(_, share)| !share.is_empty());
        let sent = shares.map(|(shard, share)| self.send(shard, 0, share.transaction().into()));
        let mut count = 0;
        for finished in all(sent.collect()).await {
            match self.answer_of(finished) {
                Answer::Replied(Reply::Integer(settled)) => count += settled,
                Answer::Replied(error) => return self.reply(error),
                Answer::Refused(why) => return self.refuse(why),
                Answer::GivenBack => return Ending::GivenBack,
            }
        }
        let mut pops = locked(&self.forwarder.pops);
        settlements
            .acked
            .iter()
            .chain(&settlements.requeued)
            .for_each(|tag| _ = pops.0.remove(tag));
        drop(pops);
        self.reply(Reply::Integer(count))
    }
}
