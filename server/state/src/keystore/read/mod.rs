//! The keystore as transactions and listings read it.

mod listing;
mod lookahead;
mod view;

pub use listing::{ItemListing, Listing, Page};
pub use lookahead::Lookahead;
pub use view::View;
