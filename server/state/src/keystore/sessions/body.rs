//! The stored form of a transaction's reply in the [session table](super), which keeps replies so
//! that a retried write gets the same reply without being applied again.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use collections::packing::{put_bytes, take_bytes, take_u8};
use model::item::Db;
use model::transaction::Reply;

use crate::keystore::items::{Item, ItemRef};

/// The maximum length of a reply that is stored without an allocation. Most replies are numbers.
const MAX_INLINE_BYTES: usize = 22;

/// An encoded transaction reply. The variants differ only in how the bytes are stored.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    /// A reply of at most [`MAX_INLINE_BYTES`] bytes, stored inline.
    Short { length: u8, bytes: [u8; MAX_INLINE_BYTES] },
    /// A longer reply, which frozen keystores share.
    Long(Arc<[u8]>),
    /// The reply of a transaction that spans several log entries. It may be too long to copy in one
    /// turn of the server's loop, so it stays in the buffer in which it was collected.
    Collected(Arc<Bytes>),
    /// A reply that shares a long string with an item instead of copying it.
    Referring(Arc<ReferringReply>),
}

impl Body {
    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Body::Short { length, .. } => usize::from(*length),
            Body::Long(bytes) => bytes.len(),
            Body::Collected(bytes) => bytes.len(),
            Body::Referring(reply) => reply.len(),
        }
    }

    /// Appends the reply's bytes to `out`.
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        match self {
            Body::Short { bytes, .. } => out.put_slice(&bytes[..self.len()]),
            Body::Long(bytes) => out.put_slice(bytes),
            Body::Collected(bytes) => out.put_slice(bytes),
            Body::Referring(reply) => out.put(reply.to_buf()),
        }
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        match self {
            Body::Short { bytes, .. } => Bytes::copy_from_slice(&bytes[..self.len()]),
            Body::Long(bytes) => Bytes::from_owner(Arc::clone(bytes)),
            Body::Collected(bytes) => Bytes::clone(bytes),
            Body::Referring(reply) => reply.to_buf().copy_to_bytes(reply.len()),
        }
    }
}

impl From<&[u8]> for Body {
    #[inline]
    fn from(reply: &[u8]) -> Self {
        let mut bytes = [0; MAX_INLINE_BYTES];
        let Some(used) = bytes.get_mut(..reply.len()) else { return Body::Long(reply.into()) };
        used.copy_from_slice(reply);
        Body::Short { length: reply.len() as u8, bytes }
    }
}

impl From<Vec<u8>> for Body {
    fn from(reply: Vec<u8>) -> Self {
        Body::Collected(Arc::new(reply.into()))
    }
}

impl PartialEq for Body {
    fn eq(&self, other: &Body) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}

impl Eq for Body {}

// Replies that contain the old string of the first changed key, such as the reply to `GETDEL`.
//
// Every server already has that string, so from format 5 on the log stores only a *reference* to
// it:
//
// ```text
// reply  255 offset:u32 rest      the binary form, without the string's bytes at that offset
//        254 db:u8 key:bytes offset:u32 rest
// ```
//
// The second form, available from format 7 on, names the key. It is used for a `GET` that precedes
// a write in the same pipeline.
//
// The session keeps a shared pointer to the item. Checkpoints and digests use the full reply.
//
// **Invariant.** A transaction with such a reply contains no flush, and its log entry has a guard,
// so it is applied only to the state on which the leader ran it. Just before the transaction is
// applied, the key therefore holds exactly the string that the leader omitted.

/// The first byte of a reply with a reference. No ordinary reply begins with either code.
const CODE: u8 = 255;
const CODE_WITH_KEY: u8 = 254;

/// A reply with a reference, and the item that it refers to.
pub(crate) struct ReferringReply {
    before: Bytes,
    item: Item,
    after: Bytes,
}

impl ReferringReply {
    /// The minimum length of a string that is replaced by a reference. A shorter string is logged
    /// in full.
    pub(crate) const MIN_STRING_BYTES: usize = 512;

    /// Appends the encoded `reply`, replacing the string of `item` with a reference if the reply
    /// contains it. If the item's database is given as `db`, the reference also names the item's
    /// key.
    pub(crate) fn encode(reply: &Reply, item: ItemRef<'_>, db: Option<u8>, out: &mut Vec<u8>) {
        let start = out.len();
        let string = item.view().string();

        // Omit the first value that equals the item's string, and remember where it belongs.
        let mut offset = None;
        reply.encode_with(out, &mut |value, out| match offset.is_none()
            && value.len() >= Self::MIN_STRING_BYTES
            && string.equals(value)
        {
            true => offset = Some((out.len() - start) as u32),
            false => out.extend_from_slice(value),
        });

        // If a value was omitted, insert the reference in front of the reply.
        if let Some(offset) = offset {
            let mut head = db.map_or(vec![CODE], |db| vec![CODE_WITH_KEY, db]);
            db.into_iter().for_each(|_| put_bytes(item.key(), &mut head));
            out.splice(start..start, head.into_iter().chain(offset.to_le_bytes()));
        }
    }

    /// Returns whether a logged reply contains a reference.
    #[inline]
    pub(crate) fn has_reference(logged: &[u8]) -> bool {
        logged.first().is_some_and(|code| *code >= CODE_WITH_KEY)
    }

    /// Returns the database and key that a logged reply's reference names, or `None` if it names no
    /// key.
    pub(crate) fn key_in(logged: &[u8]) -> Option<(Db, &[u8])> {
        let [CODE_WITH_KEY, db, rest @ ..] = logged else { return None };
        Some(((*db).into(), take_bytes(&mut { rest })?))
    }

    /// Decodes a logged reply whose reference points to `item`. Returns `None` if the bytes are
    /// invalid.
    pub(crate) fn decode(mut logged: &[u8], item: ItemRef<'_>) -> Option<Self> {
        if take_u8(&mut logged)? == CODE_WITH_KEY {
            take_u8(&mut logged).and_then(|_| take_bytes(&mut logged))?;
        }
        let (&offset, rest) = logged.split_first_chunk()?;
        let (before, after) = rest.split_at_checked(u32::from_le_bytes(offset) as usize)?;
        let [before, after] = [before, after].map(Bytes::copy_from_slice);
        Some(ReferringReply { before, item: item.to_item(), after })
    }

    /// Returns the length of the encoded reply, including the string.
    pub(super) fn len(&self) -> usize {
        self.before.len() + self.item.borrowed().view().string().len() + self.after.len()
    }

    /// Returns the encoded reply, including the string. A contiguous string is shared instead of
    /// copied.
    pub(crate) fn to_buf(&self) -> impl Buf + use<> {
        let view = self.item.borrowed().view();
        let string = match view.tree {
            Some(_) => view.string().full_slice().into_owned().into(),
            None => self.item.borrowed().share_value(),
        };
        self.before.clone().chain(string).chain(self.after.clone())
    }
}

impl std::fmt::Debug for ReferringReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReferringReply").field("len", &self.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_round_trips_short_and_long_replies() {
        for length in 0..2 * MAX_INLINE_BYTES as u8 {
            let reply: Vec<u8> = (1..=length).collect();
            assert_eq!(Body::from(&reply[..]).to_bytes(), reply);
        }
    }
}
