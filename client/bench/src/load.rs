//! The event loop of the load generator.
//!
//! The loop uses edge-triggered readiness and needs one read and one write per round trip. All
//! connections share the same buffers, which therefore stay in the CPU cache. A connection buffers
//! bytes of its own only after a partial read or write.
//!
//! `lib.rs` creates a [`Load`] for the prefill, for the measurement and for each round of the
//! cleanup. Each connection sends a batch of requests and waits for all of their replies before it
//! sends the next batch.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use cluster::status::NodeKind;
use indicatif::ProgressBar;
use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeSpec, TimeValLike};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use super::message::{Kind, Reply, Step};
use super::options::Plan;
use super::redis::WAITAOF;
use super::report::Tally;
use super::scanner::Scanner;
use super::socket::Socket;
use super::targets::{Targets, local_error};
use super::workload::Workload;
use client_core::connection::unix_socket;
use client_core::error::{ADVICE_SERVER, Error, Tried};

/// A cell that ends the benchmark early when it is set. Its value is the exit code for the process.
pub type Ends = OnceLock<u8>;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// The interval for checking the clock, the progress bar and lost connections.
const TICK: Duration = Duration::from_millis(20);
/// The interval between updates of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for outstanding replies at the end of a run.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A run with a fixed number of requests ends if no request has succeeded for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 256 * 1024;

/// A request that is in flight.
#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    kind: Kind,
    /// The number of the request's key.
    key: u32,
    /// The time from which latency is measured: when the request was sent or, at a fixed rate, when
    /// it was due.
    since: Instant,
}

/// One connection and its in-flight requests.
#[derive(Debug)]
struct LoadConnection {
    /// `None` while waiting to reconnect.
    socket: Option<Socket>,
    /// Whether the connection is established and set up.
    connected: bool,
    retry_at: Instant,
    /// The requests of the current batch, in the order in which they were sent.
    batch: Vec<PendingRequest>,
    /// The number of requests in the current batch whose replies have arrived.
    replied: usize,
    scanner: Scanner,
    /// The bytes that the socket has not accepted yet.
    unsent: Vec<u8>,
    /// The received bytes of an incomplete reply that the scanner has not consumed yet.
    unread: Vec<u8>,
}

impl LoadConnection {
    fn is_idle(&self) -> bool {
        self.connected && self.replied == self.batch.len()
    }
}

/// The connections and statistics of a benchmark run.
pub(crate) struct Load<'a> {
    plan: &'a Plan,
    targets: &'a mut Targets,
    poll: Poll,
    connections: Vec<LoadConnection>,
    workload: Workload<'a>,
    ends: &'a Ends,
    schedule: Option<Schedule>,
    tally: Tally,
    /// The number of requests that may still be sent.
    budget: u64,
    /// The connections that have no request in flight. Used when sending at a fixed rate.
    idle: Vec<usize>,
    in_flight: u64,
    output: Vec<u8>,
    input: Vec<u8>,
}

impl<'a> Load<'a> {
    /// Opens all connections.
    pub(crate) fn new(
        plan: &'a Plan,
        targets: &'a mut Targets,
        workload: Workload<'a>,
        ends: &'a Ends,
    ) -> Result<Self, Error> {
        let poll = Poll::new().map_err(|error| local_error(&error))?;
        let mut connections = Vec::with_capacity(plan.connections);
        for index in 0..plan.connections {
            let socket = connect(targets, index, &poll)?;
            connections.push(LoadConnection {
                socket: Some(socket),
                connected: true,
                retry_at: Instant::now(),
                batch: Vec::with_capacity(plan.pipeline),
                replied: 0,
                scanner: Scanner::new(targets.redis.as_ref()),
                unsent: Vec::new(),
                unread: Vec::new(),
            });
        }
        let schedule = match plan.rate {
            Some(rate) => Some(Schedule::new(rate, &poll).map_err(|error| local_error(&error))?),
            None => None,
        };
        Ok(Load {
            plan,
            targets,
            poll,
            connections,
            workload,
            ends,
            schedule,
            tally: Tally::new(),
            budget: plan.requests.unwrap_or(u64::MAX),
            idle: (0..plan.connections).collect(),
            in_flight: 0,
            output: Vec::new(),
            input: vec![0; READ_BYTES],
        })
    }

    /// Warms up, runs the measurement and waits for the outstanding replies.
    pub(crate) fn run(mut self, progress: &ProgressBar) -> io::Result<Tally> {
        let mut stopwatch = Stopwatch::start();
        let begin = stopwatch.started();
        if let Some(schedule) = &mut self.schedule {
            schedule.start(begin);
        }
        let warmup = self.plan.warmup();
        let mut is_warm = warmup.is_zero();

        // The time and the number of completed requests at the last update of the progress bar.
        let mut last_shown = (begin, 0);
        let mut events = Events::with_capacity(1024);
        self.send_on_idle(begin);
        loop {
            match self.poll.poll(&mut events, Some(TICK)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result?,
            }
            self.handle_events(&events);
            let now = Instant::now();

            // At the end of the warm-up, discard everything measured so far.
            if !is_warm && now - begin >= warmup {
                is_warm = true;
                stopwatch = Stopwatch::start();
                self.tally = Tally::new();
                last_shown = (now, 0);
            }
            if self.is_over(is_warm, &stopwatch, now) {
                break;
            }
            self.reconnect(now);
            self.send_on_idle(now);
            if now - last_shown.0 >= PROGRESS_INTERVAL {
                let done = self.tally.done();
                let per_second = (done - last_shown.1) as f64 / (now - last_shown.0).as_secs_f64();
                let warming = if is_warm { "" } else { ", warming up" };
                progress.set_message(format!("{per_second:.0} ops/s{warming}"));
                let millis = (now - begin).as_millis() as u64;
                progress.set_position(self.plan.requests.map_or(millis, |_| done));
                last_shown = (now, done);
            }
        }
        self.tally.close(stopwatch.read());

        // Take the results first, so that replies that arrive while draining are not counted.
        let tally = std::mem::take(&mut self.tally);
        self.drain(&mut events)?;
        Ok(tally)
    }

    fn is_over(&self, warm: bool, watch: &Stopwatch, now: Instant) -> bool {
        if self.ends.get().is_some() {
            return true;
        }
        match self.plan.requests {
            None => warm && now - watch.started() >= self.plan.duration,
            Some(_) => {
                self.budget == 0 && self.in_flight == 0 || self.tally.idle(now) > STALL_TIMEOUT
            }
        }
    }

    /// Waits for in-flight requests so that they do not disturb the next run.
    fn drain(&mut self, events: &mut Events) -> io::Result<()> {
        self.budget = 0;
        let until = Instant::now() + DRAIN_TIMEOUT;
        while self.in_flight > 0 && Instant::now() < until {
            match self.poll.poll(events, Some(TICK)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result?,
            }
            self.handle_events(events);
        }
        Ok(())
    }

    fn handle_events(&mut self, events: &Events) {
        for event in events {
            match (event.token(), &self.schedule) {
                (TIMER, Some(schedule)) => schedule.acknowledge_tick(),
                (token, _) => self.handle_event(token.0, event.is_writable()),
            }
        }
    }

    /// Handles a readiness event: completes a pending connect, or sends and receives what it can.
    fn handle_event(&mut self, index: usize, writable: bool) {
        let lane = &mut self.connections[index];
        if !lane.connected {
            // This event is about a reconnect, which has either succeeded, failed or not finished.
            match lane.socket.take() {
                Some(Socket::Plain(stream)) if matches!(stream.take_error(), Ok(None)) => {
                    let unix = self.targets.access().unix_socket.as_ref();
                    let peer =
                        unix.map_or_else(|| stream.peer_addr(), |_| Ok(unix_socket::ADDRESS));
                    let Ok(peer) = peer else {
                        // The connection is not established yet.
                        lane.socket = Some(Socket::Plain(stream));
                        return;
                    };
                    match Socket::set_up(stream.into(), peer, self.targets) {
                        Ok(socket) => lane.socket = Some(socket),
                        Err(error) => {
                            return self
                                .drop_connection(index, &format!("cannot connect: {error}"));
                        }
                    }
                    lane.connected = true;
                    return self.send_batch(index, Instant::now());
                }
                Some(_) => return self.drop_connection(index, "cannot connect"),
                None => return,
            }
        }
        if writable && let Some(socket) = &mut lane.socket {
            // Any error here is reported again by the calls below.
            let _ = socket.flush();
            let unsent = std::mem::take(&mut lane.unsent);
            self.send(index, &unsent);
        }
        self.receive(index);
    }

    /// Reads until the socket is drained. A short read indicates this without another system call.
    fn receive(&mut self, index: usize) {
        loop {
            let lane = &mut self.connections[index];
            let Some(socket) = &mut lane.socket else { return };

            // Put the leftover of the previous read in front of the new bytes.
            let kept = lane.unread.len();
            self.input[..kept].copy_from_slice(&lane.unread);
            let received = match socket.read(&mut self.input[kept..]) {
                Ok(0) => return self.drop_connection(index, "the server closed the connection"),
                Ok(received) => received,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => {
                    return self.drop_connection(index, &format!("connection lost: {error}"));
                }
            };
            let is_drained =
                kept + received < self.input.len() && socket.is_empty_after_short_read();
            let now = Instant::now();
            let filled = kept + received;
            let has_sent_waitaof = self.connections[index].scanner.is_before_waitaof();
            if !self.scan(index, filled, now) {
                return self.drop_connection(index, "an answer that does not fit the request");
            }
            if self.connections[index].is_idle() {
                self.send_batch(index, now);
            } else if !has_sent_waitaof
                && self.targets.redis.is_some_and(|redis| redis.waits_after_reply(self.plan))
                && self.connections[index].scanner.is_before_waitaof()
            {
                // With `--waitaof-after-reply`, the write's reply has just arrived.
                self.send(index, WAITAOF);
            }
            if is_drained {
                return;
            }
        }
    }

    /// Counts the replies in the shared input buffer. Returns `false` if they are malformed.
    fn scan(&mut self, index: usize, filled: usize, now: Instant) -> bool {
        let lane = &mut self.connections[index];
        let input = &self.input[..filled];
        let mut at = 0;
        let mut succeeded = false;
        while let Some(flight) = lane.batch.get(lane.replied) {
            let key = (self.workload.keys(), flight.key);
            match lane.scanner.next(flight.kind, key, input, &mut at) {
                Step::More => break,
                Step::Garbage => return false,
                Step::Reply(reply) => {
                    lane.replied += 1;
                    self.in_flight -= 1;
                    let latency = now.saturating_duration_since(flight.since);
                    match reply {
                        Reply::Stored => self.tally.set(latency),
                        Reply::Deleted => {
                            self.workload.note_deleted(flight.key);
                            self.tally.set(latency);
                        }
                        Reply::Hit => self.tally.get(latency, true),
                        Reply::Miss => self.tally.get(latency, false),
                        Reply::Refused(line) => {
                            self.tally.error(&String::from_utf8_lossy(line), 1);
                        }
                    }
                    succeeded |= !matches!(reply, Reply::Refused(_));
                }
            }
        }
        if succeeded {
            self.tally.mark(now);
        }
        lane.unread.clear();
        lane.unread.extend_from_slice(&input[at..]);
        // Leftover bytes are an error if every request already has its reply.
        lane.unread.is_empty() || lane.replied < lane.batch.len()
    }

    /// Sends the next requests on an idle connection, if any remain.
    fn send_batch(&mut self, index: usize, now: Instant) {
        let mut output = std::mem::take(&mut self.output);
        output.clear();
        let lane = &mut self.connections[index];
        lane.batch.clear();
        lane.replied = 0;
        while lane.batch.len() < self.plan.pipeline && self.budget > 0 {
            let since = match &mut self.schedule {
                None => now,
                Some(schedule) => match schedule.take(now) {
                    Some(due) => due,
                    None => break,
                },
            };
            let Some((kind, key)) = self.workload.push_next(&mut output) else {
                self.budget = 0;
                break;
            };
            lane.batch.push(PendingRequest { kind, key, since });
            self.budget -= 1;
        }
        self.in_flight += lane.batch.len() as u64;
        if lane.batch.is_empty() {
            self.idle.push(index);
        } else {
            self.send(index, &output);
        }
        self.output = output;
    }

    /// Sends requests on idle connections for as long as any are due.
    fn send_on_idle(&mut self, now: Instant) {
        while self.budget > 0
            && self.schedule.as_ref().is_none_or(|schedule| schedule.next_due() <= now)
        {
            let Some(index) = self.idle.pop() else { return };
            if self.connections[index].is_idle() {
                self.send_batch(index, now);
            }
        }
    }

    /// Writes `bytes` to a connection, and buffers whatever the socket does not accept.
    fn send(&mut self, index: usize, bytes: &[u8]) {
        let lane = &mut self.connections[index];
        let Some(socket) = &mut lane.socket else { return };
        let mut sent = 0;
        while sent < bytes.len() {
            match socket.write(&bytes[sent..]) {
                Ok(written) => sent += written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    lane.unsent.extend_from_slice(&bytes[sent..]);
                    return;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    return self.drop_connection(index, &format!("connection lost: {error}"));
                }
            }
        }
    }

    /// Drops a connection, counts its in-flight requests as errors, and schedules a reconnect.
    fn drop_connection(&mut self, index: usize, why: &str) {
        let lane = &mut self.connections[index];
        let unanswered = (lane.batch.len() - lane.replied) as u64;
        self.in_flight -= unanswered;
        self.tally.error(why, unanswered);
        if !lane.connected {
            self.tally.connect_failure();
        }
        lane.socket = None;
        lane.connected = false;
        lane.batch.clear();
        lane.replied = 0;
        lane.unsent.clear();
        lane.unread.clear();
        lane.scanner = Scanner::new(self.targets.redis.as_ref());
        lane.retry_at = Instant::now() + RECONNECT_DELAY;
    }

    /// Starts a non-blocking connect for each lost connection whose retry delay has passed.
    fn reconnect(&mut self, now: Instant) {
        let is_due = |lane: &LoadConnection| lane.socket.is_none() && lane.retry_at <= now;
        if !self.connections.iter().any(is_due) {
            return;
        }
        self.targets.refresh();
        for index in 0..self.connections.len() {
            if !is_due(&self.connections[index]) {
                continue;
            }
            let opened = self.targets.server_for(index).ok_or(ErrorKind::NotFound.into());
            let opened = opened.and_then(|address| match &self.targets.access().unix_socket {
                Some(path) => unix_socket::connect(path).map(TcpStream::from_std),
                None => TcpStream::connect(address)
                    .and_then(|stream| stream.set_nodelay(true).map(|()| stream)),
            });
            let opened = opened.and_then(|mut stream| {
                let interest = Interest::READABLE | Interest::WRITABLE;
                self.poll.registry().register(&mut stream, Token(index), interest)?;
                Ok(stream)
            });
            match opened {
                Ok(stream) => self.connections[index].socket = Some(Socket::Plain(stream)),
                Err(_) => self.drop_connection(index, "cannot connect"),
            }
        }
    }
}

/// Opens connection number `index` and registers it with `poll`. This blocks.
fn connect(targets: &Targets, index: usize, poll: &Poll) -> Result<Socket, Error> {
    let unreachable = |tried: Vec<Tried>| Error::Unreachable { tried, advice: ADVICE_SERVER };
    let address = targets.server_for(index).ok_or_else(|| unreachable(Vec::new()))?;
    let opened = match &targets.access().unix_socket {
        Some(path) => unix_socket::connect(path),
        None => std::net::TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)
            .and_then(|stream| stream.set_nodelay(true).map(|()| stream)),
    };
    let opened = opened.and_then(|stream| {
        let interest = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(&mut SourceFd(&stream.as_raw_fd()), Token(index), interest)?;
        Socket::set_up(stream, address, targets)
    });
    opened.map_err(|error| {
        unreachable(vec![Tried { address, kind: NodeKind::Server, said: error.to_string() }])
    })
}

// Scheduling for fixed-rate runs.
//
// epoll timeouts have a resolution of one millisecond, which is too coarse for many thousands of
// requests per second, so a periodic timerfd wakes the loop instead. The timer must be read before
// it wakes the loop again.

/// The poll token of the timer.
pub(crate) const TIMER: Token = Token(usize::MAX);

/// The minimum timer period. A shorter one would cost more CPU than the added precision is worth.
const MIN_PERIOD: Duration = Duration::from_micros(50);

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
        let period = Duration::from_nanos(interval_ns as u64).max(MIN_PERIOD);
        let period = Expiration::Interval(TimeSpec::from_duration(period));
        timer.set(period, TimerSetTimeFlags::empty())?;
        Ok(Schedule { started: Instant::now(), interval_ns, issued: 0, timer })
    }

    /// Starts the schedule. The first request is due at `begin`.
    pub(crate) fn start(&mut self, begin: Instant) {
        self.started = begin;
    }

    /// Returns the time at which the next request is due.
    pub(crate) fn next_due(&self) -> Instant {
        self.started + Duration::from_nanos((self.issued as f64 * self.interval_ns) as u64)
    }

    /// Takes the next request if it is due, and returns the time at which it was due.
    pub(crate) fn take(&mut self, now: Instant) -> Option<Instant> {
        let due = self.next_due();
        if due > now {
            return None;
        }
        self.issued += 1;
        Some(due)
    }

    /// Acknowledges a tick. Call this whenever the loop wakes up for [`TIMER`].
    pub(crate) fn acknowledge_tick(&self) {
        // An error means that the timer has not expired again.
        let _ = self.timer.wait();
    }
}

/// Measures elapsed time and the CPU time used by this process.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    started: Instant,
    cpu_us: i64,
}

impl Stopwatch {
    /// Starts a new stopwatch.
    pub fn start() -> Self {
        Stopwatch { started: Instant::now(), cpu_us: cpu_us() }
    }

    /// Returns the time at which the stopwatch was started.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Returns the elapsed time in seconds and the CPU time in microseconds since the start.
    pub fn read(&self) -> (f64, f64) {
        (self.started.elapsed().as_secs_f64(), (cpu_us() - self.cpu_us) as f64)
    }
}

fn cpu_us() -> i64 {
    getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| {
        usage.user_time().num_microseconds() + usage.system_time().num_microseconds()
    })
}

#[cfg(test)]
mod tests {
    use mio::Events;

    use super::*;

    #[test]
    fn schedule_timer_fires_repeatedly() {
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
            schedule.acknowledge_tick();
        }
        // Five ticks of half a millisecond make five requests due, in addition to the one due at
        // the start.
        let now = Instant::now();
        assert!((0..6).all(|_| schedule.take(now).is_some()));
    }
}
