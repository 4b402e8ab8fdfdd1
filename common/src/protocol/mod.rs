//! The protocols of clients. Each has a folder, and only translates.

pub mod memcached;
