//! Listings of keys in byte order.

use bytes::Bytes;

/// A page of items.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct List {
    /// The prefix of the keys; may be empty.
    pub prefix: Bytes,
    /// List only keys after this one. Empty for all.
    pub after: Bytes,
    /// Most keys on the page.
    pub count: u32,
    /// Whether the page may end before it is full although there are more keys, even without any
    /// key. Then it need not take long, however many items there are.
    pub may_end_early: bool,
    /// The form of the answer.
    pub form: ListForm,
}

/// The form of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListForm {
    /// `ml` with these flags: one page.
    Keys(Bytes),
    /// `lru_crawler metadump`: all pages.
    Metadump,
    /// `lru_crawler mgdump`: all pages.
    Mgdump,
    /// `stats cachedump`: one page, which does not tell whether there are more.
    Cachedump,
}

impl List {
    /// Whether the client asked for all pages.
    pub fn is_dump(&self) -> bool {
        matches!(self.form, ListForm::Metadump | ListForm::Mgdump)
    }
}
