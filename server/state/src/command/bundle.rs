//! The transactions of a batch share one entry, a *bundle*. It has one stamp, one id and one guard.
//!
//! ```text
//! bundle  has_guard:u8 [guard:u64] member, at least one
//! member  distance:number reply:bytes changes:bytes
//! ```
//!
//! A member's number in its session is that of the entry plus its distance.
//!
//! **Invariant.** A bundle does what its members would do as consecutive entries, except that they
//! have one index. Each is applied, skipped or outdated by itself. So a batch that is sent again may be
//! bundled in another way.

use bytes::{Buf, BufMut};
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};
use model::transaction::Effects;

use super::{Action, Command, RequestId};

/// See the top of this file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bundle<'a> {
    guard: Option<u64>,
    members: &'a [u8],
}

impl<'a> Bundle<'a> {
    #[inline]
    fn take_member(&mut self) -> Option<(u64, Effects<'a>)> {
        let distance = take_number(&mut self.members)?;
        let reply = take_bytes(&mut self.members)?;
        let changes = take_bytes(&mut self.members)?;
        Some((distance, Effects { guard: self.guard, flushes: 0, reply, changes }))
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.guard.is_some().into());
        self.guard.into_iter().for_each(|guard| out.put_u64_le(guard));
        out.put_slice(self.members);
    }

    #[inline(never)]
    pub(super) fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let guard = match take_u8(&mut bytes)? {
            0 => None,
            1 => Some(bytes.try_get_u64_le().ok()?),
            _ => return None,
        };
        let bundle = Bundle { guard, members: bytes };
        let mut rest = bundle;
        loop {
            let (_, effects) = rest.take_member()?;
            if effects.sized().map(|(_, length)| length).sum::<usize>() != effects.changes.len() {
                return None;
            }
            if rest.members.is_empty() {
                return Some(bundle);
            }
        }
    }
}

impl<'a> Command<'a> {
    /// The commands that it stands for: those of its bundle, or else itself.
    #[inline]
    pub fn members(&self) -> impl Iterator<Item = Command<'a>> + use<'a> {
        let mut rest = Some(*self);
        std::iter::from_fn(move || {
            let whole = rest.as_mut()?;
            let Action::Bundle(bundle) = &mut whole.action else { return rest.take() };
            let (distance, effects) = bundle.take_member()?;
            let id =
                whole.id.map(|id| RequestId { sequence: id.sequence.wrapping_add(distance), ..id });
            Some(Command { id, action: Action::Effects(effects), ..*whole })
        })
    }
}

/// Collects the members of a bundle.
#[derive(Default, Debug)]
pub struct BundleBuilder {
    guard: Option<u64>,
    members: Vec<u8>,
}

impl BundleBuilder {
    /// Adds effects without flushes. All must have the same guard, and the first the distance 0.
    #[inline]
    pub fn add(&mut self, distance: usize, effects: &Effects<'_>) {
        self.guard = effects.guard;
        put_number(distance as u64, &mut self.members);
        put_bytes(effects.reply, &mut self.members);
        put_bytes(effects.changes, &mut self.members);
    }

    /// The most bytes of its action.
    pub fn encoded_bytes(&self) -> usize {
        Effects::default().encoded_bytes() + self.members.len()
    }

    /// The action of the entry. A single member needs no bundle.
    pub fn action(&self) -> Action<'_> {
        let bundle = Bundle { guard: self.guard, members: &self.members };
        let mut rest = bundle;
        match rest.take_member() {
            Some((_, only)) if rest.members.is_empty() => Action::Effects(only),
            _ => Action::Bundle(bundle),
        }
    }

    /// Begins the next bundle.
    pub fn clear(&mut self) {
        self.members.clear();
    }
}

#[cfg(test)]
mod tests {
    use model::operation::Stamp;

    use super::*;

    #[test]
    fn a_bundle_keeps_its_bytes_and_yields_its_members() {
        let removal = Effects { guard: Some(3), flushes: 0, reply: b"r", changes: b"\0\0\x01k" };
        let command = |version, sequence, action| {
            let id = RequestId { session: 1, sequence, done_below: 5 };
            Command::new(Stamp { version, ..Stamp::from(7) }, Some(id), action)
        };
        let mut builder = BundleBuilder::default();
        builder.add(0, &removal);
        assert_eq!(builder.action(), Action::Effects(removal));
        builder.add(2, &removal);
        let [older, mut bytes] = [4, 5].map(|version| {
            let mut bytes = Vec::new();
            command(version, 7, builder.action()).encode(&mut bytes);
            bytes
        });
        let expected = b"\x28\x01\x03\0\0\0\0\0\0\0\0\x01r\x04\0\0\x01k\x02\x01r\x04\0\0\x01k";
        assert_eq!(&bytes[29..], expected);
        let members = Vec::from_iter(Command::decode(&bytes).unwrap().members());
        assert_eq!(members, [7, 9].map(|sequence| command(5, sequence, Action::Effects(removal))));

        assert!(Command::decode(&older).is_err());
        let whole = (0..bytes.len()).filter(|end| Command::decode(&bytes[..*end]).is_ok());
        assert_eq!(Vec::from_iter(whole), [47], "only the end of the first member");
        bytes[51] = 0xff;
        assert!(Command::decode(&bytes).is_err(), "an unknown change");
    }
}
