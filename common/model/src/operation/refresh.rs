//! Memcached's meta command `mg`, when it uses flags that modify the item. If several clients read
//! an item that needs refreshing, only one of them is told to compute the new value. That client
//! *wins*.
//!
//! | option | effect |
//! | --- | --- |
//! | `exptime` | sets the item's expiry time |
//! | `vivify` | creates a missing item, empty and with this expiry time, and the client wins |
//! | `recache` | the client wins if the item expires earlier than this |
//! | none | the client wins if the item is stale |
//!
//! Once a client has won, no other client wins until a new value is stored. The outcome is `Won`,
//! `Found` or `NotFound`, and the reply contains the item.
//!
//! ```text
//! refresh  code:u8 options:u8 [exptime:i64] [vivify:i64] [recache:i64] [cas:u64] key
//! ```
//!
//! Bits 0 to 3 of `options` indicate which of the four optional fields are present.

use bytes::BufMut;

use super::Description;
use super::change::{Change, NewValue, deadline_ms};
use super::codec::{self, Input, OperationError};
use super::outcome::Outcome;
use crate::item::{ItemView, Marks, Stamp};

pub(super) const CODE: u8 = 17;

/// A read of an item that may tell the client to compute a new value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refresh<B> {
    /// The key of the item to read.
    pub key: B,
    /// The item's new expiry time. This field, `vivify` and `recache` are interpreted by
    /// [`deadline_ms`].
    pub exptime: Option<i64>,
    /// If set, a missing item is created with an empty value and this expiry time.
    pub vivify: Option<i64>,
    /// The client wins if the item expires earlier than this.
    pub recache: Option<i64>,
    /// The CAS token for an item that `vivify` creates.
    pub cas: Option<u64>,
}

impl<B: AsRef<[u8]>> Refresh<B> {
    /// Creates a read without options, which wins only if the item is stale.
    pub fn of(key: B) -> Self {
        Refresh { key, exptime: None, vivify: None, recache: None, cas: None }
    }

    fn options(&self) -> [Option<u64>; 4] {
        let times = [self.exptime, self.vivify, self.recache];
        let [exptime, vivify, recache] = times.map(|time| time.map(i64::cast_unsigned));
        [exptime, vivify, recache, self.cas]
    }

    pub(super) fn describe(&self) -> Description<'_> {
        let key = Some(self.key.as_ref());
        let exptime = self.exptime;
        Description { name: "refresh", key, exptime, ..Description::default() }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(CODE);
        codec::put_options(self.options(), 0, out);
        codec::put_key(&self.key, out);
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        1 + codec::options_bytes(self.options()) + codec::key_bytes(&self.key)
    }

    pub(super) fn decode<I: Input<Slice = B>>(input: &mut I) -> Result<Self, OperationError> {
        let ([exptime, vivify, recache, cas], 0) = codec::options(input)? else {
            return Err(OperationError::Options);
        };
        let [exptime, vivify, recache] =
            [exptime, vivify, recache].map(|time| time.map(u64::cast_signed));
        Ok(Refresh { key: codec::key(input)?, exptime, vivify, recache, cas })
    }

    /// Applies the read to `old`, and returns the resulting change and whether the client has won.
    pub fn apply(&self, old: Option<ItemView<'_>>, stamp: Stamp) -> (Change<'static>, Outcome) {
        let Some(old) = old else {
            let Some(exptime) = self.vivify else { return (Change::Keep, Outcome::NotFound) };
            let marks = Marks { stale: false, claimed: true };
            let deadline_ms = deadline_ms(exptime, stamp);
            let value = NewValue::Whole(b"");
            let create = Change::Put { flags: 0, deadline_ms, marks, cas: self.cas, value };
            return (create, Outcome::Won);
        };
        let expires_soon = self.recache.is_some_and(|exptime| {
            old.deadline_ms != 0 && old.deadline_ms < deadline_ms(exptime, stamp)
        });
        let wins = !old.marks.claimed && (old.marks.stale || expires_soon);
        let marks = Marks { claimed: old.marks.claimed || wins, ..old.marks };
        let new_deadline_ms =
            self.exptime.map_or(old.deadline_ms, |exptime| deadline_ms(exptime, stamp));
        let change = match (new_deadline_ms, marks) == (old.deadline_ms, old.marks) {
            true => Change::Keep,
            false => Change::Mark { deadline_ms: new_deadline_ms, marks },
        };
        (change, if wins { Outcome::Won } else { Outcome::Found })
    }
}
