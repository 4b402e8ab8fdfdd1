//! A user-space network emulator for tests and benchmarks. It models delay, reordering, loss,
//! duplication, limited bandwidth and an MTU.
//!
//! ```no_run
//! # use std::time::Duration;
//! use netpath::{Path, Relay};
//!
//! let path = Path { delay: Duration::from_millis(5), jitter: Duration::from_millis(45), ..Path::CLEAR };
//! let relay = Relay::start(([127, 0, 0, 1], 6001).into(), path, 7).unwrap();
//! // Whoever sends datagrams to `relay.address()` reaches port 6001 by that path.
//! ```
//!
//! [`Relay`] forwards datagrams between one pair of UDP sockets and needs no privileges. [`Switch`]
//! forwards all IP packets between network namespaces, so TCP and QUIC traffic cross the same path.
//! It requires root and `/dev/net/tun`.
//!
//! The seed determines the random choices for each packet, but the order and timing in which
//! packets are sent still depend on the machine.

mod courier;
mod namespace;
mod path;
mod relay;
mod switch;

pub use namespace::{Namespace, run};
pub use path::{Bottleneck, Direction, Path};
pub use relay::Relay;
pub use switch::Switch;
