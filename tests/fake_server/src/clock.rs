//! Virtual time for tests that talk to fake servers over real sockets.
//!
//! Tokio's paused clock jumps to the next timer whenever the runtime is idle, even if a fake server
//! is about to reply. This clock instead advances in small steps, and only while all of the test's
//! fake servers are idle. A stalled thread therefore cannot trigger a timeout, but a server that
//! deliberately stays silent does.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::runtime::Runtime;

/// A step also takes at least this long in real time, in which the kernel delivers what was sent.
const STEP: Duration = Duration::from_millis(2);

/// The threads of one test's fake servers.
type Workers = Arc<Mutex<Vec<Weak<Worker>>>>;

thread_local! {
    static WORKERS: Workers = Workers::default();
}

/// Puts the current runtime on virtual time. It waits for the fake servers that this thread starts.
pub fn start() {
    let workers = WORKERS.with(Arc::clone);
    tokio::time::pause();
    tokio::spawn(async move {
        // The paused clock does not jump while a blocking task runs.
        while tokio::task::spawn_blocking(|| thread::sleep(STEP)).await.is_ok() {
            if try_step(&workers) {
                tokio::time::advance(STEP).await;
            }
        }
    });
}

/// As [`start`], for a runtime that does not run yet.
pub fn start_in(runtime: &Runtime) {
    let _entered = runtime.enter();
    start();
}

/// Whether all workers are idle. If so, a step passes for those that sleep.
fn try_step(workers: &Workers) -> bool {
    let workers = workers.lock().unwrap();
    let alive = || workers.iter().filter_map(Weak::upgrade);
    if !alive().all(|worker| worker.is_idle()) {
        return false;
    }
    for worker in alive() {
        if let State::Sleeping(left) = &mut *worker.state.lock().unwrap() {
            *left = left.saturating_sub(STEP);
        }
    }
    true
}

/// A thread that serves one socket.
struct Worker {
    socket: OwnedFd,
    state: Mutex<State>,
}

enum State {
    Working,
    AwaitingInput,
    Sleeping(Duration),
}

impl Worker {
    fn is_idle(&self) -> bool {
        match *self.state.lock().unwrap() {
            State::Working => false,
            State::AwaitingInput => !self.has_input(PollTimeout::ZERO),
            State::Sleeping(left) => !left.is_zero(),
        }
    }

    fn has_input(&self, within: PollTimeout) -> bool {
        poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], within) == Ok(1)
    }

    fn await_input(&self) {
        *self.state.lock().unwrap() = State::AwaitingInput;
        while !self.has_input(PollTimeout::NONE) {}
        *self.state.lock().unwrap() = State::Working;
    }
}

/// A fake server's socket. The clock stands still unless its owner waits for input, or sleeps.
pub struct Clocked<S> {
    pub socket: S,
    worker: Arc<Worker>,
    workers: Workers,
}

impl<S: AsFd> Clocked<S> {
    /// Must be called on the test's thread.
    pub fn new(socket: S) -> Self {
        Self::among(socket, WORKERS.with(Arc::clone))
    }

    fn among(socket: S, workers: Workers) -> Self {
        let copy = socket.as_fd().try_clone_to_owned().unwrap();
        let worker = Arc::new(Worker { socket: copy, state: Mutex::new(State::Working) });
        workers.lock().unwrap().push(Arc::downgrade(&worker));
        Clocked { socket, worker, workers }
    }

    /// Blocks until this much virtual time has passed, or the server has stopped.
    pub(crate) fn sleep(&self, time: Duration, has_stopped: impl Fn() -> bool) {
        *self.worker.state.lock().unwrap() = State::Sleeping(time);
        while self.worker.is_idle() && !has_stopped() {
            thread::sleep(STEP);
        }
    }
}

impl Clocked<TcpListener> {
    pub fn accept(&self) -> io::Result<Clocked<TcpStream>> {
        self.worker.await_input();
        Ok(Clocked::among(self.socket.accept()?.0, Arc::clone(&self.workers)))
    }
}

impl Read for &Clocked<TcpStream> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.worker.await_input();
        (&self.socket).read(buffer)
    }
}
