//! The port's side of [long polls](model::request::poll). Watches, waiters, the hub of channels and
//! the tracker each decide what to ask next. A `Poller` sends it, and decodes its outcome.

mod acks;
mod asked;
pub mod channels;
mod poller;
pub mod tracking;
mod waiter;
pub(super) mod watch;

pub use acks::{Acks, Unacked, unsent_acks};
pub(super) use acks::{leave_acks, send_acks};
pub(super) use asked::Asked;
pub(super) use channels::runner::run_hub;
pub use poller::Call;
pub(super) use waiter::unblocked;
pub use waiter::{Waiter, WaiterStep};
pub(super) use watch::{LastRead, Watcher};
