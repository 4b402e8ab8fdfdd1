//! Copies the items of a Redis or Valkey server, a file or a memcached server into a cluster, for
//! `store migrate`.
//!
//! | module | purpose |
//! | --- | --- |
//! | `copier` | the steps of a copy or a check, for any source and any number of shards |
//! | `options` | the options of a copy |
//! | `origin`, `extras` | the kinds of sources, and what they have besides items |
//! | `source` | one Redis server, or all primaries of a Redis Cluster |
//! | `link` | the connection to the source server |
//! | `reader` | lists the source's keys and reads their items |
//! | `pages` | reads a single item |
//! | `replies` | converts the source's replies to elements |
//! | `queue` | uses the same connection type for the job queue of `store up --demo` |
//! | `libraries` | copies function libraries |
//! | `info` | parses what the source reports about itself |
//! | `cluster` | finds the primaries of a Redis Cluster, and selects keys by slot |
//! | `snapshot` | reads an RDB file |
//! | `follow` | follows the source's writes as a replica |
//! | `check`, `compare` | predict what would not work, and find what differs afterward |
//! | `extra_keys`, `journal` | find keys that only the cluster has, such as those of earlier copies |
//! | `client_changes`, `census` | find what a repeated copy would undo of the clients' changes |
//! | `inventory` | lists the cluster's keys with their cas tokens |
//! | `unsupported` | finds search indexes and other data that a key's type does not reveal |
//! | `target` | the cluster's limits |
//! | `report` | the result of a copy |

mod census;
mod check;
mod client_changes;
mod cluster;
mod compare;
mod copier;
mod extra_keys;
mod extras;
mod follow;
mod info;
mod inventory;
mod journal;
mod libraries;
mod link;
mod options;
mod origin;
mod pages;
mod queue;
mod reader;
mod replies;
mod report;
mod snapshot;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod unsupported;

pub use check::Forecast;
pub use compare::Comparison;
pub use copier::Copier;
pub use extra_keys::ExtraKeys;
pub use follow::{Event, Follower, Lag, repair};
pub use link::{SourceError, Url};
pub use options::CopyOptions;
pub use origin::Origin;
pub use report::{CopyError, Left, Report};
pub use snapshot::RdbFile;
pub use source::Source;

#[doc(hidden)]
pub use follow::repair_shards;
#[doc(hidden)]
pub use queue::Queue;
