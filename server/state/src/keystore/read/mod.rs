//! Read access to the keystore for transactions and listings.

mod listing;
mod lookahead;
mod view;

pub use listing::{ItemListing, Listing, Page};
pub use lookahead::Lookahead;
pub use view::View;
