//! The driver owns the Raft node, the keystore and all requests that wait for them. Like the core,
//! it has no clock, socket, file or task. The [control loop](crate::control) passes inputs to the
//! methods `handle_*`, takes [`Actions`] from `poll_*`, and carries them out.
//!
//! Each room uses only those before it:
//!
//! | room | contents |
//! | --- | --- |
//! | `job` | a batch of requests, and how much of it is answered |
//! | `local` | the log, the keystore, the cluster's time and this server's health; no requests |
//! | `forwarding` | batches that go to the leader or wait for one; retries |
//! | `transactions` | runs commands and scripts, on the loop or on a thread |
//! | `reads` | batches that wait for a read index, and the answers to reads |
//! | `polls` | parked polls of watches, blocking commands and subscribers |
//! | `writes` | admission, proposals, and the answers to applied entries |
//! | `driver` | owns these parts, and calls them in turn |
//!
//! No part calls the driver. One that cannot finish a batch returns it in a `Step`, which tells the
//! driver where the batch goes next.
//!
//! One turn, in this order:
//!
//! 1. The control loop passes the inputs: [`Driver::handle_client`], [`Driver::handle_message`],
//!    [`Driver::handle_synced`], ...
//! 2. [`Driver::poll_actions`] returns their results as [`Actions`]: messages to send at once, a
//!    batch for the log-file, forwarded requests.
//! 3. The loop sends, and hands the batch to the log-file. Disk and network now work beside the
//!    next step.
//! 4. [`Driver::apply`] applies committed entries and answers the requests that waited for them.
//! 5. The turn continues from 2 while [`Driver::wants_poll`] returns true.
//! 6. [`Driver::end_turn`] renews the budget for long work.
//! 7. [`Driver::poll_timeout`] says when the next turn is due at the latest.
//!
//! # The way of a batch of requests
//!
//! | the batch | the leader is | its way |
//! | --- | --- | --- |
//! | has a write | this server | its writes are logged, unless none changes anything |
//! | has a write | another server | the rest of it is forwarded; the leader's bytes are the reply |
//! | only reads | any server | the core confirms one read index for all reads of the turn |
//! | only reads, under a mandate | this server | it is answered at the commit index; its load balancer confirms that |
//! | only reads | another server, far ahead | after 250 ms, it is forwarded like a write |
//! | any | unknown | it is parked until there is a leader, or until its deadline |
//!
//! **Reads beside writes** are answered between the writes, as these are applied. They need no read
//! round: the commit of an entry that was proposed after the read arrived proves leadership as
//! well.
//!
//! **Time.** Writes, and reads of items near their deadline, need the cluster's time (`local/time`,
//! `reads/expiry.rs`).
//!
//! **Forwarded writes have ids**, so the batch can be sent again to the next leader and still takes
//! effect once. The ids are the client's if it has named its writes, else this server's. A batch
//! from a load balancer keeps its ids. A batch from a peer is not forwarded again
//! (`forwarding`).
//!
//! **A leader that was cut off from the others** refuses batches at once instead of parking them
//! (`local/health.rs`).
//!
//! # When an outcome is certain
//!
//! A proposed entry is known not to be executed only when another entry was *committed* at its
//! index (`writes/proposals.rs`). Until either of them is applied, the outcome is unknown. If the deadline
//! passes before, the client is told exactly that.
//!
//! A forwarded batch is known not to be executed only if *every* sending of it was refused. Once an
//! answer was lost and the batch is sent again, no leader may refuse it like a new one, for example
//! for lack of room. The leader either executes the batch, or lets the forwarder try again.

mod driver;
mod forwarding;
mod job;
mod local;
mod polls;
mod reads;
#[cfg(test)]
mod tests;
mod transactions;
mod writes;

pub use cluster::forward::Rejection;
pub use driver::Driver;
pub use driver::turn::Actions;
pub use forwarding::{Forward, Refused};
pub use job::{ForwardId, Forwarder};
pub(crate) use local::cluster::records;
pub use local::cluster::{Roster, info_bytes, info_of};
pub use local::integrity::{DigestReport, IntegrityFailure, IntegrityOptions};
pub use local::telemetry::{ProcessInfo, Published};
pub use local::{LocalState, Node, Now};
pub use reads::saves::DumpState;
pub use transactions::Thresholds;
pub use transactions::task::{Ran, Task};
