//! Which servers are in contact with this load balancer.
//!
//! A server leaves the rotation at once when its link closes or it says goodbye. Otherwise it
//! leaves after [`SILENT_AFTER`] without a report. This concerns contact with one load balancer
//! only. Whether a silent server still votes is the cluster's decision, made by a committed change.

use std::time::Duration;

use model::limits::{REPORT_INTERVAL, SILENT_AFTER};

use super::registry::{Contact, Registry};

/// A longer gap between two ticks means that this process itself stood still: stopped, swapped out
/// or starved.
const STALL: Duration = Duration::from_millis(500);

/// After such a stall, no server counts as silent for this time, because the reports that arrived
/// meanwhile must be handled first. Otherwise one stall of the load balancer would empty the
/// rotation.
const GRACE: Duration = REPORT_INTERVAL;

const _: () = assert!(STALL.as_millis() < SILENT_AFTER.as_millis());

/// Measures the time between ticks, to notice stalls.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    last_tick: Duration,
    grace_until: Duration,
}

impl Liveness {
    /// Marks servers as silent that have not reported for too long. Returns their names.
    pub(crate) fn tick(&mut self, now: Duration, registry: &mut Registry) -> Vec<String> {
        if now.saturating_sub(self.last_tick) > STALL {
            self.grace_until = now + GRACE;
        }
        self.last_tick = now;
        if now < self.grace_until {
            return Vec::new();
        }
        let mut silent = Vec::new();
        for entry in registry.iter_mut() {
            if entry.is_live() && now.saturating_sub(entry.last_heard) >= SILENT_AFTER {
                entry.contact = Contact::Silent;
                silent.push(entry.name().to_owned());
            }
        }
        silent
    }
}
