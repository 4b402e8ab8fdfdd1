//! `DUMP` and `RESTORE`, which serialize a single value in Redis's RDB format.
//!
//! `load_key` uses the same code to load a key from an RDB snapshot.

use std::io::BufRead;

use bytes::Bytes;
use collections::types::{
    CollectionBuilder, CollectionType, Consumer, Group, Stream, StreamId, TypedCollection,
};
use rdb::{Element, Error, Key, Payload, Snapshot, Value, ValueType, Visitor};

use crate::commands::arguments::{is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{BYTES_PER_ITEM, CommandResult, Draft, Item, Reply, too_long_error};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::families::expiry::Unit;
use crate::commands::families::field_expiry::MAX_EXPIRY_MS;
use crate::commands::families::held_expiry::held_ms;
use crate::commands::families::keys::put_as_new;
use crate::commands::spec::{DENY_OOM, ONE_KEY, Spec};
use crate::item::{DATABASES, Db, ItemType};
use crate::settings::Class;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read("dump", 2, ONE_KEY, dump).acl(category::KEYSPACE),
    Spec::write("restore", -4, ONE_KEY, restore)
        .with(DENY_OOM)
        .acl(category::KEYSPACE | category::DANGEROUS),
];

// `DUMP key`

/// The approximate overhead that a payload adds to each name, value or ID.
const FRAME_BYTES: usize = 16;

fn dump(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let Some(item) = draft.read(&args[1]) else { return Ok(Reply::Nil) };
    if item.item_type == ItemType::String {
        reserve(draft, item.string().len(), 1)?;
        return Ok(Reply::Bulk(Value::String(item.string()).payload().into()));
    }
    let item_type = item.item_type;
    let collection = item.into_collection();
    reserve(draft, collection.bytes(), collection.len())?;
    let value = Value::of(item_type, collection, draft.passed_ms(), draft.deadline_after(0));
    if let Value::Collection(collection, _) = &value
        && let TypedCollection::Stream(stream) = &**collection
    {
        // The stream stores shared field names once, but the payload may repeat them for every
        // entry.
        for entry in stream.range(StreamId::MIN..=StreamId::MAX) {
            reserve(draft, entry.fields().map(|(name, _)| name.len() + FRAME_BYTES).sum(), 0)?;
        }
    }
    Ok(Reply::Bulk(value.payload().into()))
}

/// Charges the budget for part of the reply before it is allocated.
fn reserve(draft: &mut Draft<'_>, bytes: usize, elements: usize) -> Result<(), Reply> {
    draft.reply_bytes += bytes + elements * FRAME_BYTES;
    draft.spend(2 * bytes + elements * BYTES_PER_ITEM)
}

// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]`

fn restore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const WRONG: Reply = Reply::static_error("ERR DUMP payload version or checksum are wrong");
    let key = &args[1];
    let (replaces, unit) = parse_restore_options(&args[4..])?;
    if !replaces && draft.peek(key).is_some() {
        return Err(Reply::static_error("BUSYKEY Target key name already exists."));
    }
    let expires_ms = match number(&args[2])? {
        ..0 => return Err(Reply::static_error("ERR Invalid TTL value, must be >= 0")),
        0 => None,
        time => Some(unit.unix_ms(draft, time, "restore")?),
    };
    draft.spend(args[3].len().saturating_mul(4))?;
    let item = item_from_payload(draft, Payload::open(&args[3]).ok_or(WRONG)?)?;
    match item.filter(|_| expires_ms.is_none_or(|at_ms| at_ms > draft.now_ms())) {
        Some(item) => {
            put_as_new(draft, key, Item { expires_ms, ..item })?;
            draft.notify(Class::Generic, "restore", key);
        }
        None => _ = draft.delete(key),
    }
    Ok(Reply::OK)
}

/// Parses the options of `RESTORE`, and returns whether to replace an existing item and the unit of
/// the TTL. `IDLETIME` and `FREQ` are validated but ignored, because item usage is not replicated.
fn parse_restore_options(mut args: &[Bytes]) -> Result<(bool, Unit), Reply> {
    const USAGE_OPTIONS: [(&str, i64, &str); 2] = [
        ("idletime", i64::MAX, "ERR Invalid IDLETIME value, must be >= 0"),
        ("freq", 255, "ERR Invalid FREQ value, must be >= 0 and <= 255"),
    ];
    let mut replaces = false;
    let mut unit = Unit::Milliseconds;
    let mut usage_option = None;
    while let Some(option) = args.split_off_first() {
        if is_keyword(option, "replace") {
            replaces = true;
        } else if is_keyword(option, "absttl") {
            unit = Unit::UnixMilliseconds;
        } else {
            // `IDLETIME` and `FREQ` are mutually exclusive, but either may be repeated.
            let found = USAGE_OPTIONS.into_iter().find(|(name, ..)| is_keyword(option, name));
            let found = found.filter(|(name, ..)| usage_option.get_or_insert(*name) == name);
            let ((_, max, error), arg) = found.zip(args.split_off_first()).ok_or(SYNTAX_ERROR)?;
            if !(0..=max).contains(&number(arg)?) {
                return Err(Reply::static_error(error));
            }
        }
    }
    Ok((replaces, unit))
}

// Building an item from an untrusted payload.
//
// A first pass validates the format and measures the size without storing anything. The second pass
// adds each element through the same methods that other commands use, so payload bytes are never
// interpreted as one of the store's own data structures.

const BAD_FORMAT: Reply = Reply::static_error("ERR Bad data format");

const DUPLICATE: Error = Error::Damaged("an element comes twice");

/// The approximate overhead of an element in a collection, in addition to its strings.
const ELEMENT_OVERHEAD_BYTES: usize = 16;

/// Builds an item without an expiry time from `payload`. Returns `None` for a hash whose fields
/// have all expired.
fn item_from_payload(draft: &mut Draft<'_>, payload: Payload<'_>) -> Result<Option<Item>, Reply> {
    let mut value = ValueBuilder::empty(&payload.value_type().map_err(|_| BAD_FORMAT)?)
        .map_err(|reason| Reply::error(format!("ERR Bad data format: {reason}")))?;
    let limit = value.limit(draft);

    // First pass: validate and measure. `Ok(false)` means that an element exceeds `limit`.
    let mut measure = SizeCheck { draft, bytes: 0 };
    let first_pass = payload.value(limit, &mut measure);
    let is_empty = measure.bytes == 0;
    draft.spend(0)?;
    match first_pass {
        Ok(false) => return Err(too_long_error(limit)),
        Ok(true) if !is_empty => {}
        Ok(true) | Err(_) => return Err(BAD_FORMAT),
    }

    // Second pass: build the value.
    let mut add = |element: Element<'_>| value.add(draft, element).ok_or(Error::Stopped);
    payload.value(limit, &mut add).map_err(|_| BAD_FORMAT)?;
    value.into_item().map_err(|_| BAD_FORMAT)
}

/// Returns the reason why a key of the type `name` is skipped.
pub fn lacks_type(name: &str) -> String {
    format!("this store lacks the type {name}")
}

/// What has become of a key in a snapshot.
pub(crate) enum LoadedKey {
    Stored,
    /// The key has expired or is empty.
    Absent,
    /// The store cannot hold the value of this key in this database, for this reason.
    Unsupported(Db, Bytes, String),
}

/// Reads the value of `key` from `snapshot` and stores it. If `holds` is set, expiry times are held
/// (see `held_expiry`), so nothing counts as expired.
///
/// # Errors
/// Returns the reason why the snapshot cannot be loaded.
pub(crate) fn load_key(
    draft: &mut Draft<'_>,
    snapshot: &mut Snapshot<impl BufRead>,
    key: &Key,
    holds: bool,
) -> Result<LoadedKey, String> {
    let hold = |ms: u64| if holds { held_ms(ms) } else { ms };
    let expires_ms = key.expires_ms.map(|ms| hold(ms).cast_signed());
    if expires_ms.is_some_and(|ms| ms < draft.now_ms()) {
        return Ok(LoadedKey::Absent);
    }
    let db = Db::try_from(key.db).ok().filter(|db| *db < DATABASES);
    let db = db.ok_or_else(|| format!("this store has {DATABASES} databases"))?;
    draft.select(db);
    let name = Bytes::copy_from_slice(key.name.as_ref().ok_or("its name is too long")?);
    let unsupported = |reason| Ok(LoadedKey::Unsupported(db, name.clone(), reason));
    let mut value = match ValueBuilder::empty(&key.value_type) {
        Ok(value) => value,
        Err(reason) => return unsupported(reason),
    };
    let limit = value.limit(draft);
    let mut add = |mut element: Element<'_>| {
        if let Element::Field(_, _, Some(ms)) = &mut element {
            *ms = hold(*ms);
        }
        value.add(draft, element).ok_or(DUPLICATE)
    };
    if !snapshot.value(limit, &mut add).map_err(|error| error.to_string())? {
        return unsupported(format!("an element has more than {limit} bytes"));
    }
    let item = value.into_item().map_err(|error| error.to_string())?;
    let Some(item) = item else { return Ok(LoadedKey::Absent) };
    match draft.put(&name, Item { expires_ms, ..item }) {
        Err(Reply::Error(reason)) => unsupported(reason.escape_ascii().to_string()),
        other => other.map(|()| LoadedKey::Stored).map_err(|reply| format!("{reply:?}")),
    }
}

/// The first pass over a payload. It charges for the work of both passes, and stops at the
/// transaction's limits.
struct SizeCheck<'d, 'a> {
    draft: &'d mut Draft<'a>,
    bytes: usize,
}

impl Visitor for SizeCheck<'_, '_> {
    fn element(&mut self, element: Element<'_>) -> Result<(), Error> {
        let mut bytes = ELEMENT_OVERHEAD_BYTES;
        element.for_each_string(|text| bytes += 2 + text.len());
        self.bytes += bytes;

        // If the value cannot fit in the transaction's effects, exhaust the budget to stop early.
        let fits = self.bytes <= self.draft.budget().effects_bytes;
        let work_bytes = if fits { 4 * BYTES_PER_ITEM + 2 * bytes } else { usize::MAX / 4 };
        self.draft.spend(work_bytes).map_err(|_| Error::Stopped)
    }

    /// Charges for decompressing `bytes` bytes. This also covers a stream's deleted entries, which
    /// take time to read but are never visited as elements.
    fn expanding(&mut self, bytes: usize) -> Result<(), Error> {
        self.draft.spend(32 * bytes).map_err(|_| Error::Stopped)
    }
}

/// A value that is being built from the elements of an RDB payload.
enum ValueBuilder {
    String(Bytes),
    Stream(Box<PartialStream>),
    Other(Box<CollectionBuilder>),
}

impl ValueBuilder {
    fn empty(value_type: &ValueType) -> Result<ValueBuilder, String> {
        Ok(match value_type {
            ValueType::Known(ItemType::String) => ValueBuilder::String(Bytes::new()),
            ValueType::Known(ItemType::Stream) => ValueBuilder::Stream(Box::default()),
            ValueType::Known(other) => ValueBuilder::Other(CollectionBuilder::new(*other).into()),
            ValueType::Other(name) => return Err(lacks_type(name)),
        })
    }

    /// Returns the maximum size of one element of this value.
    fn limit(&self, draft: &Draft<'_>) -> usize {
        if matches!(self, ValueBuilder::String(_)) {
            draft.max_string_bytes()
        } else {
            draft.max_element_bytes()
        }
    }

    /// Adds an element. Returns `false` if it or an earlier one is a duplicate or does not fit the
    /// value's type. [`ValueBuilder::into_item`] reports those that are not detected here.
    fn add(&mut self, draft: &Draft<'_>, element: Element<'_>) -> bool {
        match (self, element) {
            (ValueBuilder::String(value), Element::Member(bytes)) => {
                *value = Bytes::copy_from_slice(bytes);
            }
            (ValueBuilder::Other(builder), Element::Field(name, value, Some(expires_ms))) => {
                let last_ms = expires_ms.min(MAX_EXPIRY_MS.cast_unsigned()).cast_signed();
                return last_ms <= draft.now_ms()
                    || builder.add(Element::Field(
                        name,
                        value,
                        Some(draft.deadline_after(last_ms)),
                    ));
            }
            (ValueBuilder::Other(builder), _) => return builder.add(element),
            (ValueBuilder::Stream(stream), _) => {
                return stream.add(element, draft.now_ms().cast_unsigned());
            }
            _ => return false,
        }
        true
    }

    /// Returns the item, or `None` for an empty collection.
    fn into_item(self) -> Result<Option<Item>, Error> {
        let (item_type, collection) = match self {
            ValueBuilder::String(value) => return Ok(Some(Item::new(ItemType::String, value))),
            ValueBuilder::Other(builder) => {
                let typed = builder.finish().ok_or(DUPLICATE)?;
                (typed.item_type(), typed.into_collection())
            }
            ValueBuilder::Stream(partial) => (ItemType::Stream, partial.stream.into_collection()),
        };
        Ok((!collection.is_empty()).then(|| Item::from_collection(item_type, collection)))
    }
}

/// A partly restored stream, with the most recently added group and consumer.
#[derive(Default)]
struct PartialStream {
    stream: Stream,
    group: Option<Group>,
    consumer: Option<Consumer>,
}

impl PartialStream {
    /// Like [`ValueBuilder::add`]. Timestamps in the future are clamped to `now_ms`.
    fn add(&mut self, element: Element<'_>, now_ms: u64) -> bool {
        let stream = &mut self.stream;
        match (element, &mut self.group, &self.consumer) {
            (Element::Released { group: name, id, deliveries, order }, Some(group), _) => {
                stream.index_deliveries(name, group);
                stream.restore_released(group, id, deliveries, order);
            }
            (Element::Receipt(receipt), ..) => stream.store_receipt(receipt),
            (Element::Idempotency(state), ..) => stream.set_idempotency(state),
            (Element::Entry(id, fields), ..) => stream.add(id, fields),
            (Element::Group { name, last_id, entries_read }, ..)
                if stream.group(name).is_none() =>
            {
                stream.add_group(name, last_id, entries_read);
                self.group = stream.group(name);
            }
            (Element::Consumer { name, seen_ms, active_ms, .. }, Some(group), _)
                if stream.consumer(group, name).is_none() =>
            {
                let mut consumer = stream.touch_consumer(group, name, seen_ms.min(now_ms));
                consumer.active_ms = active_ms.map(|ms| ms.min(now_ms));
                stream.store_consumer(group, name, &consumer);
                self.consumer = Some(consumer);
            }
            (
                Element::Pending { id, delivered_ms, deliveries, .. },
                Some(group),
                Some(consumer),
            ) => {
                let pending = consumer.pending(id, delivered_ms.min(now_ms), deliveries);
                stream.store_pending(group, &pending);
            }
            (Element::Past { last_id, entries_added, max_deleted_id }, ..) => {
                stream.set_history(last_id, entries_added, max_deleted_id);
            }
            _ => return false,
        }
        true
    }
}
