//! A server's event loop, written without sockets, files, threads or clocks. The `server` crate
//! runs it on real devices, and the simulator on virtual ones.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`requests`] | request processing: proposing writes, reading, forwarding and replying |
//! | [`control`] | everything around that: membership, checkpoints, snapshots and leadership transfers |

pub mod control;
pub mod requests;
