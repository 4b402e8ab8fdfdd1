//! Where the time of a batch goes, for the log of slow requests.

use std::time::Duration;

use model::request::{TraceId, WriteIds};

/// What a batch waits for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Wait {
    /// Its turn.
    #[default]
    Quantum,
    /// A leader.
    Leader,
    /// The answer of another server.
    Answer,
    /// A majority that has the writes on its disks, or that confirms the leader for reads.
    Majority,
}

/// Where the time of a batch went, as far as its service tells.
#[derive(Clone, Copy, Default, Debug)]
pub struct Waits {
    now: Wait,
    /// On the service's clock. `None`: it has not told anything yet.
    since: Option<Duration>,
    /// For each [`Wait`], in microseconds. A batch that waits for an hour has failed long before.
    spent_us: [u32; 4],
    disk_us: u32,
    /// Whether it has waited for a leader, however briefly.
    pub(crate) has_lacked_leader: bool,
    /// The name by which other nodes know the batch.
    pub(crate) trace: Option<TraceId>,
}

impl Waits {
    /// The waits of a batch that another node has sent with these ids.
    pub fn of(ids: &WriteIds) -> Waits {
        Waits { trace: ids.trace(), ..Waits::default() }
    }

    /// The batch is sent to another node, with these ids. From `now` on, it waits for the answer.
    pub fn send(&mut self, ids: &WriteIds, now: Duration) {
        self.trace = ids.trace();
        self.begin(Wait::Answer, now);
    }

    /// From `now` on, the batch waits for `next`.
    pub fn begin(&mut self, next: Wait, now: Duration) {
        if let Some(since) = self.since {
            let spent = &mut self.spent_us[self.now as usize];
            *spent = spent.saturating_add(micros(now.saturating_sub(since)));
        }
        self.has_lacked_leader |= next == Wait::Leader;
        (self.now, self.since) = (next, Some(now));
    }

    /// While the batch waits for a majority: this server's own disk had the writes at `time`.
    pub fn synced(&mut self, time: Duration) {
        self.disk_us = micros(time.saturating_sub(self.since.unwrap_or(time)));
    }

    /// The milliseconds of each wait and of this server's disk, if the batch took `took`.
    pub(crate) fn millis(&self, took: Duration) -> ([u64; 4], u64) {
        let mut spent_us = self.spent_us.map(u64::from);
        let known_us: u64 = spent_us.iter().sum();
        spent_us[self.now as usize] += u64::from(micros(took)).saturating_sub(known_us);
        let majority_us = &mut spent_us[Wait::Majority as usize];
        let disk_us = u64::from(self.disk_us).min(*majority_us);
        *majority_us -= disk_us;
        (spent_us.map(|us| us / 1000), disk_us / 1000)
    }
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}
