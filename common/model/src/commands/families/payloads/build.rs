//! Makes an item of a payload, which anybody may have written.
//!
//! A first pass checks the form and counts the size, and keeps nothing. The second adds each piece
//! by the methods that other commands use, so no byte of the payload becomes a structure of ours.

use std::io::BufRead;

use bytes::Bytes;
use collections::types::{Consumer, End, Group, HashBuilder, List, Set, SortedSet, Stream, Type};
use rdb::{Error, Key, Payload, Piece, Snapshot, ValueType, Visitor};

use crate::commands::draft::{BYTES_PER_ITEM, Draft, Item, Reply, longer_than};
use crate::commands::families::field_expiry::LATEST_MS;
use crate::commands::families::held_expiry::held_ms;
use crate::operation::{DATABASES, ItemType};

const BAD_FORMAT: Reply = Reply::fixed_error("ERR Bad data format");

/// What a piece takes in a collection besides its texts, about.
const PIECE_BYTES: usize = 16;

/// The item without an expiry. `None` for a hash whose fields have all expired.
pub(super) fn item_of(draft: &mut Draft<'_>, payload: Payload<'_>) -> Result<Option<Item>, Reply> {
    let mut value = Value::empty(&payload.value_type().map_err(|_| BAD_FORMAT)?)
        .map_err(|why| Reply::error(format!("ERR Bad data format: {why}")))?;
    let limit = value.limit(draft);
    let mut measure = Measure { draft, bytes: 0 };
    let read = payload.value(limit, &mut measure);
    let is_empty = measure.bytes == 0;
    draft.spend(0)?;
    match read {
        Ok(false) => return Err(longer_than(limit)),
        Ok(true) if !is_empty => {}
        Ok(true) | Err(_) => return Err(BAD_FORMAT),
    }
    let mut add = |piece: Piece<'_>| value.add(draft, piece).then_some(()).ok_or(Error::Stopped);
    payload.value(limit, &mut add).map_err(|_| BAD_FORMAT)?;
    Ok(value.into_item())
}

/// Stores the key that a snapshot has just named. If it `holds` expiries, nothing counts as expired.
///
/// # Errors
/// The reason why the key cannot be stored.
pub(crate) fn load_key(
    draft: &mut Draft<'_>,
    snapshot: &mut Snapshot<impl BufRead>,
    key: &Key,
    holds: bool,
) -> Result<(), String> {
    let hold = |ms: u64| if holds { held_ms(ms) } else { ms };
    let expires_ms = key.expires_ms.map(|ms| hold(ms).cast_signed());
    if expires_ms.is_some_and(|ms| ms < draft.now_ms()) {
        return Ok(());
    }
    let db = u8::try_from(key.db).ok().filter(|db| *db < DATABASES);
    draft.select(db.ok_or_else(|| format!("this store has {DATABASES} databases"))?);
    let name = Bytes::copy_from_slice(key.name.as_ref().ok_or("its name is too long")?);
    let mut value = Value::empty(&key.value_type)?;
    let limit = value.limit(draft);
    let mut add = |mut piece: Piece<'_>| {
        if let Piece::Field(_, _, Some(ms)) = &mut piece {
            *ms = hold(*ms);
        }
        value.add(draft, piece).then_some(()).ok_or(Error::Damaged("an element comes twice"))
    };
    if !snapshot.value(limit, &mut add).map_err(|error| error.to_string())? {
        return Err(format!("an element has more than {limit} bytes"));
    }
    let Some(item) = value.into_item() else { return Ok(()) };
    match draft.put(&name, Item { expires_ms, ..item }) {
        Err(Reply::Error(why)) => Err(why.escape_ascii().to_string()),
        other => other.map_err(|reply| format!("{reply:?}")),
    }
}

/// Charges the work of both passes, and stops at the limits of the transaction.
struct Measure<'d, 'a> {
    draft: &'d mut Draft<'a>,
    bytes: usize,
}

impl Visitor for Measure<'_, '_> {
    fn piece(&mut self, piece: Piece<'_>) -> Result<(), Error> {
        let mut bytes = PIECE_BYTES;
        piece.for_each_text(|text| bytes += 2 + text.len());
        self.bytes += bytes;
        let fits = self.bytes <= self.draft.budget().effects_bytes;
        let work_bytes = if fits { 4 * BYTES_PER_ITEM + 2 * bytes } else { usize::MAX / 4 };
        self.draft.spend(work_bytes).map_err(|_| Error::Stopped)
    }

    /// Deleted entries of a stream take time, too, although they are no pieces.
    fn expanding(&mut self, bytes: usize) -> Result<(), Error> {
        self.draft.spend(32 * bytes).map_err(|_| Error::Stopped)
    }
}

enum Value {
    String(Bytes),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    Hash(Box<HashBuilder>),
    Stream(Box<StreamSoFar>),
}

impl Value {
    fn empty(value_type: &ValueType) -> Result<Value, String> {
        Ok(match value_type {
            ValueType::String => Value::String(Bytes::new()),
            ValueType::List => Value::List(List::default()),
            ValueType::Set => Value::Set(Set::default()),
            ValueType::SortedSet => Value::SortedSet(SortedSet::default()),
            ValueType::Hash => Value::Hash(Box::default()),
            ValueType::Stream => Value::Stream(Box::default()),
            ValueType::Other(name) => return Err(format!("this store lacks the type {name}")),
        })
    }

    /// The most bytes of one of its pieces.
    fn limit(&self, draft: &Draft<'_>) -> usize {
        if matches!(self, Value::String(_)) {
            draft.max_string_bytes()
        } else {
            draft.max_element_bytes()
        }
    }

    /// Returns `false` if it has that member or name already.
    fn add(&mut self, draft: &Draft<'_>, piece: Piece<'_>) -> bool {
        match (self, piece) {
            (Value::String(value), Piece::Member(bytes)) => *value = Bytes::copy_from_slice(bytes),
            (Value::List(list), Piece::Member(element)) => list.push(End::Right, &[element]),
            (Value::Set(set), Piece::Member(member)) => return set.insert(member),
            (Value::SortedSet(set), Piece::Scored(member, score)) => {
                return set.insert(member, score).is_none();
            }
            (Value::Hash(hash), Piece::Field(name, value, expires_ms)) => {
                match expires_ms.map(|ms| ms.min(LATEST_MS.cast_unsigned()).cast_signed()) {
                    Some(last_ms) if last_ms <= draft.now_ms() => {}
                    _ if !hash.insert(name, value) => return false,
                    Some(last_ms) => {
                        hash.hash().set_deadline(name, Some(draft.deadline_after(last_ms)));
                    }
                    None => {}
                }
            }
            (Value::Stream(stream), _) => return stream.add(piece, draft.now_ms().cast_unsigned()),
            _ => return false,
        }
        true
    }

    fn into_item(self) -> Option<Item> {
        let (item_type, collection) = match self {
            Value::String(value) => return Some(Item::new(ItemType::String, value)),
            Value::List(list) => (ItemType::List, list.into_collection()),
            Value::Set(set) => (ItemType::Set, set.into_collection()),
            Value::SortedSet(set) => (ItemType::SortedSet, set.into_collection()),
            Value::Hash(mut built) => {
                (ItemType::Hash, std::mem::take(built.hash()).into_collection())
            }
            Value::Stream(so_far) => (ItemType::Stream, so_far.stream.into_collection()),
        };
        (!collection.is_empty()).then(|| Item::of_collection(item_type, collection))
    }
}

/// A stream with its latest group and consumer.
#[derive(Default)]
struct StreamSoFar {
    stream: Stream,
    group: Option<Group>,
    consumer: Option<Consumer>,
}

impl StreamSoFar {
    /// As [`Value::add`]. No time is left in the future.
    fn add(&mut self, piece: Piece<'_>, now_ms: u64) -> bool {
        let stream = &mut self.stream;
        match (piece, &self.group, &self.consumer) {
            (Piece::Entry(id, fields), ..) => stream.add(id, fields),
            (Piece::Group { name, last_id, entries_read }, ..) if stream.group(name).is_none() => {
                stream.add_group(name, last_id, entries_read);
                self.group = stream.group(name);
            }
            (Piece::Consumer { name, seen_ms, active_ms }, Some(group), _)
                if stream.consumer(group, name).is_none() =>
            {
                let mut consumer = stream.see_consumer(group, name, seen_ms.min(now_ms));
                consumer.active_ms = active_ms.map(|ms| ms.min(now_ms));
                stream.store_consumer(group, name, &consumer);
                self.consumer = Some(consumer);
            }
            (Piece::Pending { id, delivered_ms, deliveries }, Some(group), Some(consumer)) => {
                let pending = consumer.pending(id, delivered_ms.min(now_ms), deliveries);
                stream.store_pending(group, &pending);
            }
            (Piece::Past { last_id, entries_added, max_deleted_id }, ..) => {
                stream.set_past(last_id, entries_added, max_deleted_id);
            }
            _ => return false,
        }
        true
    }
}
