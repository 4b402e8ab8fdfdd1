//! Keeps one input buffer for each thread, which its connections use in turn.
//!
//! An idle connection holds no buffer, so each request needs one. Reusing the last one avoids an
//! allocation, and its memory is still in the CPU cache.

use std::cell::Cell;

use bytes::BytesMut;

use crate::config::INITIAL_BYTES;

thread_local! {
    static SPARE: Cell<BytesMut> = Cell::default();
}

/// Makes space for `bytes` more bytes in `buffer`.
#[inline]
pub(crate) fn reserve(buffer: &mut BytesMut, bytes: usize) {
    if buffer.capacity() == 0 && bytes == INITIAL_BYTES {
        *buffer = SPARE.take();
    }
    buffer.reserve(bytes);
}

/// Takes the memory of `buffer` if the buffer is empty.
#[inline]
pub(crate) fn release(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        let mut released = std::mem::take(buffer);
        // This fails if decoded requests still refer to the memory.
        if released.try_reclaim(INITIAL_BYTES) && released.capacity() == INITIAL_BYTES {
            SPARE.set(released);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

    fn filled(bytes: usize) -> BytesMut {
        let mut buffer = BytesMut::new();
        reserve(&mut buffer, bytes);
        buffer.extend_from_slice(b"request");
        buffer
    }

    #[test]
    fn only_an_unshared_buffer_of_the_initial_size_is_kept() {
        for (bytes, is_shared, is_kept) in
            [(INITIAL_BYTES, false, true), (INITIAL_BYTES, true, false), (1 << 20, false, false)]
        {
            let mut buffer = filled(bytes);
            release(&mut buffer);
            assert_eq!(buffer, "request", "a buffer with input stays with its connection");
            let _request = is_shared.then(|| buffer.split());
            buffer.advance(buffer.len());
            release(&mut buffer);
            assert_eq!(buffer.capacity(), 0);
            let spare = SPARE.take();
            assert_eq!((spare.len(), spare.capacity()), (0, INITIAL_BYTES * usize::from(is_kept)));
        }
    }
}
