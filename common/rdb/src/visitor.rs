//! The visitor interface through which values are delivered.

pub use collections::types::Element;
use collections::types::ItemType;

use crate::error::Error;

/// The type of a value, regardless of its encoding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ValueType {
    /// A type whose row describes the elements that a visitor receives. A native bitmap of Redis
    /// counts as a string with the same bits.
    Known(ItemType),
    /// A type that the store does not support, usually with the name that `TYPE` reports. It has
    /// no elements.
    Other(String),
}

/// Receives the elements of a value. Returning an error stops the reading.
pub trait Visitor {
    /// Receives the next element.
    fn element(&mut self, element: Element<'_>) -> Result<(), Error>;

    /// Called before a string or a bitmap is decompressed, with its uncompressed size in bytes.
    fn expanding(&mut self, _bytes: usize) -> Result<(), Error> {
        Ok(())
    }
}

impl<F: FnMut(Element<'_>) -> Result<(), Error>> Visitor for F {
    fn element(&mut self, element: Element<'_>) -> Result<(), Error> {
        self(element)
    }
}
