//! Simulations that take minutes in a debug build, so they run only when they are named.
//!
//! ```text
//! cargo test --profile simulate -p simulator --test long
//! ```

mod runs;
mod slow;
