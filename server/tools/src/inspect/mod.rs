//! Reads a server's files for people: prints them, and checks every byte.

pub mod print;
pub mod tail;
pub mod verify;
