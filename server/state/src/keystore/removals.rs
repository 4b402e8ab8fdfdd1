//! Remembers when the items that have left the table were stored. So `WATCH` notices a key that was
//! made and deleted again.
//!
//! Many keys share one place, and the last one has it. For the others, the place keeps only the
//! highest index. So the answer errs only in one direction: a key may count as stored although it was
//! not, if two other keys of its place came and went in the same time, or if this server has started
//! from a checkpoint since. It is not part of the replicated state: only a leader's answer enters the
//! log.

const PLACES: usize = 1 << 16;

/// The places are in so many parts. A part has no memory before it has an entry.
const PARTS: usize = 1 << 8;

#[derive(Clone, Default)]
pub(super) struct Removals {
    /// Nothing is known about the entries up to this index.
    unknown_until: u64,
    parts: Vec<Vec<Place>>,
}

#[derive(Clone, Copy, Default)]
struct Place {
    hash: u64,
    /// The last entry that has stored the key with this hash.
    index: u64,
    /// The same for all keys that had the place before.
    others: u64,
}

impl Removals {
    /// Those of a keystore that begins at the checkpoint with this index.
    pub(super) fn after(index: u64) -> Self {
        Removals { unknown_until: index, parts: Vec::new() }
    }

    /// Notes that an item has left which the entry at `index` had stored.
    pub(super) fn note(&mut self, hash: u64, index: u64) {
        let (part, at) = place(hash);
        self.parts.resize(PARTS, Vec::new());
        self.parts[part].resize(PLACES / PARTS, Place::default());
        let place = &mut self.parts[part][at];
        *place = match place.hash == hash {
            true => Place { index: index.max(place.index), ..*place },
            false if index < place.index => Place { others: place.others.max(index), ..*place },
            false => Place { hash, index, others: place.others.max(place.index) },
        };
    }

    /// Whether an item with this hash may have been stored after the entry at `index`, and has left.
    pub(super) fn may_have_had(&self, hash: u64, index: u64) -> bool {
        let (part, at) = place(hash);
        let place = self.parts.get(part).and_then(|part| part.get(at)).copied().unwrap_or_default();
        let own = if place.hash == hash { place.index } else { 0 };
        own.max(place.others).max(self.unknown_until) > index
    }
}

/// The part of a place, and its position there.
fn place(hash: u64) -> (usize, usize) {
    let place = (hash >> 32) as usize % PLACES;
    (place % PARTS, place / PARTS)
}
