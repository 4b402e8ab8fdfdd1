//! A queue of packets in flight, with a thread that delivers each packet at its scheduled time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

/// When a packet arrives; its number, so that of two at one time the first one
/// goes first; where; the packet.
type Item = Reverse<(Instant, u64, usize, Arc<[u8]>)>;

#[derive(Debug, Default)]
struct State {
    under_way: BinaryHeap<Item>,
    number: u64,
    over: bool,
}

/// Hands packets over at their times; its thread ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Courier(Arc<(Mutex<State>, Condvar)>);

impl Courier {
    /// `deliver` is given where a packet goes, and the packet.
    pub(crate) fn start(deliver: impl Fn(usize, &[u8]) + Send + 'static) -> Courier {
        let shared = Arc::new((Mutex::new(State::default()), Condvar::new()));
        let courier = Courier(Arc::clone(&shared));
        std::thread::spawn(move || {
            while let Some((to, packet)) = next(&shared) {
                deliver(to, &packet);
            }
        });
        courier
    }

    /// Hands `packet` over at each of these times.
    pub(crate) fn send(&self, to: usize, packet: &[u8], times: &[Instant]) {
        if times.is_empty() {
            return;
        }
        let packet: Arc<[u8]> = packet.into();
        let (state, changed) = &*self.0;
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        for at in times {
            state.number += 1;
            let number = state.number;
            state.under_way.push(Reverse((*at, number, to, Arc::clone(&packet))));
        }
        changed.notify_one();
    }
}

impl Drop for Courier {
    fn drop(&mut self) {
        let (state, changed) = &*self.0;
        state.lock().unwrap_or_else(PoisonError::into_inner).over = true;
        changed.notify_one();
    }
}

/// Waits for the next packet that is due; `None` at the end.
fn next(shared: &(Mutex<State>, Condvar)) -> Option<(usize, Arc<[u8]>)> {
    let (state, changed) = shared;
    let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if state.over {
            return None;
        }
        let now = Instant::now();
        let due = state.under_way.peek().map(|Reverse((at, ..))| *at);
        state = match due {
            Some(at) if at <= now => {
                return state.under_way.pop().map(|Reverse((_, _, to, packet))| (to, packet));
            }
            Some(at) => {
                let waited = changed.wait_timeout(state, at - now);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
            None => changed.wait(state).unwrap_or_else(PoisonError::into_inner),
        };
    }
}
