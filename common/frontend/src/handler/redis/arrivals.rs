//! Records the arrival times of commands that an outage has delayed.
//!
//! A client that multiplexes its connection keeps sending while an earlier command waits for a
//! leader. It measures the timeout of each blocking command from the moment it sent that command,
//! so the handler must deduct the delay.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// Reads within this interval are merged into one record.
const RESOLUTION: Duration = Duration::from_millis(50);

/// The maximum number of records. At one record per [`RESOLUTION`], they cover at least 102 s,
/// which exceeds the 50 s that a command waits for a leader ([`MAX_PAUSE`](crate::MAX_PAUSE)).
const MAX_READS: usize = 2048;

/// The arrival times of a connection's input. Recording starts when input is read while an earlier
/// batch is still waiting, and ends once all input has been consumed.
#[derive(Default)]
pub(super) struct Arrivals {
    /// The time and size of each recent read.
    reads: VecDeque<(Duration, usize)>,
    outage: Option<Range<Duration>>,
}

impl Arrivals {
    #[cold]
    pub(super) fn handle_input(&mut self, now: Duration, bytes: usize) {
        match self.reads.back_mut() {
            Some((at, sum)) if now < *at + RESOLUTION => *sum += bytes,
            _ => self.reads.push_back((now, bytes)),
        }
        if self.reads.len() > MAX_READS {
            self.reads.pop_front();
        }
    }

    /// Records the period during which the connection waited for a leader.
    pub(super) fn handle_outage(&mut self, outage: Range<Duration>) {
        self.outage = Some(outage);
    }

    /// Returns how long the outage delayed the command that is followed by `bytes_behind` bytes of
    /// input.
    pub(super) fn delay(&self, bytes_behind: usize) -> Duration {
        let Some(outage) = &self.outage else { return Duration::ZERO };

        // Walk back from the newest read to the one that delivered the end of the command.
        let mut sum = 0;
        let read = self.reads.iter().rev().find(|(_, bytes)| {
            sum += bytes;
            sum > bytes_behind
        });
        outage.end.saturating_sub(read.map_or(outage.start, |(at, _)| outage.start.max(*at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_delayed_from_its_last_byte_to_the_end_of_the_outage() {
        let mut arrivals = Arrivals::default();
        for second in [3, 9, 12] {
            arrivals.handle_input(Duration::from_secs(second), 20);
        }
        assert_eq!(arrivals.delay(60), Duration::ZERO, "a slow batch is no outage");
        arrivals.handle_outage(Duration::from_secs(1)..Duration::from_secs(10));
        let delays = [60, 59, 40, 20, 0].map(|behind| arrivals.delay(behind).as_secs());
        assert_eq!(delays, [9, 7, 7, 1, 0]);
    }
}
