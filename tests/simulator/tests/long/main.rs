//! Simulations that take minutes in a debug build and therefore run only when requested explicitly:
//!
//! ```text
//! cargo test --profile simulate -p simulator --test long
//! ```

mod runs;
mod scenes;
mod slow;
