//! The cursor and the sink with which a collection of any type is read, at once or in pages.

use super::element::Element;
use super::stream::StreamId;
use crate::packing::{put_number, take_number};

/// The position at which a page starts. Only streams use sections and IDs.
#[derive(Clone, Copy, Default, Debug)]
pub struct PageCursor {
    /// Section 0 holds a stream's entries. Each group then has two sections: one for the group and
    /// its consumers, and one for its pending entries. The last section holds the receipts of
    /// idempotent producers.
    pub(super) section: u64,
    /// The rank of the next element, a hash's scan cursor, or the position among a group's
    /// consumers or among the receipts.
    pub(super) position: u64,
    /// The ID of the next stream entry or pending entry.
    pub(super) id: StreamId,
}

impl PageCursor {
    /// Decodes a cursor that a client has sent back, or returns `None` if it is malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<PageCursor> {
        let [section, at, ms, sequence] = [(); 4].map(|()| take_number(&mut bytes));
        Some(PageCursor {
            section: section?,
            position: at?,
            id: StreamId { ms: ms?, sequence: sequence? },
        })
    }

    /// Encodes the cursor for a client.
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in [self.section, self.position, self.id.ms, self.id.sequence] {
            put_number(number, &mut bytes);
        }
        bytes
    }

    pub(super) fn rank(self) -> usize {
        self.position.try_into().unwrap_or(usize::MAX)
    }
}

/// Receives the elements of one page.
pub trait PageSink {
    /// The error that aborts a page.
    type Error;

    /// Receives the next element. A field's expiry time is given as a deadline on the replicated
    /// clock.
    fn push(&mut self, element: Element<'_>) -> Result<(), Self::Error>;

    /// Returns whether the page should end.
    fn is_full(&self) -> bool {
        false
    }

    /// Accounts for work that produced no element.
    fn spend(&mut self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }
}

impl<E, F: FnMut(Element<'_>) -> Result<(), E>> PageSink for F {
    type Error = E;

    fn push(&mut self, element: Element<'_>) -> Result<(), E> {
        self(element)
    }
}

/// The cursor of the next page, or `None` at the end of the collection.
pub(super) type PageResult<S> = Result<Option<PageCursor>, <S as PageSink>::Error>;

/// Pages through elements that have a rank, such as those of a list. `elements` must start at the
/// cursor's rank.
pub(super) fn read_ranked_page<'v, S: PageSink>(
    sink: &mut S,
    elements: impl Iterator<Item = Element<'v>>,
    from: PageCursor,
) -> PageResult<S> {
    for (offset, element) in elements.enumerate() {
        if sink.is_full() {
            return Ok(Some(PageCursor { position: from.position + offset as u64, ..from }));
        }
        sink.push(element)?;
    }
    Ok(None)
}
