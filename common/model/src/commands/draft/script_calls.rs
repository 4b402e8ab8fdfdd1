//! Records the commands called by a transaction's scripts, for `MONITOR` and for the audit of
//! `store shards spread`.
//!
//! Scripts run on the leader, but monitors are attached to the client's node. While that node has a
//! monitor or runs an audit, it requests the array `[calls, reply]` and unwraps it.
//!
//! The calls start with a marker, by which the node tells this array from a plain reply that also
//! has two elements.
//!
//! After the marker, each call consists of its database number (one byte) and a length-prefixed
//! block, which contains the call's length-prefixed arguments.

use bytes::Bytes;
use collections::packing::{put_bytes, take_bytes, take_u8};

use super::reply::Reply;

/// Longer arguments are truncated.
const MAX_ARGUMENT_BYTES: usize = 1024;

/// Recording stops once the calls reach this size, because they are part of the reply, which is
/// stored in the log.
const SOFT_LIMIT_BYTES: usize = 16 * 1024;

/// The commands that a transaction's scripts have called, recorded for `MONITOR` and audits.
#[derive(Default, Debug)]
pub struct ScriptCalls {
    encoded: Vec<u8>,
    /// The number of omitted calls, and the database of the first omitted call.
    omitted: Option<(u64, u8)>,
}

impl ScriptCalls {
    /// The marker at the start of the encoded calls.
    pub const MARKER: &[u8] = b"\xff\0calls of scripts\0\xff";

    /// An upper bound on the number of bytes that the calls add to a reply.
    pub(crate) const MAX_BYTES: usize = SOFT_LIMIT_BYTES + 2 * MAX_ARGUMENT_BYTES;

    /// Records one call. Arguments and calls that exceed the size limits are summarized by a note
    /// such as `... (3 more arguments)`.
    #[cold]
    pub(crate) fn add(&mut self, db: u8, args: &[Bytes]) {
        if self.encoded.len() >= SOFT_LIMIT_BYTES {
            self.omitted.get_or_insert((0, db)).0 += 1;
            return;
        }
        let mut packed = Vec::new();
        for (at, arg) in args.iter().enumerate() {
            if self.encoded.len() + packed.len() >= SOFT_LIMIT_BYTES {
                put_bytes(
                    format!("... ({} more arguments)", args.len() - at).as_bytes(),
                    &mut packed,
                );
                break;
            }
            match arg.split_at_checked(MAX_ARGUMENT_BYTES) {
                None | Some((_, [])) => put_bytes(arg, &mut packed),
                Some((shown, rest)) => {
                    let note = format!("... ({} more bytes)", rest.len());
                    put_bytes(&[shown, note.as_bytes()].concat(), &mut packed);
                }
            }
        }
        self.push(db, &packed);
    }

    /// Returns whether a recorded argument is truncated, or is the note on omitted arguments.
    pub(crate) fn is_abridged(arg: &[u8]) -> bool {
        arg.len() > MAX_ARGUMENT_BYTES || arg.ends_with(b" more arguments)")
    }

    fn push(&mut self, db: u8, packed: &[u8]) {
        self.encoded.push(db);
        put_bytes(packed, &mut self.encoded);
    }

    /// Wraps `reply` in the array `[calls, reply]`.
    pub(crate) fn wrap_reply(mut self, reply: Reply) -> Reply {
        if let Some((count, db)) = self.omitted {
            let mut packed = Vec::new();
            put_bytes(format!("... ({count} more calls)").as_bytes(), &mut packed);
            self.push(db, &packed);
        }
        Reply::Array(vec![Reply::Bulk([Self::MARKER, &self.encoded].concat().into()), reply])
    }

    /// Decodes the first element of a `[calls, reply]` array into the database and arguments of
    /// each call.
    pub fn decode(bytes: &[u8]) -> impl Iterator<Item = (u8, Vec<&[u8]>)> {
        let mut rest = bytes.strip_prefix(Self::MARKER).unwrap_or_default();
        std::iter::from_fn(move || {
            let db = take_u8(&mut rest)?;
            let mut packed = take_bytes(&mut rest)?;
            Some((db, std::iter::from_fn(|| take_bytes(&mut packed)).collect()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_truncated_with_notes_on_omissions() {
        let mut calls = ScriptCalls::default();
        let words = vec![Bytes::from(vec![0; MAX_ARGUMENT_BYTES + 5]); 20];
        (0..4).for_each(|db| calls.add(db, &words));
        let reply = calls.wrap_reply(Reply::Nil);
        assert!(reply.bytes() < ScriptCalls::MAX_BYTES);
        let Reply::Array(parts) = reply else { panic!("no array") };
        let Reply::Bulk(encoded) = &parts[0] else { panic!("no calls") };
        let calls = Vec::from_iter(ScriptCalls::decode(encoded));
        assert!(calls[0].1[0].ends_with(b"\0... (5 more bytes)"));
        assert_eq!(calls[0].1[16], b"... (4 more arguments)");
        assert_eq!(calls[1..], [(1, vec![&b"... (3 more calls)"[..]])]);
    }
}
