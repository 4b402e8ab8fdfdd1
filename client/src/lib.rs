//! The store's client library, command-line client and load generator.
//!
//! - [`Cluster`] finds the leader through load balancers or known servers, and retries each request
//!   until its deadline. Writes carry ids, so they take effect only once however often they are
//!   retried. With a server that does not support ids, such as memcached, a write is retried only
//!   if it was definitely not executed.
//! - [`transaction`] reads and changes several keys atomically, in any database.
//!   [`Cluster::command`] runs any Redis command.
//! - [`watch`] follows the changes to the keys under a prefix, or maintains a local copy of them.
//! - [`Lock`] is a distributed lock that one client holds at a time.
//! - [`status`] asks a load balancer or server for the state of its cluster.
//!
//! The remaining items require the `cli` feature, which is enabled by default. Without it, the
//! crate does not depend on clap, rustyline or indicatif.
//!
//! - [`run`] runs the `client` command and returns its exit code.
//! - [`transfer`] copies items from one store to another.
//! - [`migration`] moves the clients of a running memcached server to the cluster.
//! - [`mod@bench`] benchmarks a server.
//! - [`lbs`], [`values`] and [`output`] are shared with the `store` command. They parse addresses
//!   and durations, and end a command when its output pipe is closed.
//!
//! # Examples
//!
//! ```no_run
//! use store_client::{AccessArgs, Cluster, Error, MetaGet, Options, StoreVerb};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let access = AccessArgs { login: Some("alice.txt".into()), tls_ca: Some("ca.pem".into()), ..AccessArgs::default() };
//! let options = Options { access: access.read()?, ..Options::default() };
//! let store = Cluster::new(vec!["10.0.0.1:5002".parse()?, "10.0.0.2:5002".parse()?], options);
//!
//! store.set("greeting", "hello").await?;
//! for hit in store.get(&["greeting", "nothing"]).await? {
//!     println!("{} bytes, flags {}", hit.value.len(), hit.flags);
//! }
//! // Store the item for 60 seconds, unless the key already exists.
//! store.store(StoreVerb::Add, b"session:7", 0, 60, b"alice").await?;
//! if let Some(item) = store.meta_get("session:7", MetaGet::default()).await? {
//!     println!("it lives for {:?}", item.ttl);
//! }
//! match store.incr("visits", 1).await {
//!     Ok(Some(visits)) => println!("{visits}"),
//!     Ok(None) => println!("there is no such number"),
//!     Err(Error::OutcomeUnknown { .. }) => println!("it may have been counted"),
//!     Err(error) => return Err(error.into()),
//! }
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "cli")]
mod cli;
#[cfg(feature = "cli")]
pub mod migration;
#[cfg(feature = "cli")]
pub mod transfer;

pub use client_core::api::cluster::{Cluster, Outcome};
pub use client_core::api::lock::{Lock, LockOptions};
pub use client_core::api::meta::{Item, MetaCount, MetaDelete, MetaGet, MetaSet};
pub use client_core::api::{status, transaction, watch};
pub use client_core::connection::Value;
pub use client_core::connection::access::{Access, AccessArgs};
pub use client_core::connection::protocol::Page;
pub use client_core::error::{Error, Tried, is_about_access};
pub use client_core::routing::hedge as race;
pub use client_core::routing::router::Options;
pub use cluster::status::NodeKind;
pub use model::operation::{Delta, StoreVerb};

#[cfg(feature = "cli")]
pub use cli::{Console, closed_pipe as output, command_line, lbs, run, values};
#[cfg(feature = "cli")]
pub use client_core::bench;
