//! Chooses the slots to move when shards are balanced or drained, or when an operator assigns slots
//! to a shard.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::map::ShardId;
use super::moves::Transfer;
use super::slots::Slots;

/// The slots of each shard.
pub type Holdings = BTreeMap<ShardId, Slots>;

/// For each shard that gives slots away, the transfers that it should carry out, in order.
pub type Plans = BTreeMap<ShardId, Vec<Transfer>>;

/// Returns the transfers that even out the shards' slot counts while moving as few slots as
/// possible. If the slots do not divide evenly, the largest shards keep one extra slot each.
pub fn even_out(holdings: &Holdings) -> Plans {
    let total: usize = holdings.values().map(Slots::count).sum();
    let mut largest_first = Vec::from_iter(holdings);
    largest_first.sort_by_key(|(_, slots)| Reverse(slots.count()));
    let quota = |rank| total / holdings.len() + usize::from(rank < total % holdings.len());
    let quotas = largest_first.iter().enumerate().map(|(rank, (id, _))| (**id, quota(rank)));
    meet_quotas(holdings, &quotas.collect())
}

/// Returns the transfers that empty the `leaving` shards. Each freed slot goes to the remaining
/// shard that has the fewest slots at that point.
///
/// # Panics
/// Panics if there are slots to move and no shard remains.
pub fn drain(holdings: &Holdings, leaving: &[ShardId]) -> Plans {
    let counts = holdings.iter().map(|(id, slots)| (*id, slots.count()));
    let (freed, mut quotas): (BTreeMap<_, _>, BTreeMap<_, _>) =
        counts.partition(|(id, _)| leaving.contains(id));
    for _ in 0..freed.values().sum::<usize>() {
        *quotas.values_mut().min().expect("a shard stays") += 1;
    }
    meet_quotas(holdings, &quotas)
}

/// Returns the transfers that move `slots` from their current shards to the shard `to`.
pub fn gather(holdings: &Holdings, slots: &Slots, to: ShardId) -> Plans {
    let shares = holdings.iter().map(|(id, held)| (*id, held & slots));
    let shares = shares.filter(|(id, share)| *id != to && !share.is_empty());
    shares.map(|(id, slots)| (id, vec![Transfer { to, slots }])).collect()
}

/// Returns the transfers that leave each shard with the number of slots in `quotas`. A shard that
/// has no quota gives away all of its slots.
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
