//! Virtual time for tests with real sockets, whose tasks all run on the test's thread.
//!
//! On the real clock, a stalled thread fires the product's timers. tokio's paused clock does so,
//! too: it jumps to the next timer while a packet waits in a socket. This clock counts the rounds of
//! the scheduler instead, each of which polls the sockets. So a timer counts in full, and a stall
//! does not count.
//!
//! The clock does not outrun the real one, because the kernel's timers for TCP and other threads
//! still need real time.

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
