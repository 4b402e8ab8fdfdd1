//! The load balancer. It tracks the servers and the leader, forms the cluster, admits new servers,
//! and tells clients which servers to use.
//!
//! Leaders are elected by Raft alone; the load balancer only observes and makes requests.
//! Everything it knows comes from the reports that servers send every 250 ms and on every change,
//! and it may lose that knowledge at any time. It must never form a second cluster where one
//! already exists, which [`cluster::bootstrap`] and [`cluster::saved_state`] prevent.
//!
//! Decisions are made by two state machines that use no sockets, clock or disk: [`Balancer`] for
//! the cluster, and [`routing::Router`] for client requests. Each module may depend on those listed
//! above it:
//!
//! | module | contents |
//! | --- | --- |
//! | [`config`] | the options of a load balancer |
//! | [`cluster`] | servers, the leader and events; the rules for bootstrap and discovery |
//! | [`routing`] | routing of client requests to servers, and of the replies back |
//! | [`forwarding`] | the choice of the shard for each client request |
//! | [`balancer`] | forming the cluster, admitting servers and failover |
//! | [`stats`] | the state of the cluster, for `stats` and `store status` |
//! | `runtime` | [`run`]: links, the clock, the disk and the client port |

pub mod balancer;
pub mod cluster;
pub mod config;
pub mod forwarding;
pub mod routing;
mod runtime;
pub mod stats;

pub use balancer::Balancer;
pub use runtime::run;
