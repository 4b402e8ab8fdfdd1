//! Measures the pauses while all items of a keystore expire in the same moment, without and with a
//! checkpoint that shares the items.
//!
//! It sweeps as a server does, a small step after the other, with sets in between. The longest step
//! and the longest set show what a client would notice; the allocator has the largest part in both.
//! Times are those of the processor, so they hardly depend on other work on the machine.
//!
//! `cargo run --release -p store-server --example expiry_bench [ITEMS]`

use std::time::Duration;

use model::operation::{Operation, Store, StoreVerb};
use nix::time::{ClockId, clock_gettime};
use state::command::{Action, Command};
use state::keystore::{Keystore, KeystoreLimits};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// As in a server: see `SWEPT_SLOTS` in `server/src/requests/writes/expiry.rs`.
const SLOTS: usize = 2 * 1024;

/// Sets between two steps.
const SETS: u64 = 20;

const BEGIN_MS: u64 = 1_800_000_000_000;
const LIFE_S: u64 = 60;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let items = std::env::args().nth(1).map_or(Ok(1_000_000), |items| items.parse())?;
    for is_frozen in [false, true] {
        bench(items, is_frozen);
    }
    Ok(())
}

fn bench(items: u64, is_frozen: bool) {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for number in 0..items {
        set(&mut keystore, number, BEGIN_MS, LIFE_S as i64);
    }
    let frozen = is_frozen.then(|| keystore.freeze());
    let (mut steps, mut sets) = (Vec::new(), Vec::new());
    let begin = cpu_time();
    let mut number = items;
    while steps.is_empty() || keystore.is_to_be_swept() {
        for _ in 0..SETS {
            number += 1;
            sets.push(timed(|| set(&mut keystore, number, BEGIN_MS + LIFE_S * 1000, 0)));
        }
        steps.push(timed(|| keystore.sweep(SLOTS)));
    }
    let beside = if is_frozen { " beside a checkpoint" } else { "" };
    println!("{items} items expired{beside}; swept in {:.0?}", cpu_time() - begin);
    drop(frozen);
    for (what, times) in [("steps", &mut steps), ("sets", &mut sets)] {
        times.sort();
        let at = |permille: usize| times[(times.len() - 1) * permille / 1000];
        let count = times.len();
        println!(
            "{count} {what}: p50 {:.1?}, p99 {:.1?}, longest {:.1?}",
            at(500),
            at(990),
            at(1000)
        );
    }
}

fn timed(work: impl FnOnce()) -> Duration {
    let begin = cpu_time();
    work();
    cpu_time() - begin
}

/// The time that this thread was on a processor.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Into::into)
}

fn set(keystore: &mut Keystore, number: u64, clock_ms: u64, exptime: i64) {
    let key = format!("key:{number:012}");
    let store = Store {
        verb: StoreVerb::Set,
        key: key.as_bytes(),
        flags: 0,
        exptime,
        value: &[b'v'; 100][..],
    };
    let action = Action::Write(Operation::Store(store));
    let index = keystore.applied() + 1;
    keystore.apply(index, &Command::new(clock_ms, None, action));
}
