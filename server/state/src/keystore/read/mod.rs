//! Read access to the keystore for transactions and listings.

mod listing;
mod view;

pub use listing::{ItemListing, Listing, Page};
pub use view::View;
