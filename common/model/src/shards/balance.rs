//! Chooses the slots to move when shards are balanced or drained, or when an operator assigns slots
//! to a shard.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::layout::{Layout, Stage};
use super::map::ShardId;
use super::moves::Transfer;
use super::slots::{SlotRange, Slots};

/// The layout that each shard stores.
pub type Layouts = BTreeMap<ShardId, Layout>;

/// The slots of each shard.
pub type Holdings = BTreeMap<ShardId, Slots>;

/// For each shard that gives slots away, the transfers that it should carry out, in order.
pub type Plans = BTreeMap<ShardId, Vec<Transfer>>;

/// The desired distribution of the slots among the shards.
#[derive(Clone, Debug)]
pub enum Goal {
    /// All shards have the same number of hash slots.
    Even,
    /// Like `Even`, but only if a shard has no hash slots, or if an earlier move is in progress or has
    /// failed. In all other cases nothing moves, which preserves a distribution that an operator
    /// has chosen.
    NoEmptyShard,
    /// The listed shards own no slots.
    Drained(Vec<ShardId>),
    /// The transfer's target owns all of the transfer's slots.
    Gathered(Transfer),
}

impl Goal {
    /// Plans the transfers that reach this goal. `is_resumed` is whether the command found an
    /// earlier move in progress or failed. If database 0 `is_whole`, nothing is evened out.
    pub fn plan(&self, holdings: &Holdings, is_resumed: bool, is_whole: bool) -> Plans {
        let hashed = Holdings::from_iter(holdings.iter().map(|(id, it)| (*id, it.hash_slots())));
        match self {
            Goal::Even | Goal::NoEmptyShard if is_whole => Plans::new(),
            Goal::NoEmptyShard if !is_resumed && !hashed.values().any(Slots::is_empty) => {
                Plans::new()
            }
            Goal::Even | Goal::NoEmptyShard => even_out(&hashed),
            Goal::Drained(leaving) if is_whole => drain_databases(holdings, leaving),
            Goal::Drained(leaving) => {
                let databases = holdings.iter().map(|(id, it)| (*id, it - &hashed[id]));
                let mut plans = drain(&hashed, leaving);
                for (id, transfers) in drain_databases(&databases.collect(), leaving) {
                    plans.entry(id).or_default().extend(transfers);
                }
                plans
            }
            Goal::Gathered(Transfer { to, slots }) => gather(holdings, slots, *to),
        }
    }
}

/// Returns the transfers that move the whole databases of the `leaving` shards. They all go to the
/// remaining shard that has the most, so that requests which use several of them keep working.
fn drain_databases(holdings: &Holdings, leaving: &[ShardId]) -> Plans {
    let (freed, staying): (Vec<_>, Vec<_>) = holdings.iter().partition(|it| leaving.contains(it.0));
    let freed = freed.into_iter().fold(Slots::default(), |all, (_, slots)| &all | slots);
    let heir = staying.into_iter().min_by_key(|(_, slots)| Reverse(slots.count()));
    heir.map_or_default(|(heir, _)| gather(holdings, &freed, *heir))
}

/// Returns the slots that each active shard serves.
///
/// # Errors
/// Returns a message for the operator if a shard is suspended, or if some slots are not served.
pub fn holdings(layouts: &Layouts) -> Result<Holdings, String> {
    layouts.values().try_for_each(require_active)?;
    let current = layouts.iter().filter(|(_, layout)| layout.stage == Stage::Active);
    let holdings = Holdings::from_iter(current.map(|(id, layout)| (*id, layout.held_slots())));
    let counts = holdings.values().map(Slots::count);
    let served = holdings.values().fold(Slots::default(), |all, slots| &all | slots);
    let forwards = layouts.values().any(Layout::forwards);
    let all = if forwards { Slots::all() } else { Slots::from_iter([SlotRange::ALL]) };
    match [counts.sum(), served.count()] == [all.count(); 2] {
        true => Ok(holdings),
        false => Err("cannot move slots, because some are not being served: see the findings of \
                      `store status`"
            .to_owned()),
    }
}

/// Checks that the shard with `layout` can take part in moves.
///
/// # Errors
/// Returns a message for the operator if the shard is suspended.
pub fn require_active(layout: &Layout) -> Result<(), String> {
    match layout.stage {
        Stage::Suspended => Err(format!(
            "shard {} is suspended because it was restored, recovered or replaced: run \
             `store shards form --readmit` first",
            layout.own
        )),
        _ => Ok(()),
    }
}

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
