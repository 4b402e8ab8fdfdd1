//! Assembles an item from the pages of any source, and splits it into parts.
//!
//! A *page* is what one request to the source returns. A *part* is a piece of a large item that is
//! written as one dump line or one transaction.
//!
//! Only the last page reveals whether the item changed while it was being read. Until then, the
//! parts wait in a spool, which is a buffer that overflows into a temporary file. The spool also
//! keeps a slow receiver from prolonging the read.

use std::mem::take;

use client_core::error::Error;
use model::item::ItemType;
use model::limits::MAX_ITEM_BYTES;
use tokio::sync::mpsc;

use super::batch::Batch;
use super::digest::Digest;
use super::element::DumpedElement;
use super::lines;
use super::record::{Contents, ExtendedItem, Part, Record};
use super::spool::{Spool, SpoolReader, spool_failed};

/// A part of a collection is closed once it reaches this size.
pub(crate) const PART_BYTES: usize = 256 * 1024;

/// The size of every part of a string except the last. Any string from an earlier release fits in
/// one part.
pub(super) const STRING_PART_BYTES: usize = MAX_ITEM_BYTES;

/// The reason for reading items.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Copy,
    /// Only the items' sizes and digests are needed, so no temporary file is used.
    Measure,
}

/// The contents of an item that have been read so far.
pub(super) struct ItemBuilder {
    purpose: Purpose,
    /// The finished parts. They are kept only for [`Purpose::Copy`].
    earlier: Option<Spool>,
    /// The number of parts, including `last`.
    parts: u64,
    /// The part that is being filled.
    last: Contents,
    last_bytes: usize,
    /// The total size of all parts.
    bytes: usize,
    pub(super) digest: Digest,
}

impl ItemBuilder {
    pub(super) fn new(item_type: ItemType, purpose: Purpose) -> Self {
        let last = match item_type {
            ItemType::String => Contents::String(Vec::new()),
            _ => Contents::Collection(item_type, Vec::new()),
        };
        let digest = Digest::default();
        ItemBuilder { purpose, earlier: None, parts: 1, last, last_bytes: 0, bytes: 0, digest }
    }

    /// Adds a page. Every page of a string must have exactly [`STRING_PART_BYTES`], except that the
    /// last may be shorter.
    pub(super) fn add(&mut self, page: Contents) -> Result<(), Error> {
        match page {
            Contents::Collection(_, all) => all.into_iter().try_for_each(|it| self.push(it))?,
            Contents::String(bytes) if bytes.is_empty() && self.bytes > 0 => {}
            Contents::String(bytes) => {
                self.account_for_bytes(bytes.len())?;
                self.digest.add_bytes(&bytes);
                self.last = Contents::String(bytes);
            }
        }
        Ok(())
    }

    /// Adds an element to a collection.
    pub(super) fn push(&mut self, element: DumpedElement) -> Result<(), Error> {
        self.account_for_bytes(element.bytes())?;
        if let Contents::Collection(item_type, elements) = &mut self.last {
            self.digest.add_element(*item_type, &element);
            elements.push(element);
        }
        Ok(())
    }

    /// Accounts for `bytes` more bytes, first starting a new part if the current one is full.
    fn account_for_bytes(&mut self, bytes: usize) -> Result<(), Error> {
        if self.last_bytes >= PART_BYTES {
            let part = match &mut self.last {
                Contents::String(bytes) => Contents::String(take(bytes)),
                Contents::Collection(item_type, all) => Contents::Collection(*item_type, take(all)),
            };
            if self.purpose == Purpose::Copy {
                let spool = self.earlier.get_or_insert_with(Spool::new);
                let packed = match part {
                    Contents::String(bytes) => Ok(bytes),
                    Contents::Collection(..) => lines::print_contents(&part),
                };
                packed.and_then(|packed| spool.push_bytes(&packed)).map_err(spool_failed)?;
            }
            self.parts += 1;
            self.last_bytes = 0;
        }
        self.last_bytes += bytes;
        self.bytes += bytes;
        Ok(())
    }

    /// Combines the contents with the metadata in `head`. Returns `None` for an empty collection.
    pub(super) fn finish(self, head: ExtendedItem) -> Result<Option<CompleteItem>, Error> {
        let ItemBuilder { parts, digest, bytes, .. } = self;
        let exists = bytes > 0 || self.last.item_type() == ItemType::String;
        let part = (parts > 1).then_some(Part { number: parts, parts });
        let last = ExtendedItem { contents: self.last, part, ..head };
        let earlier = self.earlier.map(Spool::read).transpose().map_err(spool_failed)?;
        Ok(exists.then_some(CompleteItem { last, digest, bytes, earlier, taken: 0 }))
    }
}

/// A complete item as it was at one point in time.
pub(super) struct CompleteItem {
    /// The item's last part, or the entire item if it has only one.
    pub(super) last: ExtendedItem,
    pub(super) digest: Digest,
    pub(super) bytes: usize,
    /// The parts before the last one. `taken` counts how many have been read back.
    earlier: Option<SpoolReader>,
    taken: u64,
}

impl CompleteItem {
    /// Returns the next of the parts that precede the last one.
    pub(super) fn next_spooled_part(&mut self) -> Result<Option<ExtendedItem>, Error> {
        let Some(spooled) = &mut self.earlier else { return Ok(None) };
        let Some(packed) = spooled.next_bytes().map_err(spool_failed)? else { return Ok(None) };
        let contents = match self.last.contents.item_type() {
            ItemType::String => Contents::String(packed),
            _ => lines::parse_contents(&packed).map_err(|cause| Error::ListingBroken { cause })?,
        };
        self.taken += 1;
        let part = self.last.part.map(|last| Part { number: self.taken, ..last });
        Ok(Some(ExtendedItem { key: self.last.key.clone(), contents, part, ..self.last }))
    }
}

// The channel that carries complete items from any source to their consumer.
//
// Send errors are ignored, because a receiver that is gone has failed and reports the reason
// itself.

pub(super) type ItemReceiver = mpsc::Receiver<Vec<CompleteItem>>;

/// The sending half of the channel, which collects complete items into batches.
pub(super) struct ItemSender {
    pub(super) purpose: Purpose,
    batch: Batch<CompleteItem>,
    out: mpsc::Sender<Vec<CompleteItem>>,
}

impl ItemSender {
    pub(super) fn new(purpose: Purpose) -> (ItemSender, ItemReceiver) {
        // Queue only one batch, because each may hold a large temporary file open.
        let (out, wholes) = mpsc::channel(1);
        (ItemSender { purpose, batch: Batch::new(), out }, wholes)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.out.is_closed()
    }

    pub(super) async fn put(&mut self, item: CompleteItem) {
        let bytes = item.last.key.len() + item.bytes;
        if let Some(full) = self.batch.push(item, bytes) {
            let _ = self.out.send(full).await;
        }
    }

    pub(super) async fn flush(&mut self) {
        let _ = self.out.send(self.batch.take()).await;
    }
}

/// Converts items to records for a file or a store. `note` is called with the last part of each
/// item.
pub(super) async fn send_parts(
    mut wholes: ItemReceiver,
    out: mpsc::Sender<Vec<Record>>,
    mut note: impl FnMut(&ExtendedItem),
) -> Result<(), Error> {
    while let Some(batch) = wholes.recv().await.filter(|_| !out.is_closed()) {
        let mut records = Vec::with_capacity(batch.len());
        for mut whole in batch {
            while let Some(part) = whole.next_spooled_part()?.filter(|_| !out.is_closed()) {
                records.push(Record::Extended(part));
                let _ = out.send(std::mem::take(&mut records)).await;
            }
            note(&whole.last);
            records.push(Record::Extended(whole.last));
        }
        let _ = out.send(records).await;
    }
    Ok(())
}
