//! Remembers the expiries that fall between the handover of slots and their activation.
//!
//! A shard reports expiries only for the slots that it holds. The *source* of a move stops holding
//! them with the *handover*, and the *target* starts with the *activation* a little later. The
//! source still has the items as they were at the handover, so each of its servers remembers the
//! keyspace notifications that it withholds. Once the leader knows the time of the activation, it
//! publishes those up to that time, in the entry that ends the move.
//!
//! The list is not part of the replicated state, and never affects what an entry does. A server
//! that starts or installs a snapshot during the move knows only the expiries from then on.

use model::item::CHANNELS_DB;
use model::message::Audience;
use model::shards::{Epoch, Layout, Slots, slot_in};
use model::transaction::{Edit, Effect};

use super::Dataset;
use crate::keystore::feeds::notifications::announce_expiry;
use crate::keystore::items::Due;

/// The size of the encoded notifications after which further ones are dropped. They must fit into
/// one log entry.
const MAX_BYTES: usize = 1024 * 1024;

/// The withheld notifications of one move, in the order of their deadlines.
#[derive(Default)]
pub(super) struct UnreportedExpiries {
    /// The attempt that has handed its slots over, if there is one.
    epoch: Option<Epoch>,
    expiries: Vec<Expiry>,
    /// The total size of the `effects` in `expiries`.
    bytes: usize,
}

struct Expiry {
    deadline_ms: u64,
    slot: u16,
    /// The encoded effects that publish the notifications.
    effects: Vec<u8>,
}

impl UnreportedExpiries {
    /// Forgets the expiries of a move that `layout` no longer records.
    pub(super) fn follow(&mut self, layout: Option<&Layout>) {
        let epoch = layout.and_then(|it| it.moves.handed_over()).map(|export| export.epoch);
        if epoch != self.epoch {
            *self = UnreportedExpiries { epoch, ..UnreportedExpiries::default() };
        }
    }
}

impl Dataset {
    /// Remembers the expiries in handed-over slots that advancing the clock to `clock_ms` causes.
    pub(super) fn remember_unreported_expiries(&mut self, clock_ms: u64) {
        for expiry in self.upcoming_unreported_expiries(clock_ms) {
            self.unreported.bytes += expiry.effects.len();
            self.unreported.expiries.push(expiry);
        }
    }

    /// Appends the notifications for the expiries in `slots` up to `clock_ms` to `changes`.
    pub(crate) fn encode_unreported_expiries(
        &self,
        slots: &Slots,
        clock_ms: u64,
        changes: &mut Vec<u8>,
    ) {
        let upcoming = self.upcoming_unreported_expiries(clock_ms);
        let all = self.unreported.expiries.iter().chain(&upcoming);
        for expiry in all.filter(|it| it.deadline_ms <= clock_ms && slots.contains(it.slot)) {
            changes.extend_from_slice(&expiry.effects);
        }
    }

    /// Returns the expiries in handed-over slots after the current clock and up to `clock_ms`.
    fn upcoming_unreported_expiries(&self, clock_ms: u64) -> Vec<Expiry> {
        let (keyspace, events) = (&self.keyspace, self.feeds.keyspace_events);
        let export = keyspace.layout.as_ref().and_then(|layout| layout.moves.handed_over());
        let Some(export) = export.filter(|_| events.is_on()) else { return Vec::new() };

        let (mut expiries, mut bytes) = (Vec::new(), self.unreported.bytes);
        for due in self.indexes.deadlines.starting_at(Due::first_after(keyspace.clock_ms())) {
            if due.ms > clock_ms || bytes >= MAX_BYTES {
                break;
            }
            let item = due.item_in(&keyspace.table).filter(|item| keyspace.is_retained(*item));
            let Some(item) = item else { continue };
            let (db, key) = (keyspace.table.db_of(item), item.key());
            if !export.transfer.slots.contains_key(db, key) || !keyspace.is_foreign(db, key) {
                continue;
            }
            let slot = slot_in(db, key);
            let mut effects = Vec::new();
            announce_expiry(events, (db, item), &mut |channel, payload| {
                let edit = Edit::Publish(Audience::Channel, payload);
                Effect { db: CHANNELS_DB, key: channel, edit }.encode(&mut effects);
            });
            if !effects.is_empty() {
                bytes += effects.len();
                expiries.push(Expiry { deadline_ms: due.ms, slot, effects });
            }
        }
        // The index orders equal deadlines by a hash whose seed differs between runs.
        expiries.sort_by(|a, b| (a.deadline_ms, &a.effects).cmp(&(b.deadline_ms, &b.effects)));
        expiries
    }
}
