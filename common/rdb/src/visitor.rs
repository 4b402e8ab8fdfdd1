//! What a visitor gets of a value.

pub use collections::types::Element;

use crate::error::Error;

/// The type of a value, whatever its encoding is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ValueType {
    /// One [`Element::Member`].
    String,
    /// An [`Element::Member`] for each element.
    List,
    /// An [`Element::Member`] for each member.
    Set,
    /// An [`Element::Scored`] for each member.
    SortedSet,
    /// An [`Element::Field`] for each field.
    Hash,
    /// Its entries, then each group with its consumers and their pending entries, then its past.
    Stream,
    /// A type that the store lacks, as `TYPE` names it. It has no elements.
    Other(String),
}

/// Takes the elements of a value. An error of it ends the reading.
pub trait Visitor {
    /// Takes the next element.
    fn element(&mut self, element: Element<'_>) -> Result<(), Error>;

    /// Learns that so many bytes are about to be decompressed.
    fn expanding(&mut self, _bytes: usize) -> Result<(), Error> {
        Ok(())
    }
}

impl<F: FnMut(Element<'_>) -> Result<(), Error>> Visitor for F {
    fn element(&mut self, element: Element<'_>) -> Result<(), Error> {
        self(element)
    }
}
