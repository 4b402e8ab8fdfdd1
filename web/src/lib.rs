//! The HTTP port of a server or a load balancer.
//!
//! | path | answers | on |
//! | --- | --- | --- |
//! | `/health` | 200 while the process lives | both |
//! | `/health/cluster` | the findings about the cluster; 503 if there is a problem | both |
//! | `/ready` | 200 if the node is [ready](cluster::readiness), else 503 and the reason | both |
//! | `/metrics` | metrics for Prometheus | both |
//! | `/` and its files | the dashboard | load balancers |
//! | `/api/stream` | the state of the cluster each second, as server-sent events | load balancers |
//! | `/api/read`, `/api/write`, `/api/log` | reads and changes items, changes what is logged; only with the token | both |
//! | `/api/transfer`, `/api/remove` | orders; only with the token | load balancers |
//!
//! The port has a thread of its own, so it answers while its server reads the disk, and delays no
//! request of a client. It knows the counters of the port for clients, and asks its server or load
//! balancer for everything else as a client would, with `stats`.
//!
//! [`report_start`] tells systemd the same as `/ready`.

mod admin;
mod auth;
mod dashboard;
mod health;
mod metrics;
mod node;
mod port;
mod systemd;

pub use node::{Administrator, HttpAccess, Node};
pub use port::HttpPort;
pub use systemd::report_start;
