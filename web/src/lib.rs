//! The HTTP port of a server or a load balancer.
//!
//! | path | response | served by |
//! | --- | --- | --- |
//! | `/health` | 200 while the process is alive | both |
//! | `/health/cluster` | the findings about the cluster; 503 if there is a problem | both |
//! | `/ready` | 200 if the node is [ready](cluster::readiness), else 503 and the reason | both |
//! | `/metrics` | metrics for Prometheus | both |
//! | `/` and its files | the dashboard | load balancers |
//! | `/api/stream` | the state of the cluster or of all shards each second, as server-sent events | load balancers |
//! | `/api/read`, `/api/write`, `/api/log` | reads or changes items, or changes the log level; requires the token | both |
//! | `/api/transfer`, `/api/remove` | operator orders; requires the token | load balancers |
//!
//! The port runs on its own thread, so it responds even while its server is reading the disk, and
//! never delays a client's request. It reads the client port's counters directly, and gets
//! everything else from its server or load balancer with `stats` requests, as a client would. The
//! dashboard reaches other shards over the load balancer's links to them.
//!
//! [`report_start`] reports the same readiness to systemd as `/ready`.

mod admin;
mod auth;
mod dashboard;
mod health;
mod metrics;
mod node;
mod port;
mod submit;
mod systemd;

pub use node::{Administrator, HttpAccess, Node};
pub use port::HttpPort;
pub use systemd::report_start;
