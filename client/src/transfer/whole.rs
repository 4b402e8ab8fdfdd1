//! Gathers a collection from its pages, and cuts it into parts.
//!
//! Only the last page shows whether the collection has changed meanwhile. So no part is passed on
//! before: they wait in a spool. That also keeps a slow receiver from prolonging the reading.

use std::collections::HashSet;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;

use model::operation::ItemType;
use tokio::sync::mpsc;

use super::element::Element;
use super::lines;
use super::record::{Contents, Extended, Part, Record};
use super::spool::{Spool, Spooled, spool_failed};
use crate::error::Error;

/// A part ends once it has so many bytes.
pub(super) const PART_BYTES: usize = 256 * 1024;

/// Tells whether two items have the same contents. It ignores the order of a hash or a set, and
/// when the consumers of a stream have done something.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Digest {
    sums: [u64; 2],
    elements: u64,
}

impl Digest {
    fn add(&mut self, item_type: ItemType, element: &Element) {
        match element {
            Element::Consumer(it) => self.add_value((&it.group, &it.name)),
            Element::Pending(it) => {
                self.add_value((&it.group, &it.id, &it.consumer, it.deliveries));
            }
            _ if item_type == ItemType::List => self.add_value((self.elements, element)),
            _ => self.add_value((item_type.code(), element)),
        }
    }

    fn add_value(&mut self, value: impl Hash) {
        static HASHERS: LazyLock<[RandomState; 2]> = LazyLock::new(Default::default);
        for (sum, hasher) in self.sums.iter_mut().zip(&*HASHERS) {
            *sum = sum.wrapping_add(hasher.hash_one(&value));
        }
        self.elements += 1;
    }
}

/// The elements of a collection so far.
pub(super) struct Gathered {
    item_type: ItemType,
    earlier: Spool,
    earlier_parts: u64,
    last: Vec<Element>,
    last_bytes: usize,
    bytes: usize,
    pub(super) digest: Digest,
}

impl Gathered {
    pub(super) fn new(item_type: ItemType) -> Self {
        Gathered {
            item_type,
            earlier: Spool::new(),
            earlier_parts: 0,
            last: Vec::new(),
            last_bytes: 0,
            bytes: 0,
            digest: Digest::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.last.is_empty()
    }

    pub(super) fn extend(
        &mut self,
        elements: impl IntoIterator<Item = Element>,
    ) -> Result<(), Error> {
        for element in elements {
            if self.last_bytes >= PART_BYTES {
                let line = lines::print_contents(&self.take_part());
                line.and_then(|line| self.earlier.push_bytes(&line)).map_err(spool_failed)?;
                self.earlier_parts += 1;
            }
            let bytes = element.bytes();
            self.last_bytes += bytes;
            self.bytes += bytes;
            self.digest.add(self.item_type, &element);
            self.last.push(element);
        }
        Ok(())
    }

    /// The item that has these contents, and all else from `head`.
    pub(super) fn finish(mut self, head: Extended) -> Result<Whole, Error> {
        let parts = self.earlier_parts + 1;
        let part = (parts > 1).then_some(Part { number: parts, parts });
        let last = Extended { contents: self.take_part(), part, ..head };
        let earlier = Some((self.earlier.read().map_err(spool_failed)?, 0));
        Ok(Whole { last, digest: self.digest, bytes: self.bytes, earlier })
    }

    fn take_part(&mut self) -> Contents {
        let mut elements = std::mem::take(&mut self.last);
        self.last_bytes = 0;
        if self.item_type == ItemType::Hash {
            // `HSCAN` may return a field twice.
            let mut names = HashSet::new();
            elements.retain(|field| names.insert(field.texts()[0].clone()));
        }
        Contents::Collection(self.item_type, elements)
    }
}

/// An item as it was at one moment.
pub(super) struct Whole {
    /// Its last part, or all of it.
    pub(super) last: Extended,
    pub(super) digest: Digest,
    pub(super) bytes: usize,
    /// The other parts, and how many of them were taken.
    earlier: Option<(Spooled, u64)>,
}

impl Whole {
    /// An item in one part.
    pub(super) fn of(item: Extended) -> Self {
        let mut digest = Digest::default();
        match &item.contents {
            Contents::String(value) => digest.add_value(value),
            Contents::Collection(item_type, all) => {
                all.iter().for_each(|element| digest.add(*item_type, element));
            }
        }
        Whole { digest, bytes: item.bytes(), last: item, earlier: None }
    }

    /// Takes the next of the parts before the last one.
    pub(super) fn next_earlier(&mut self) -> Result<Option<Extended>, Error> {
        let Some((spooled, number)) = &mut self.earlier else { return Ok(None) };
        let Some(line) = spooled.next_bytes().map_err(spool_failed)? else { return Ok(None) };
        let contents =
            lines::parse_contents(&line).map_err(|cause| Error::ListingBroken { cause })?;
        *number += 1;
        let part = self.last.part.map(|last| Part { number: *number, ..last });
        Ok(Some(Extended { key: self.last.key.clone(), contents, part, ..self.last }))
    }

    /// Sends all parts. If the receiver is gone, it reports the reason.
    pub(super) async fn send(mut self, out: &mpsc::Sender<Vec<Record>>) -> Result<(), Error> {
        while let Some(part) = self.next_earlier()?.filter(|_| !out.is_closed()) {
            let _ = out.send(vec![Record::Extended(part)]).await;
        }
        let _ = out.send(vec![Record::Extended(self.last)]).await;
        Ok(())
    }
}
