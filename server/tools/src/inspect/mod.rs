//! Prints and verifies a server's files.

pub mod print;
pub mod tail;
pub mod verify;
