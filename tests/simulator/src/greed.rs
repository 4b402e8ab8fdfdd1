//! Simulates crowds of greedy clients, which send large requests to every server and load balancer
//! at once without waiting for replies. The memory held for clients must stay within its limits
//! during any fault.
//!
//! | held | bound | checked |
//! | --- | --- | --- |
//! | batches that wait at a server for a leader | `MAX_PARKED_BYTES` | after each step of the server |
//! | batches on their way through a load balancer | `MAX_ROUTED_BYTES` | after each of its steps |
//! | entries that a leader has not committed | `Config::max_uncommitted_bytes` | `raft::invariants` |
//! | sessions and their replies | the limits of the table | by the model in `oracle/sessions.rs` |
//!
//! A crowd's requests are actually short and only report a large size, so simulating hundreds of
//! megabytes is cheap.
//!
//! A node's port also limits the data that it has read from sockets or has yet to write to them.
//! Testing that limit requires real sockets, so `tests/faults/greedy.rs` and `soak.rs` cover it.

use std::time::Duration;

use cluster::forward::WriteIds;
use lb::routing::Job;
use model::limits::{MAX_PARKED_BYTES, MAX_ROUTED_BYTES, REQUEST_DEADLINE};
use model::request::{ItemFormat, Request};
use replica::control::Input;

use crate::history::key_name;
use crate::world::World;

/// Clients of a crowd at each server and load balancer.
const CROWD: usize = 40;

/// The claimed size of their batches: a value with memcached's option `-I 8m`.
const BATCH_BYTES: usize = 8 << 20;

/// Requests in a batch.
const PIPELINE: usize = 8;

/// The number of all their batches. No client waits for the answers.
const NOBODY: u64 = u64::MAX;

impl World {
    /// Lets a crowd come to every server and load balancer.
    pub(crate) fn send_crowds(&mut self) {
        let get =
            || Request::Get { keys: [key_name(0)].into_iter().collect(), form: ItemFormat::Lines };
        let requests = || (0..PIPELINE).map(|_| get()).collect::<Vec<_>>();
        for _ in 0..CROWD {
            for host in 0..self.hosts.len() {
                let process = self.hosts[host].process.as_ref();
                let Some(process) = process.filter(|process| !process.ports.closed) else {
                    continue;
                };
                let ids = WriteIds::default();
                let batch = process.ports.batch(NOBODY, ids, requests(), BATCH_BYTES);
                self.give(host, Input::Client(batch));
            }
            for lb in 0..self.lbs.len() {
                let now = Duration::from_micros(self.now - self.lbs[lb].started_at);
                let port = self.lbs[lb].port.as_ref().filter(|port| port.stops.is_none());
                let Some(port) = port else { continue };
                let (batch, _) = port.batch(NOBODY, requests(), BATCH_BYTES);
                self.proceed(lb, Some(Job::new(batch, now + REQUEST_DEADLINE)));
            }
        }
    }

    /// Checks what a server holds for clients while it knows no leader.
    pub(crate) fn check_parked(&mut self, host: usize) {
        let Some(driver) = self.hosts[host].driver() else { return };
        let bytes = driver.parked_bytes();
        if bytes > MAX_PARKED_BYTES {
            self.fail(RULE, format!("{bytes} bytes wait at h{host} for a leader"));
        }
    }

    /// Checks what a load balancer holds for its clients.
    pub(crate) fn check_routed(&mut self, lb: usize) {
        let Some(port) = &self.lbs[lb].port else { return };
        let bytes = port.held_bytes();
        if bytes > MAX_ROUTED_BYTES {
            self.fail(RULE, format!("{bytes} bytes are on their way through lb-{}", lb + 1));
        }
    }
}

const RULE: &str = "memory for clients is bounded";
