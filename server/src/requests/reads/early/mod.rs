//! Reads that stand before a write of their batch.
//!
//! A client sends `GET n` and `INCR n` together. The leader commits the write, and dies before it
//! answers. The next leader gets the batch again, but the state that the read must see is gone.
//!
//! | the reads | what keeps their answers | in |
//! | --- | --- | --- |
//! | transactions with small replies | each gets an entry with its reply | `logged.rs` |
//! | other transactions | the forwarder: the write waits until it has their replies | `logged.rs` |
//! | memcached's | all servers keep the items, whose keys the write's entry names | `recalled.rs` |

pub(in crate::requests) mod logged;
pub(in crate::requests) mod recalled;
