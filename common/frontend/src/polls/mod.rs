//! The port's side of [long polls](model::request::poll). Watches, waiters, the Pub/Sub hub and the
//! tracker each decide what to request next. A `Poller` sends the request and decodes its outcome.
//!
//! A *watch* follows the changes under a key prefix, and a *waiter* runs one blocking command. The
//! *hub* fetches the messages for all subscribers of the port, and the *tracker* fetches the
//! changed keys for client-side caching.

mod acks;
pub mod channels;
mod poller;
pub mod tracking;
mod waiter;
pub(crate) mod watch;

pub use acks::{Acks, Unacked, unsent_acks};
pub(crate) use acks::{save_unsent_acks, send_acks};
pub(crate) use channels::run_hub;
pub use poller::Call;
pub(crate) use poller::PendingCall;
pub(crate) use waiter::unblocked;
pub use waiter::{Waiter, WaiterStep};
pub(crate) use watch::{LastRead, Watcher};
