//! The keystore as transactions and listings read it.

mod deferred;
mod listing;
mod lookahead;
mod unapplied;
mod view;

pub use listing::{ItemListing, Listing, Page};
pub use lookahead::Lookahead;
pub use view::View;
