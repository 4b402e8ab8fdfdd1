//! What a write does to the items. The keystore and the lookahead both run this code, so they agree.

use collections::{Remains, Tree};
use model::operation::{
    Audience, Change, EventKind, ItemView, Marks, NewValue, Operation, Outcome, Stamp, Target,
    packed_keys,
};
use model::response::Prefetcher;
use model::transaction::{Base, Edit, Effect, Put, Spliced};
use model::version::COLLECTIONS;

use crate::keystore::Keystore;
use crate::keystore::items::item::Item;

/// A key in a database, with its hash.
#[derive(Clone, Copy)]
pub(crate) struct Place<'a> {
    pub(crate) db: u8,
    pub(crate) key: &'a [u8],
    pub(crate) hash: u64,
}

/// What the changes of one transaction share.
pub(crate) struct Transacting {
    /// The last cas token before it.
    cas_counter: u64,
    /// See [`Edit::Hold`].
    held: Vec<Tree>,
}

impl Transacting {
    #[inline]
    pub(crate) fn after(cas_counter: u64) -> Self {
        Transacting { cas_counter, held: Vec::new() }
    }
}

/// Items that entries change. The required methods only keep items; the others are the rules.
pub(crate) trait Changing {
    /// The applied state.
    fn keystore(&self) -> &Keystore;

    /// The last cas token.
    fn last_token(&mut self) -> &mut u64;

    /// The living item at a place.
    fn item(&self, place: Place<'_>) -> Option<&Item>;

    /// The item that was last stored at a place, even if the current entry has flushed it.
    fn last_stored(&self, place: Place<'_>) -> Option<&Item>;

    /// Stores an item like `head` with this value.
    fn store(
        &mut self,
        event: Option<EventKind>,
        hash: u64,
        head: ItemView<'_>,
        value: NewValue<'_>,
    );

    fn delete(&mut self, place: Place<'_>);

    /// Removes the items of database 0 with a prefix, or else all of them.
    fn wipe(&mut self, prefix: Option<&[u8]>);

    fn flush_at(&mut self, at_ms: u64);

    /// Takes a message. It changes no item.
    fn keep_message(&mut self, _: Audience, _channel: &[u8], _payload: &[u8]) {}

    /// The tree of the item that `spliced` is about to change. If possible, the item gives it up, so
    /// that it can change in place.
    fn take_tree(&mut self, place: Place<'_>, spliced: &Spliced<'_>) -> Option<Tree>;

    /// Changes a setting of the cluster.
    fn set_by_client(&mut self, name: &[u8], value: &[u8]);

    /// Takes what `spliced` has cut out of a tree.
    fn dispose(&mut self, remains: Remains, spliced: &Spliced<'_>);

    #[inline]
    fn place<'k>(&self, db: u8, key: &'k [u8]) -> Place<'k> {
        Place { db, key, hash: self.keystore().table.hash_in(db, key) }
    }

    /// Executes an operation of memcached. `hash` is that of its only key.
    #[inline(always)]
    fn operate(&mut self, operation: &Operation<&[u8]>, stamp: Stamp, hash: u64) -> Outcome {
        match operation.target() {
            Target::Item(key) => return self.change(operation, stamp, Place { db: 0, key, hash }),
            Target::Items(keys) => {
                let mut prefetcher = Prefetcher::new(packed_keys(keys));
                let outcomes = packed_keys(keys).map(|key| {
                    prefetcher.step(self.keystore());
                    self.change(operation, stamp, self.place(0, key))
                });
                let found = outcomes.filter(|outcome| *outcome != Outcome::NotFound).last();
                return found.unwrap_or(Outcome::NotFound);
            }
            Target::Prefix(prefix) => self.wipe(Some(prefix)),
            Target::All(flush) => match flush.later(stamp) {
                Some(at_ms) => self.flush_at(at_ms),
                None => self.wipe(None),
            },
            Target::Session(_) => {}
        }
        operation.apply(None, stamp).1
    }

    /// Changes one item by the rule of `operation`. It first reads the item, and writes only if
    /// something changes, because a write may copy a frozen part of the table.
    #[inline]
    fn change(&mut self, operation: &Operation<&[u8]>, stamp: Stamp, place: Place<'_>) -> Outcome {
        // A `set` skips the lookup.
        let old = if operation.is_unconditional() { None } else { self.item(place) };
        let (change, outcome) =
            operation.apply(old.filter(|it| it.is_plain()).map(Item::view), stamp);
        let has_collection = old.is_some_and(|it| !it.is_plain());
        match change {
            Change::Keep => {}
            Change::Put { .. }
                if has_collection && stamp.version >= COLLECTIONS && !operation.is_set() =>
            {
                return if outcome == Outcome::Stored {
                    Outcome::NotStored
                } else {
                    Outcome::NotFound
                };
            }
            Change::Remove => self.delete(place),
            Change::Mark { deadline_ms, marks } => self.mark(place, deadline_ms, Some(marks)),
            Change::Put { flags, deadline_ms, marks, cas, value } => {
                *self.last_token() += 1;
                let cas = cas.unwrap_or(*self.last_token());
                let head = ItemView {
                    key: place.key,
                    flags,
                    cas,
                    deadline_ms,
                    marks,
                    ..ItemView::default()
                };
                self.store(Some(EventKind::Set), place.hash, head, value);
            }
        }
        outcome
    }

    /// Gives an item another deadline, and maybe other marks, if there is one.
    fn mark(&mut self, place: Place<'_>, deadline_ms: u64, marks: Option<Marks>) {
        let Some(old) = self.item(place).map(|old| old.view().without_bytes()) else { return };
        let event = (old.deadline_ms != deadline_ms).then_some(EventKind::Deadline);
        let head =
            ItemView { key: place.key, deadline_ms, marks: marks.unwrap_or(old.marks), ..old };
        self.store(event, place.hash, head, NewValue::Appended(b""));
    }

    /// Applies one change of a transaction. `hash` is that of its key.
    #[inline(always)]
    fn edit(&mut self, Effect { db, key, edit }: Effect<'_>, hash: u64, of: &mut Transacting) {
        let place = Place { db, key, hash };
        match edit {
            Edit::Remove => self.delete(place),
            Edit::Deadline(deadline_ms) => self.mark(place, deadline_ms, None),
            Edit::Put(put @ Put { deadline_ms, item_type, flags, token, .. }) => {
                let cas = self.take_token(of, token);
                let head =
                    ItemView { db, key, item_type, flags, cas, deadline_ms, ..ItemView::default() };
                if (put.front, put.back) == (0, 0) {
                    return self.store(
                        Some(EventKind::Set),
                        hash,
                        head,
                        NewValue::Whole(put.middle),
                    );
                }
                let value =
                    put.parts(self.item(place).map_or(b"", |old| old.view().value)).concat();
                self.store(Some(EventKind::Set), hash, head, NewValue::Whole(&value));
            }
            Edit::Hold => of
                .held
                .push(self.last_stored(place).and_then(Item::tree).cloned().unwrap_or_default()),
            Edit::Splice(spliced) => self.splice(place, &spliced, of),
            Edit::Configure(value) => self.set_by_client(key, value),
            Edit::Publish(audience, payload) => self.keep_message(audience, key, payload),
        }
    }

    #[inline(never)]
    fn splice(&mut self, place: Place<'_>, spliced: &Spliced<'_>, of: &mut Transacting) {
        let Spliced { deadline_ms, item_type, flags, token, base, is_last, splices, .. } = *spliced;
        let tree = match base {
            Base::Empty => None,
            Base::Own => self.take_tree(place, spliced),
            Base::Held(number) => of.held.get_mut(number).map(std::mem::take),
        };
        let mut tree = tree.unwrap_or_default();
        let mut remains = Remains::default();
        splices.for_each(|splice| tree.apply(splice, &mut remains));
        self.dispose(remains, spliced);
        let Place { db, key, hash } = place;
        let cas = self.take_token(of, token);
        let head = ItemView { db, key, item_type, flags, cas, deadline_ms, ..ItemView::default() };
        let totals = NewValue::Whole(&tree.totals().encode());
        self.store(
            is_last.then_some(EventKind::Set),
            hash,
            ItemView { tree: Some(&tree), ..head },
            totals,
        );
    }

    #[inline]
    fn take_token(&mut self, of: &Transacting, token: u32) -> u64 {
        let cas = of.cas_counter + u64::from(token);
        *self.last_token() = cas.max(*self.last_token());
        cas
    }
}
