//! A server's loop, without a socket, a file, a thread or a clock. The crate `server` runs it on real
//! devices, and the simulator on virtual ones.
//!
//! | room | contents |
//! | --- | --- |
//! | [`requests`] | the way of a request: propose, read, forward, answer |
//! | [`control`] | the decisions around that: membership, checkpoints, snapshots, handing over |

pub mod control;
pub mod requests;
