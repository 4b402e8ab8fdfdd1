//! Tests the Raft core in in-memory clusters. The modules differ in what decides the order of
//! events:
//!
//! | module | the order comes from |
//! | --- | --- |
//! | [`scripted`] | a script, message by message |
//! | [`timed`] | virtual time, with delays and faults from a seed |
//! | [`explorer`] | a search through all orders of a small scope |

extern crate store_raft as raft;

mod disk;
mod explorer;
mod scripted;
mod timed;
