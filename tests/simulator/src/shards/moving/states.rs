//! Checks the invariants that the shards' committed states must satisfy while slots move.

use std::collections::BTreeMap;

use model::collections::types::FieldDeadlines;
use model::item::{EventId, ItemType, ItemView};
use model::shards::{Epoch, ImportStage, Layout, Slots, Stage, slot_of};
use model::transaction::{Condition, Predicate, ServerInfo};
use state::keystore::{Keystore, View};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::oracle::Violation;
use crate::shards::TAGS;
use crate::shards::cluster::Cluster;

/// No command of the scene needs a larger entry, but the entire queue would.
const MAX_ENTRY_BYTES: u64 = 36 * 1024;

/// What a client can find out about an item. All times are Unix times.
#[derive(PartialEq, Eq, Debug)]
struct Summary {
    item_type: ItemType,
    contents: u64,
    deadline_ms: u64,
    first_field_deadline_ms: Option<u64>,
}

/// The items of some slots with their CAS tokens, and the time at which they were read.
struct Snapshot {
    unix_ms: u64,
    items: BTreeMap<Vec<u8>, (Summary, u64)>,
}

#[derive(Default)]
pub(super) struct States {
    /// The items that the target of each attempt had when it was last prepared.
    prepared: BTreeMap<(u16, Epoch), Snapshot>,
    /// What was last observed of each cluster.
    seen: BTreeMap<usize, Seen>,
    /// The number of handovers that were checked.
    pub(super) handovers: usize,
}

struct Seen {
    layout: Layout,
    applied: u64,
    event: EventId,
}

impl States {
    pub(super) fn observe(
        &mut self,
        cluster: &Cluster,
        keystore: &Keystore,
    ) -> Result<(), Violation> {
        let layout = cluster.layout().expect("the cluster is a shard");
        if let Some(disk) = cluster.disks().find(|it| it.largest_entry_bytes > MAX_ENTRY_BYTES) {
            let what = format!("an entry has {} bytes", disk.largest_entry_bytes);
            return Err(Violation::new("collections are imported in small entries", what));
        }
        if let Some(import) =
            layout.moves.import.as_ref().filter(|it| it.stage == ImportStage::Prepared)
        {
            self.prepared
                .insert((import.from, import.epoch), Snapshot::of(keystore, &import.slots));
        }
        let now = Seen {
            layout: layout.clone(),
            applied: keystore.applied(),
            event: keystore.history_end(),
        };
        let Some(before) = self.seen.insert(cluster.number, now) else { return Ok(()) };
        check_events(keystore, &before, layout)?;
        if before.layout.revision == layout.revision {
            return Ok(());
        }
        check_gained_slots(keystore, &before, layout)?;

        let export = layout.moves.export.as_ref().filter(|it| it.handed_over_at.is_some());
        if let Some(export) = export.filter(|it| before.layout.moves.export.as_ref() != Some(it)) {
            self.handovers += 1;
            let original = Snapshot::of(keystore, &export.transfer.slots);
            let mut copy = self.prepared.remove(&(layout.own, export.epoch));
            if let Some(copy) = &mut copy {
                copy.items.retain(|key, _| {
                    original.items.contains_key(key)
                        || !is_evicted_after_handover(key, cluster, keystore, &before)
                });
            }
            compare(&original, copy).map_err(|what| {
                Violation::new("the target has exactly the items that are handed over", what)
            })?;
        }
        Ok(())
    }
}

impl Snapshot {
    fn of(keystore: &Keystore, slots: &Slots) -> Snapshot {
        let stamp = keystore.stamp();
        let summarize = |item: ItemView<'_>| {
            let tree = item.tree.filter(|_| item.item_type == ItemType::Hash);
            let fields = tree.and_then(FieldDeadlines::of);

            // The first entry of a hash with expiring fields depends on the shard's clock.
            let entries = item
                .tree
                .into_iter()
                .flat_map(|it| it.range(usize::from(fields.is_some())..it.len()));
            let parts = entries.flat_map(|entry| [entry.key, entry.value]);
            let parts = parts.chain(item.tree.is_none().then_some(item.value));
            let summary = Summary {
                item_type: item.item_type,
                contents: parts.fold(0, |hash, part| xxh3_64_with_seed(part, hash)),
                deadline_ms: item.deadline_ms,
                first_field_deadline_ms: fields
                    .and_then(FieldDeadlines::first_ms)
                    .map(|it| stamp.deadline_in_unix_ms(it)),
            };
            (item.key.to_vec(), (summary, item.cas))
        };
        let frozen = keystore.freeze();
        let items = frozen.items().filter(|item| item.db == 0 && slots.contains(slot_of(item.key)));
        Snapshot { unix_ms: stamp.unix_ms(), items: items.map(summarize).collect() }
    }
}

/// Compares the source's items with the target's. Items that have expired by either shard's clock do
/// not count.
fn compare(original: &Snapshot, copy: Option<Snapshot>) -> Result<(), String> {
    let copy = copy.ok_or("the target is not prepared")?;
    let is_live = |(it, _): &&(Summary, u64)| {
        !(1..=original.unix_ms.max(copy.unix_ms)).contains(&it.deadline_ms)
    };
    for key in original.items.keys().chain(copy.items.keys()) {
        match [original, &copy].map(|snapshot| snapshot.items.get(key).filter(is_live)) {
            [None, None] => {}
            [Some((one, token)), Some((other, new_token))] if one == other && new_token > token => {
            }
            [one, other] => {
                return Err(format!(
                    "{} is {one:?} at the source, and {other:?} at the target",
                    key.escape_ascii()
                ));
            }
        }
    }
    Ok(())
}

/// Returns whether the source has evicted its own copy of `key` since the handover.
///
/// A new leader can choose victims before it has applied its predecessor's handover, and then apply
/// both entries between two observations. Only an eviction before the handover causes an event.
fn is_evicted_after_handover(
    key: &[u8],
    cluster: &Cluster,
    keystore: &Keystore,
    before: &Seen,
) -> bool {
    let mut applied = before.applied + 1..=keystore.applied();
    let mut events = keystore.history().events_after(before.event).into_iter().flatten();
    applied.any(|index| cluster.disks().any(|it| it.victims.contains(&(index, key.to_vec()))))
        && !events.any(|event| event.key == key)
}

/// Checks that the new events are about keys that the shard has held since it was last observed.
fn check_events(keystore: &Keystore, before: &Seen, layout: &Layout) -> Result<(), Violation> {
    let is_held = |slot| layout.holds(slot) || before.layout.holds(slot);
    let mut events = keystore.history().events_after(before.event).into_iter().flatten();
    match events.find(|event| !event.kind.is_of_prefix() && !is_held(slot_of(event.key))) {
        Some(event) if layout.revision <= before.layout.revision + 1 => {
            Err(Violation::new("foreign items cause no events", format!("{event:?}")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks the slots that a shard has begun to serve.
fn check_gained_slots(
    keystore: &Keystore,
    before: &Seen,
    layout: &Layout,
) -> Result<(), Violation> {
    let gained = &layout.held_slots() - &before.layout.held_slots();
    // A backup from before the upgrade does not lack the databases that the upgrade has given to its
    // shard, because they were empty then. It does lack those that have moved since.
    let never_moved = layout.slots.slots_where(|grant| grant.epoch == 0);
    let lacking = &gained - &(&never_moved & &before.layout.slots.unowned());
    if before.layout.stage == Stage::Suspended
        && !lacking.is_empty()
        && before.layout.moves.export.is_none()
    {
        let what = format!("shard {} serves the slots {lacking}", layout.own);
        return Err(Violation::new(
            "a restored shard reports the slots that its backup lacks",
            what,
        ));
    }
    let view =
        View { keystore, is_next_entry: false, now: keystore.stamp(), facts: &ServerInfo::default };
    let first_ms =
        keystore.first_field_deadline_ms().map(|it| keystore.stamp().deadline_in_unix_ms(it));
    let is_unindexed = |(it, _): &&(Summary, u64)| {
        it.first_field_deadline_ms.is_some_and(|own_ms| first_ms.is_none_or(|at| at > own_ms))
    };
    if let Some(hash) = Snapshot::of(keystore, &gained).items.values().find(is_unindexed) {
        return Err(Violation::new(
            "the expired fields of imported hashes are pruned",
            format!("{hash:?}"),
        ));
    }
    let arrived = &gained - &before.layout.moves.missing;
    for tag in TAGS.into_iter().filter(|tag| arrived.contains(slot_of(tag.as_bytes()))) {
        let test = Predicate::Unchanged { since: before.applied, existed: false };
        if (Condition { db: 0, key: tag.as_bytes(), test }).holds(&view) {
            return Err(Violation::new("a WATCH from before a slot arrived fails", tag.to_owned()));
        }
    }
    Ok(())
}
