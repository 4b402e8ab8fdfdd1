//! Virtual time for tests that use real sockets and run all their tasks on the test's thread.
//!
//! With the real clock, a stalled thread makes timers fire spuriously. Tokio's paused clock has a
//! similar problem, because it jumps to the next timer while a packet is waiting in a socket. This
//! clock instead advances with the rounds of the scheduler, each of which polls the sockets. Timers
//! therefore run for their full duration, and time spent in a stall is not counted.
//!
//! The clock does not run ahead of real time, because the kernel's TCP timers and other threads
//! still depend on real time.

use std::thread;
use std::time::{Duration, Instant};

use tokio::{task, time};

const TICK: Duration = Duration::from_millis(1);

/// A packet takes one round, so a round trip is shorter than a tick.
const ROUNDS_PER_TICK: u32 = 4;

/// The thread waits for the real clock after this many ticks. On a busy machine, each wait is long.
const TICKS_PER_WAIT: u32 = 10;

/// Puts the current runtime on this clock, unless its time is virtual already.
pub fn start() {
    if is_paused() {
        return;
    }
    time::pause();
    // This task is always ready, so the paused clock never jumps.
    tokio::spawn(async {
        loop {
            let began = Instant::now();
            for _ in 0..TICKS_PER_WAIT {
                for _ in 1..ROUNDS_PER_TICK {
                    task::yield_now().await;
                }
                time::advance(TICK).await;
            }
            thread::sleep((TICK * TICKS_PER_WAIT).saturating_sub(began.elapsed()));
        }
    });
}

fn is_paused() -> bool {
    let before = time::Instant::now();
    let real = Instant::now();
    while real.elapsed().is_zero() {
        std::hint::spin_loop();
    }
    before.elapsed().is_zero()
}

#[tokio::test]
async fn a_stall_fires_no_timer() {
    start();
    let work = async {
        thread::sleep(50 * TICK);
        time::sleep(2 * TICK).await;
    };
    time::timeout(10 * TICK, work).await.expect("only the timer counts");
}
