//! Starves a process of CPU time by suspending it for 90% of the time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::process::signal;

/// A process that stands still for nine tenths of the time.
pub struct Starved {
    pid: u32,
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Starved {
    /// It stands still for `pause` each time.
    pub fn new(pid: u32, pause: Duration) -> Starved {
        let ends = Arc::new(AtomicBool::new(false));
        let ended = Arc::clone(&ends);
        let thread = thread::spawn(move || {
            while !ended.load(Ordering::Relaxed) {
                signal(pid, Signal::SIGSTOP);
                thread::sleep(pause);
                signal(pid, Signal::SIGCONT);
                thread::sleep(pause / 9);
            }
        });
        Starved { pid, ends, thread: Some(thread) }
    }
}

impl Drop for Starved {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        signal(self.pid, Signal::SIGCONT);
    }
}
