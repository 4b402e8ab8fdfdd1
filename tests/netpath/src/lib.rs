//! A network path in user space, for tests and measurements: packets take time,
//! overtake each other, get lost, come twice, wait for a slow link, are too large.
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
//! [`Relay`] carries the datagrams of one pair of UDP sockets and needs no
//! privileges. [`Switch`] carries all IP packets between network namespaces, so
//! that TCP and QUIC cross the very same path; it needs root and `/dev/net/tun`.
//!
//! The seed decides what is drawn for each packet; which packet comes when is up to
//! the machine.

mod courier;
mod namespace;
mod path;
mod relay;
mod switch;

pub use namespace::{Namespace, run};
pub use path::{Bottleneck, Direction, Path};
pub use relay::Relay;
pub use switch::Switch;
