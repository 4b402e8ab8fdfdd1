//! Request processing. The driver owns the Raft node, the keystore, and all requests that wait for
//! them. Like the Raft core, it has no clock, socket, file or task. The [control
//! loop](crate::control) passes inputs to the `handle_*` methods, takes [`Actions`] from the
//! `poll_*` methods, and carries them out.
//!
//! Each module uses only those listed before it:
//!
//! | Module | Contents |
//! | --- | --- |
//! | `job` | a batch of requests, and how much of it is answered |
//! | `local` | the log, the keystore, the cluster time and this server's health; no requests |
//! | `forwarding` | batches that are sent to the leader or wait for one; retries |
//! | `transactions` | runs commands and scripts, on the event loop or on a thread |
//! | `reads` | batches that wait for a read index, and the replies to reads |
//! | `polls` | parked long polls of watches, blocking commands and subscribers |
//! | `writes` | admission, proposals, the execution of entries, and their replies |
//! | `moves` | gives slots to another shard, and holds requests for slots that are arriving |
//! | `driver` | owns these components, and calls them in order |
//!
//! No component calls the driver. A component that cannot finish a batch returns it in a `Step`,
//! which tells the driver where the batch goes next.
//!
//! A *turn*, which is one pass of the event loop, runs in this order:
//!
//! 1. The control loop passes in the inputs, through [`Driver::handle_client`],
//!    [`Driver::handle_message`], [`Driver::handle_synced`] and so on.
//! 2. [`Driver::poll_actions`] returns the resulting [`Actions`]: messages to send immediately, a
//!    batch for the log-file, and requests to forward.
//! 3. The loop sends the messages and hands the batch to the log-file. The disk and the network
//!    then work concurrently with the next step.
//! 4. [`Driver::apply`] applies committed entries and sends the replies that waited for them.
//! 5. The turn repeats from step 2 while [`Driver::wants_poll`] returns true.
//! 6. [`Driver::end_turn`] renews the budgets for transactions and background work.
//! 7. [`Driver::poll_timeout`] returns the deadline for the next turn.
//!
//! # How a batch is routed
//!
//! | Batch | Leader | Handling |
//! | --- | --- | --- |
//! | has a write | this server | its writes are logged, unless none of them changes anything |
//! | has a write | another server | the rest of it is forwarded, and the leader's reply is relayed |
//! | only reads | any server | the core confirms one read index for all reads of the turn |
//! | only reads, under a mandate | this server | answered at the commit index |
//! | only reads | another server, far ahead | forwarded like a write after 250 ms |
//! | any | unknown | parked until there is a leader, or until its deadline |
//!
//! A *mandate* names the leader's term and voters. A load balancer that sends reads under a mandate
//! confirms with the followers itself that the mandate still holds.
//!
//! **Reads in a batch with writes** are answered between the writes, as those are executed. They
//! need no heartbeat round, because committing an entry that was proposed after the read arrived
//! also proves leadership.
//!
//! **A leader executes its entries before they are committed** (`writes/engine.rs`). A reply that
//! depends on such an entry waits for its commit (`writes/proposals.rs`, `reads/held.rs`).
//!
//! **Time.** Writes, and reads of items that are about to expire, need the cluster time
//! (`local/time`, `reads/expiry.rs`).
//!
//! **Forwarded writes have IDs**, so a batch can be resent to the next leader and still take effect
//! only once. The IDs are the client's if it assigned any, and otherwise this server's. A batch
//! from a load balancer keeps its IDs. A batch from a peer is not forwarded again (`forwarding`).
//!
//! **A leader that is cut off from the other servers** refuses batches immediately instead of
//! parking them (`local/health.rs`).
//!
//! # When an outcome is certain
//!
//! A proposed entry is known not to have been executed only once another entry is *committed* at
//! its index (`writes/proposals.rs`). Until one of the two is applied, the outcome is unknown, and
//! the client is told so if the deadline passes first.
//!
//! A forwarded batch is known not to have been executed only if *every* attempt was refused. Once a
//! reply has been lost and the batch is resent, no leader may refuse it as if it were new, for
//! example for lack of space. The leader must either execute the batch or let the forwarder try
//! again.

mod driver;
mod forwarding;
mod job;
mod local;
mod moves;
mod placement;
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
pub use local::cluster::{Roster, decode_raft_info, encode_raft_info};
pub use local::integrity::{DigestReport, IntegrityFailure, IntegrityOptions};
pub use local::telemetry::{ProcessInfo, Published};
pub use local::upgrade::{outdated_member_message, possibly_outdated_members};
pub use local::{LocalState, Node, Now};
pub use reads::saves::DumpState;
pub use transactions::Thresholds;
pub use transactions::task::{Task, TaskResult};
