//! A reply that has the old string of its first changed key, as that of `GETDEL` does.
//!
//! Every server has that string. So from format 5 on, the log has only a *reference* in its place:
//!
//! ```text
//! reply  255 offset:u32 rest      the binary form, without the string's bytes at that offset
//! ```
//!
//! A session shares the item. Checkpoints and digests have the whole reply.
//!
//! **Invariant.** Such effects have a guard and no flush. So before their changes, the key has the very
//! string that the leader has left out.

use bytes::{Buf, Bytes};
use model::transaction::Reply;

use crate::keystore::items::Item;

/// No reply has this code.
const CODE: u8 = 255;
const HEAD_BYTES: usize = 5;

/// A reply with a reference, and the item that it refers to.
pub(crate) struct ReferringReply {
    before: Bytes,
    item: Item,
    after: Bytes,
}

impl ReferringReply {
    /// A shorter string is logged.
    pub(crate) const LEAST_BYTES: usize = 512;

    /// Appends the binary form of a reply, with a reference if it has the string of `item`.
    pub(crate) fn encode(reply: &Reply, item: &Item, out: &mut Vec<u8>) {
        let (start, string, mut offset) = (out.len(), item.view().string(), None);
        reply.encode_with(out, &mut |value, out| match offset.is_none()
            && value.len() >= Self::LEAST_BYTES
            && string.equals(value)
        {
            true => offset = Some((out.len() - start) as u32),
            false => out.extend_from_slice(value),
        });
        if let Some(offset) = offset {
            out.splice(start..start, [CODE].into_iter().chain(offset.to_le_bytes()));
        }
    }

    /// Whether the reply of an entry has a reference.
    #[inline]
    pub(crate) fn is(logged: &[u8]) -> bool {
        logged.first() == Some(&CODE)
    }

    /// `None` if the bytes are invalid.
    pub(crate) fn decode(logged: &[u8], item: &Item) -> Option<Self> {
        let (&[_, offset @ ..], rest) = logged.split_first_chunk::<HEAD_BYTES>()?;
        let (before, after) = rest.split_at_checked(u32::from_le_bytes(offset) as usize)?;
        let [before, after] = [before, after].map(Bytes::copy_from_slice);
        Some(ReferringReply { before, item: item.clone(), after })
    }

    /// The length of its whole binary form.
    pub(super) fn len(&self) -> usize {
        self.before.len() + self.item.view().string().len() + self.after.len()
    }

    /// Its whole binary form. A string in one piece is shared.
    pub(crate) fn whole(&self) -> impl Buf + use<> {
        let view = self.item.view();
        let string = match view.tree {
            Some(_) => view.string().whole().into_owned().into(),
            None => self.item.share_value(),
        };
        self.before.clone().chain(string).chain(self.after.clone())
    }
}

impl std::fmt::Debug for ReferringReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReferringReply").field("len", &self.len()).finish_non_exhaustive()
    }
}
