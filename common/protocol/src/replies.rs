//! Replies on their way to a client.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use model::limits::SHARED_FROM_BYTES;
use model::response::{Hit, Refusal};

/// Replies on their way to a client: text, and between its lines the large values.
///
/// Large values are not copied. They are shared with whoever has them, usually the keystore. So a
/// client that reads slowly, or asks for the same value a thousand times, costs no memory for them,
/// until they are replaced there.
#[derive(Clone, Default, Debug)]
pub struct Replies {
    /// Everything but the large values. Replies are appended.
    pub text: BytesMut,
    /// The large values, each with its place: the number of text bytes before it, also counting
    /// those that have left.
    values: VecDeque<(usize, Bytes)>,
    /// Bytes of text that have left.
    taken: usize,
    value_bytes: usize,
    own_bytes: usize,
    /// `None` while the store has answered none of these requests with an error of its own.
    causes: Option<Box<Causes>>,
}

/// Why the store itself has answered with an error. The same text from a script has no cause.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorCause {
    /// The cluster could not answer. The reason says whether the request may have been executed.
    Refused(Refusal),
    /// The request has exceeded a limit, such as that of memory.
    Limit,
}

/// The causes of errors, each with the offset at which its reply begins.
#[derive(Clone, Default, Debug)]
struct Causes {
    by_offset: VecDeque<(usize, ErrorCause)>,
    /// These offsets also count so many bytes that have left.
    taken: usize,
}

/// Replies that another node has encoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Relayed {
    /// The bytes for the client.
    pub bytes: Bytes,
    /// As [`Replies::causes`]. `None` if that node has not sent them: see [`Protocol::relay`](crate::Protocol::relay).
    pub causes: Option<Vec<(usize, ErrorCause)>>,
}

impl From<Bytes> for Relayed {
    #[inline]
    fn from(bytes: Bytes) -> Self {
        Relayed { bytes, causes: None }
    }
}

/// A place in [`Replies`].
#[derive(Clone, Copy, Debug)]
pub struct Mark(usize, usize);

/// The memory that a shared value takes here.
const REFERENCE_BYTES: usize = 96;

/// After this much text, values from [`SHARED_THEN_FROM`] on are shared, too. So the answer to
/// thousands of keys takes little memory.
const MUCH_TEXT: usize = 64 * 1024;
const SHARED_THEN_FROM: usize = 256;

/// Shorter pieces are copied by [`Replies::append`].
const APPENDED_FROM: usize = 8 * 1024;

impl From<BytesMut> for Replies {
    #[inline]
    fn from(text: BytesMut) -> Self {
        Replies { text, ..Replies::default() }
    }
}

impl Replies {
    /// Appends a value that somebody else holds anyway.
    pub fn share(&mut self, value: Bytes) {
        if !value.is_empty() {
            self.value_bytes += value.len();
            self.own_bytes += REFERENCE_BYTES;
            self.values.push_back((self.taken + self.text.len(), value));
        }
    }

    /// Appends the value of an item.
    #[inline]
    pub(crate) fn put_value(&mut self, hit: Hit<'_>) {
        let value = hit.found.item.value;
        if hit.found.item.tree.is_some() {
            self.put_chunks(hit);
        } else if self.shares(value) {
            // A value from a slab is a copy, whose memory counts here.
            let value = (hit.share)();
            if value.is_unique() { self.append(value) } else { self.share(value) }
        } else {
            self.text.put_slice(value);
        }
    }

    /// Chunks are too small to be shared.
    #[inline(never)]
    fn put_chunks(&mut self, hit: Hit<'_>) {
        self.append(hit.found.item.string().whole().into_owned().into());
    }

    /// Appends a value in the reply to a transaction. If nothing else holds it, as with the result
    /// of a script, its memory counts here.
    #[inline]
    pub(crate) fn put_bulk(&mut self, value: &Bytes) {
        if !self.shares(value) {
            self.text.put_slice(value);
        } else if value.is_unique() {
            self.append(value.clone());
        } else {
            self.share(value.clone());
        }
    }

    #[inline]
    fn shares(&self, value: &[u8]) -> bool {
        value.len()
            >= if self.text.len() > MUCH_TEXT { SHARED_THEN_FROM } else { SHARED_FROM_BYTES }
    }

    /// Appends replies that came from another server.
    #[inline]
    pub fn append(&mut self, replies: Bytes) {
        if replies.len() < APPENDED_FROM {
            self.text.put(replies);
        } else {
            self.own_bytes += replies.len();
            self.share(replies);
        }
    }

    /// Appends replies that were encoded apart.
    pub fn join(&mut self, mut later: Replies) {
        later.causes().for_each(|(offset, cause)| self.add_cause(offset, cause));
        while later.has_remaining() {
            self.append(later.copy_to_bytes(later.chunk().len()));
        }
    }

    /// Notes the cause of the error that will begin `ahead` bytes after the current end.
    #[cold]
    pub(crate) fn add_cause(&mut self, ahead: usize, cause: ErrorCause) {
        let offset = self.len() + ahead;
        let causes = self.causes.get_or_insert_default();
        causes.by_offset.push_back((causes.taken + offset, cause));
    }

    /// The store's own errors among these replies in RESP, in order, each with its offset.
    pub fn causes(&self) -> impl Iterator<Item = (usize, ErrorCause)> {
        self.causes
            .iter()
            .flat_map(|it| it.by_offset.iter().map(|(offset, cause)| (offset - it.taken, *cause)))
    }

    /// The number of [causes](Replies::causes).
    #[inline]
    pub fn count_causes(&self) -> usize {
        self.causes.as_ref().map_or(0, |it| it.by_offset.len())
    }

    /// The cause of the reply at `offset`, if that is an error of the store.
    pub fn cause_at(&self, offset: usize) -> Option<ErrorCause> {
        let Causes { by_offset, taken } = self.causes.as_deref()?;
        let found = by_offset.binary_search_by_key(&(taken + offset), |(offset, _)| *offset);
        Some(by_offset[found.ok()?].1)
    }

    /// Forgets the causes within the next `count` bytes, which leave.
    #[inline]
    fn advance_causes(&mut self, count: usize) {
        if let Some(Causes { by_offset, taken }) = self.causes.as_deref_mut() {
            *taken += count;
            by_offset.drain(..by_offset.partition_point(|(offset, _)| *offset < *taken));
        }
    }

    /// The number of bytes for the client.
    #[inline]
    pub fn len(&self) -> usize {
        self.text.len() + self.value_bytes
    }

    /// Whether there is nothing for the client.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The approximate memory that the replies take, without values that others hold anyway.
    #[inline]
    pub fn own_bytes(&self) -> usize {
        self.text.len() + self.own_bytes
    }

    /// All bytes in one piece.
    pub fn into_text(self) -> BytesMut {
        if self.values.is_empty() {
            return self.text;
        }
        let mut text = BytesMut::with_capacity(self.len());
        text.put(self);
        text
    }

    /// Forgets everything, except the buffer of the text.
    #[inline]
    pub fn clear(&mut self) {
        self.text.clear();
        *self = Replies::from(std::mem::take(&mut self.text));
    }

    /// The current end, for [`Replies::reset`].
    #[inline]
    pub fn mark(&self) -> Mark {
        Mark(self.text.len(), self.values.len())
    }

    /// Drops everything behind `mark`. Nothing may have left since.
    pub fn reset(&mut self, Mark(text, values): Mark) {
        self.text.truncate(text);
        for (_, value) in self.values.drain(values..) {
            self.value_bytes -= value.len();
            self.own_bytes -= REFERENCE_BYTES;
        }
        let length = self.len();
        if let Some(Causes { by_offset, taken }) = self.causes.as_deref_mut() {
            by_offset.retain(|(offset, _)| *offset < *taken + length);
        }
    }

    /// All pieces, in order. Some may be empty.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut from = 0;
        let last = self.values.back().map_or(0, |(place, _)| place - self.taken);
        let values = self.values.iter().flat_map(move |(place, value)| {
            let to = place - self.taken;
            [&self.text[std::mem::replace(&mut from, to)..to], &value[..]]
        });
        values.chain([&self.text[last..]])
    }

    /// The next pieces, up to `most` bytes. Returns the number of pieces.
    pub fn pieces<'a>(&'a self, mut most: usize, pieces: &mut [IoSlice<'a>]) -> usize {
        let (mut count, mut from) = (0, 0);
        let mut put = |piece: &'a [u8]| {
            let piece = &piece[..piece.len().min(most)];
            if !piece.is_empty() && count < pieces.len() {
                pieces[count] = IoSlice::new(piece);
                count += 1;
                most -= piece.len();
            }
            count < pieces.len() && most > 0
        };
        for (place, value) in &self.values {
            let to = place - self.taken;
            if !put(&self.text[from..to]) || !put(value) {
                return count;
            }
            from = to;
        }
        put(&self.text[from..]);
        count
    }

    /// Empty replies for the same content in another form. They take as much memory.
    pub fn successor(&self) -> Replies {
        let text = BytesMut::with_capacity(self.text.len());
        Replies { text, own_bytes: self.own_bytes, ..Replies::default() }
    }

    /// Moves the next `count` bytes to the end of `to`. A large value is not copied.
    pub fn pass_on(&mut self, count: usize, to: &mut Replies) {
        for (offset, cause) in self.causes().take_while(|(offset, _)| *offset < count) {
            to.add_cause(offset, cause);
        }
        match self.values.front_mut() {
            Some((place, value)) if *place == self.taken && value.len() >= count => {
                match count < APPENDED_FROM {
                    true => to.text.put_slice(&value[..count]),
                    false => to.share(value.slice(..count)),
                }
                self.advance(count);
            }
            _ => to.text.put(self.take(count)),
        }
    }
}

/// The bytes for the client, in order.
impl Buf for Replies {
    #[inline]
    fn remaining(&self) -> usize {
        self.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        match self.values.front() {
            None => &self.text,
            Some((place, value)) if *place == self.taken => value,
            Some((place, _)) => &self.text[..place - self.taken],
        }
    }

    /// Shares the bytes if they are in one piece.
    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        if count > self.chunk().len() {
            assert!(count <= self.len(), "{count} bytes of {}", self.len());
            let mut bytes = BytesMut::with_capacity(count);
            bytes.put(self.take(count));
            return bytes.freeze();
        }
        match self.values.front() {
            Some((place, value)) if *place == self.taken => {
                let bytes = value.slice(..count);
                self.advance(count);
                bytes
            }
            _ => {
                self.advance_causes(count);
                self.taken += count;
                self.text.split_to(count).freeze()
            }
        }
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len(), "{count} bytes of {}", self.len());
        if count == self.len() {
            return self.clear();
        }
        self.advance_causes(count);
        while count > 0 {
            let step = self.chunk().len().min(count);
            count -= step;
            match self.values.front_mut() {
                Some((place, value)) if *place == self.taken => {
                    value.advance(step);
                    self.value_bytes -= step;
                    if value.is_empty() {
                        self.values.pop_front();
                    }
                }
                _ => {
                    self.text.advance(step);
                    self.taken += step;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replies() -> Replies {
        let mut replies = Replies::from(BytesMut::from("a "));
        replies.share(Bytes::from_static(b"large"));
        replies.share(Bytes::new());
        replies.share(Bytes::from_static(b"LARGE"));
        replies.text.put_slice(b" b");
        replies
    }

    fn joined(pieces: &[IoSlice<'_>]) -> Vec<u8> {
        pieces.iter().flat_map(|piece| piece.to_vec()).collect()
    }

    #[test]
    fn leaves_in_order_however_it_is_cut() {
        let whole = b"a largeLARGE b";
        assert_eq!(replies().len(), whole.len());
        assert_eq!(replies().into_text(), whole[..]);
        for cut in 0..=whole.len() {
            let mut replies = replies();
            replies.advance(cut);
            assert_eq!(replies.len(), whole.len() - cut);
            for most in 1..=whole.len() {
                let mut pieces = [IoSlice::new(b""); 4];
                let count = replies.pieces(most, &mut pieces);
                let read = joined(&pieces[..count]);
                assert_eq!(read, whole[cut..][..most.min(whole.len() - cut)], "{cut} {most}");
            }
            // What comes later still has its place.
            replies.text.put_slice(b"|");
            replies.share(Bytes::from_static(b"end"));
            assert_eq!(replies.into_text(), [&whole[cut..], b"|end"].concat()[..], "{cut}");
        }
    }

    #[test]
    fn bytes_are_taken_in_order_and_shared_if_they_are_one_piece() {
        let whole = b"a largeLARGE b";
        for step in 1..=whole.len() {
            let mut replies = replies();
            for expected in whole.chunks(step) {
                assert_eq!(replies.copy_to_bytes(expected.len()), expected, "{step}");
            }
            assert!(replies.is_empty());
        }
        let mut replies = replies();
        while let length @ 1.. = replies.chunk().len() {
            let place = replies.chunk().as_ptr();
            assert_eq!(replies.copy_to_bytes(length).as_ptr(), place);
        }
    }

    #[test]
    fn causes_stay_with_their_replies() {
        let mut from = replies();
        let (offset, mark) = (from.len(), from.mark());
        from.add_cause(0, ErrorCause::Limit);
        from.text.put_slice(b"-OOM");
        for cut in 0..=offset {
            let (mut rest, mut to) = (from.clone(), Replies::from(BytesMut::from("ab")));
            rest.copy_to_bytes(cut);
            assert_eq!(rest.cause_at(offset - cut), Some(ErrorCause::Limit));
            rest.pass_on(rest.len() - 1, &mut to);
            assert_eq!(rest.count_causes(), 0);
            to.join(from.clone());
            let offsets = Vec::from_iter(to.causes().map(|(offset, _)| offset));
            assert_eq!(offsets, [2 + offset - cut, to.len() - 4]);
        }
        from.reset(mark);
        assert_eq!(from.count_causes(), 0);
    }

    #[test]
    fn few_pieces_at_a_time() {
        let (replies, mut pieces) = (replies(), [IoSlice::new(b""); 2]);
        assert_eq!(replies.pieces(usize::MAX, &mut pieces), 2);
        assert_eq!(joined(&pieces), b"a large");
    }

    #[test]
    fn values_are_passed_on_from_wherever_they_are() {
        let large = "x".repeat(APPENDED_FROM);
        let mut from = replies();
        from.append(Bytes::from([&large, "|", &large, "small"].concat()));
        let whole = from.clone().into_text();
        let mut to = from.successor();
        for count in [1, 8, 5, large.len(), 1, large.len(), 5] {
            from.pass_on(count, &mut to);
        }
        assert!(from.is_empty());
        assert!(to.text.len() < 30 && to.into_text() == whole);
    }

    #[test]
    fn only_what_others_hold_takes_no_memory() {
        let mut replies = Replies::default();
        let large = Bytes::from(vec![0; 1 << 20]);
        replies.share(large.clone());
        assert!(replies.own_bytes() < 200);
        replies.append(large);
        assert!(replies.own_bytes() > 1 << 20);
        replies.append(Bytes::from_static(b"STORED\r\n"));
        assert_eq!((replies.text.len(), replies.len()), (8, (2 << 20) + 8));
        replies.clear();
        assert!(replies.is_empty() && replies.own_bytes() == 0);
    }
}
