//! The load balancer. It knows the servers and the leader, forms the cluster, lets fresh servers
//! in, and tells clients which servers to use.
//!
//! Raft alone elects leaders; the load balancer observes and asks. All its knowledge comes from the
//! reports that servers send to it, every 250 ms and on every change. It can lose that knowledge at
//! any time. It must never form a second cluster where one exists: [`cluster::bootstrap`] and
//! [`cluster::saved_state`] prevent that.
//!
//! Two state machines make the decisions, without sockets, clock or disk: [`Balancer`] for the
//! cluster, and [`routing::Router`] for the requests of clients. Each room may use those above it:
//!
//! | room | contents |
//! | --- | --- |
//! | [`config`] | the options of a load balancer |
//! | [`cluster`] | servers, the leader and events; the rules for bootstrap and discovery |
//! | [`routing`] | the way of a client's requests to the servers and back |
//! | [`balancer`] | what to do about that knowledge: form the cluster, admit servers, fail over |
//! | [`stats`] | the state of the cluster, for `stats` and `store status` |
//! | `runtime` | [`run`]: links, the clock, the disk and the port for clients |

pub mod balancer;
pub mod cluster;
pub mod config;
pub mod routing;
mod runtime;
pub mod stats;

pub use balancer::Balancer;
pub use runtime::run;
