//! Decides which slots should move where.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::map::ShardId;
use super::moves::Transfer;
use super::slots::Slots;

/// The slots of each shard.
pub type Holdings = BTreeMap<ShardId, Slots>;

/// The transfers that each source should carry out, in order.
pub type Plans = BTreeMap<ShardId, Vec<Transfer>>;

/// Plans to give all shards the same number of slots, by moving as few as possible.
pub fn even_out(holdings: &Holdings) -> Plans {
    let total: usize = holdings.values().map(Slots::count).sum();
    let mut largest_first = Vec::from_iter(holdings);
    largest_first.sort_by_key(|(_, slots)| Reverse(slots.count()));
    let quota = |rank| total / holdings.len() + usize::from(rank < total % holdings.len());
    let quotas = largest_first.iter().enumerate().map(|(rank, (id, _))| (**id, quota(rank)));
    meet_quotas(holdings, &quotas.collect())
}

/// Plans to give all slots of the `leaving` shards to those others that have the fewest. There must
/// be another shard.
pub fn drain(holdings: &Holdings, leaving: &[ShardId]) -> Plans {
    let counts = holdings.iter().map(|(id, slots)| (*id, slots.count()));
    let (freed, mut quotas): (BTreeMap<_, _>, BTreeMap<_, _>) =
        counts.partition(|(id, _)| leaving.contains(id));
    for _ in 0..freed.values().sum::<usize>() {
        *quotas.values_mut().min().expect("a shard stays") += 1;
    }
    meet_quotas(holdings, &quotas)
}

/// Plans to give `slots` to the shard `to`.
pub fn gather(holdings: &Holdings, slots: &Slots, to: ShardId) -> Plans {
    let shares = holdings.iter().map(|(id, held)| (*id, held & slots));
    let shares = shares.filter(|(id, share)| *id != to && !share.is_empty());
    shares.map(|(id, slots)| (id, vec![Transfer { to, slots }])).collect()
}

/// Plans to give each shard the number of slots in `quotas`, or none if it is not listed.
fn meet_quotas(holdings: &Holdings, quotas: &BTreeMap<ShardId, usize>) -> Plans {
    let lack = |(id, quota): (&ShardId, &usize)| (*id, quota.saturating_sub(holdings[id].count()));
    let mut lacks = Vec::from_iter(quotas.iter().map(lack));
    let mut plans = Plans::new();
    for (id, slots) in holdings {
        let quota = quotas.get(id).copied().unwrap_or(0);
        let mut surplus = slots.clone().split_off(slots.count().saturating_sub(quota));
        for (to, lack) in &mut lacks {
            let slots = surplus.split_off(*lack);
            *lack -= slots.count();
            if !slots.is_empty() {
                plans.entry(*id).or_default().push(Transfer { to: *to, slots });
            }
        }
    }
    plans
}
