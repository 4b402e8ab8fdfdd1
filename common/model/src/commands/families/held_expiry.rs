//! Postpones expiry while the cluster replicates from a Redis server.
//!
//! A replica must not expire keys itself, because a TTL renewal may be in flight, and the primary
//! sends a deletion when the time comes. While it replicates, the cluster therefore
//! [holds](held_ms) each expiry time, which means that it adds 557 years to the time. Held times
//! keep their order, and they stay with a key when it is renamed.
//!
//! When replication ends, `expiry.release KEY...` subtracts those years from the expiry times of
//! the keys and their fields. That command is idempotent.

use std::ops::Range;

use bytes::Bytes;
use collections::types::{FieldDeadlines, Hash};

use super::expiry;
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::spec::{ALL_KEYS, INTERNAL, Spec};
use crate::item::ItemType;

pub(crate) const COMMANDS: &[Spec] =
    &[Spec::write(RELEASE_EXPIRIES, -2, ALL_KEYS, release).with(INTERNAL)];

/// The name of the internal command that restores held expiry times.
pub const RELEASE_EXPIRIES: &str = "expiry.release";

/// The range of Unix milliseconds that represents held expiry times.
const HELD_MS: Range<u64> = 1 << 44..1 << 45;

/// The margin between a held time and the ends of `HELD_MS`, which allows for corrections to the
/// cluster's clock.
const MARGIN_MS: u64 = 1 << 36;

/// Returns the held form of an expiry time. A time after the year 2525 is not held, but only moved
/// past the range of held times.
pub fn held_ms(unix_ms: u64) -> u64 {
    match unix_ms < HELD_MS.start - MARGIN_MS {
        true => HELD_MS.start + unix_ms.max(MARGIN_MS),
        false => unix_ms.max(HELD_MS.end + MARGIN_MS),
    }
}

/// Returns the original expiry time if `unix_ms` is a held time.
fn released_ms(unix_ms: i64) -> Option<i64> {
    HELD_MS.contains(&unix_ms.cast_unsigned()).then(|| unix_ms - HELD_MS.start.cast_signed())
}

fn release(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    for key in &args[1..] {
        draft.spend(0)?;
        let Some(item) = draft.peek(key) else { continue };
        let fields = item.tree.as_deref().filter(|_| item.item_type == ItemType::Hash);
        if fields.and_then(FieldDeadlines::of_journaled).is_some() {
            release_fields(draft, key)?;
        }
        if let Some(expires_ms) = item.expires_ms.and_then(released_ms) {
            expiry::set(draft, key, expires_ms);
        }
    }
    Ok(Reply::OK)
}

fn release_fields(draft: &mut Draft<'_>, key: &Bytes) -> Result<(), Reply> {
    let original = draft.open::<Hash>(key)?;
    let mut hash = draft.open::<Hash>(key)?;
    for (name, _) in original.fields() {
        draft.spend(original.lookup_cost() + 4 * name.len())?;
        let last_ms = original.deadline_ms(name).and_then(|at_ms| draft.last_ms_before(at_ms));
        match last_ms.and_then(released_ms) {
            Some(last_ms) if last_ms <= draft.now_ms() => _ = hash.remove(name),
            Some(last_ms) => hash.set_deadline(name, Some(draft.deadline_after(last_ms))),
            None => {}
        }
    }
    draft.save(hash)
}
