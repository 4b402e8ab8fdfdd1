//! Builds a [`PackedReply`], one element at a time.

use super::packed_reply::{PackedReply, ReplyPart, ReplyParts};
use super::reply::Reply;

/// The initial capacity of a [`ReplyBuilder`], which is enough for most replies.
const FIRST_CAPACITY: usize = 512;

/// Collects the elements of a [`PackedReply`]. Commands add elements with
/// [`Draft::append`](super::Draft::append), which charges the transaction's budget.
#[derive(Default, Debug)]
pub struct ReplyBuilder {
    encoded: Vec<u8>,
    /// The number of elements, not counting those of nested aggregates.
    len: usize,
    /// The number of elements that are still needed to complete the nested aggregates.
    missing: usize,
    bytes: usize,
}

impl ReplyBuilder {
    /// Appends a part. The start of a nested aggregate must be followed by all of its elements.
    #[inline(always)]
    pub fn push(&mut self, part: ReplyPart<'_>) {
        if self.encoded.capacity() == 0 {
            self.encoded = Vec::with_capacity(FIRST_CAPACITY);
        }
        match self.missing {
            0 => self.len += 1,
            _ => self.missing -= 1,
        }
        self.missing += part.elements();
        self.bytes += part.bytes();
        match part {
            // A short bulk string is the most common part. Write its type code and one-byte length
            // directly, because `encode` would check the buffer's capacity several times.
            ReplyPart::Bulk(bytes) if bytes.len() < 0x80 => {
                self.encoded.extend_from_slice(&[6, bytes.len() as u8]);
                self.encoded.extend_from_slice(bytes);
            }
            _ => part.encode(&mut self.encoded),
        }
    }

    /// Returns the number of elements, not counting those of nested aggregates.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no element has been added.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns an upper bound on the size of the elements in any encoding.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an array of the elements.
    pub fn into_array(self) -> Reply {
        self.finish(ReplyPart::Array)
    }

    /// Returns a set of the elements.
    pub fn into_set(self) -> Reply {
        self.finish(ReplyPart::Set)
    }

    /// Returns a map whose names and values are the elements, in alternation.
    pub fn into_map(self) -> Reply {
        self.finish(|len| ReplyPart::Map(len / 2))
    }

    fn finish(self, head: fn(usize) -> ReplyPart<'static>) -> Reply {
        let head = head(self.len);
        assert!(self.missing == 0 && head.elements() == self.len, "a reply lacks elements");
        if self.is_empty() {
            return Reply::from_parts(head, &mut ReplyParts(&[]));
        }
        Reply::Packed(Box::new(PackedReply::new(head, self.encoded.into(), self.bytes)))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::limits::MAX_REPLY_DEPTH;

    fn any_reply() -> impl Strategy<Value = Reply> {
        let text = || vec(any::<u8>(), 0..200).prop_map(Bytes::from);
        let scalar = prop_oneof![
            prop_oneof![Just(Reply::OK), Just(Reply::Nil), Just(Reply::NilArray)],
            any::<bool>().prop_map(Reply::Boolean),
            any::<i64>().prop_map(Reply::Integer),
            text().prop_map(Reply::Bulk),
            text().prop_map(Reply::Status),
            text().prop_map(Reply::Error),
            text().prop_map(Reply::Double),
            text().prop_map(Reply::Text),
        ];
        scalar.prop_recursive(3, 20, 4, |inner| {
            prop_oneof![
                vec(inner.clone(), 0..4).prop_map(Reply::Array),
                vec(inner.clone(), 0..4).prop_map(Reply::Set),
                vec((inner.clone(), inner), 0..3).prop_map(Reply::Map),
            ]
        })
    }

    fn encoded(reply: &Reply) -> Vec<u8> {
        let mut out = Vec::new();
        reply.encode(&mut out);
        out
    }

    proptest! {
        #[test]
        fn packed_reply_matches_the_tree_of_its_elements(elements in vec(any_reply(), 0..5)) {
            let mut builder = ReplyBuilder::default();
            for element in &elements {
                ReplyParts(&encoded(element)).for_each(|part| builder.push(part));
            }
            let tree = Reply::Array(elements);
            let bytes = encoded(&tree);
            let decoded = Reply::Packed(Box::new(PackedReply::decode(&bytes).unwrap()));
            for packed in [builder.into_array(), decoded] {
                prop_assert_eq!((packed.bytes(), &encoded(&packed)), (tree.bytes(), &bytes));
                prop_assert_eq!(&packed, &tree);
                prop_assert_ne!(&packed, &Reply::Array(vec![tree.clone()]));
            }
            prop_assert!(PackedReply::decode(&bytes[..bytes.len() - 1]).is_none());
            prop_assert!(PackedReply::decode(&[&bytes[..], &[1]].concat()).is_none());
        }
    }

    #[test]
    fn packed_and_unpacked_decoding_have_the_same_depth_limit() {
        for depth in MAX_REPLY_DEPTH..MAX_REPLY_DEPTH + 6 {
            let bytes = [[11, 1].repeat(depth), vec![1]].concat();
            assert_eq!(PackedReply::decode(&bytes).is_some(), Reply::decode(&bytes).is_some());
        }
    }
}
