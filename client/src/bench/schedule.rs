//! The schedule for a fixed rate.
//!
//! epoll has a resolution of a millisecond, which is too coarse for many thousand requests per
//! second. So a periodic timer descriptor wakes the loop. Its next period starts when it is read.

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Interest, Poll, Token};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

/// The token of the timer.
pub(crate) const TIMER: Token = Token(usize::MAX);

/// The shortest period. Shorter ones would cost more CPU than they add precision.
const FINEST: Duration = Duration::from_micros(50);

/// A schedule of equally spaced requests.
#[derive(Debug)]
pub(crate) struct Schedule {
    started: Instant,
    interval_ns: f64,
    issued: u64,
    timer: TimerFd,
}

impl Schedule {
    pub(crate) fn new(rate: f64, poll: &Poll) -> io::Result<Self> {
        let interval_ns = 1e9 / rate;
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)?;
        let descriptor = timer.as_fd().as_raw_fd();
        poll.registry().register(&mut SourceFd(&descriptor), TIMER, Interest::READABLE)?;
        let period = Duration::from_nanos(interval_ns as u64).max(FINEST);
        let period = Expiration::Interval(TimeSpec::from_duration(period));
        timer.set(period, TimerSetTimeFlags::empty())?;
        Ok(Schedule { started: Instant::now(), interval_ns, issued: 0, timer })
    }

    /// Starts the schedule. The first request is due at `begin`.
    pub(crate) fn start(&mut self, begin: Instant) {
        self.started = begin;
    }

    /// When the next request is due.
    pub(crate) fn next_due(&self) -> Instant {
        self.started + Duration::from_nanos((self.issued as f64 * self.interval_ns) as u64)
    }

    /// Takes the next request if it is due. Returns the time at which it was due.
    pub(crate) fn take(&mut self, now: Instant) -> Option<Instant> {
        let due = self.next_due();
        if due > now {
            return None;
        }
        self.issued += 1;
        Some(due)
    }

    /// Call this when the loop wakes up for [`TIMER`].
    pub(crate) fn ticked(&self) {
        // An error means that the timer has not expired again.
        let _ = self.timer.wait();
    }
}

#[cfg(test)]
mod tests {
    use mio::Events;

    use super::*;

    #[test]
    fn the_timer_ticks_again_and_again() {
        let mut poll = Poll::new().unwrap();
        let begin = Instant::now();
        let mut schedule = Schedule::new(2000.0, &poll).unwrap();
        schedule.start(begin);
        let mut events = Events::with_capacity(4);
        for _ in 0..5 {
            while let Err(error) = poll.poll(&mut events, Some(Duration::from_secs(60))) {
                assert_eq!(error.kind(), std::io::ErrorKind::Interrupted);
            }
            assert!(events.iter().any(|event| event.token() == TIMER));
            schedule.ticked();
        }
        // Five ticks of half a millisecond, and the request that is due at the start.
        let now = Instant::now();
        assert!((0..6).all(|_| schedule.take(now).is_some()));
    }
}
