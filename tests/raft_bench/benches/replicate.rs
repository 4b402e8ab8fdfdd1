//! Measures how many entries per second one CPU core can replicate and apply on three in-memory
//! nodes, for both this project's Raft core and raft-rs 0.7:
//!
//! ```text
//! cargo bench --manifest-path tests/raft_bench/Cargo.toml
//! ```
//!
//! The table shows the best sample for each library, in millions of 100-byte entries per second:
//!
//! | proposals in a batch | this core | raft-rs | ratio |
//! | --- | ---: | ---: | ---: |
//! | 64 | 5.44 | 1.68 | 3.2 |
//! | 256 | 5.64 | 1.89 | 3.0 |
//! | 1024 | 5.57 | 2.31 | 2.4 |

use divan::Bencher;
use divan::counter::ItemsCount;
use store_raft_bench::{Cluster, Ours, RaftRs};

const BATCHES: [u64; 5] = [1, 16, 64, 256, 1024];

/// Entries of one sample; a multiple of every batch.
const ENTRIES: u64 = 256 * 1024;

fn main() {
    divan::main();
}

fn measure<C: Cluster>(bencher: Bencher<'_, '_>, batch: u64) {
    let mut cluster = C::new();
    cluster.replicate(ENTRIES, batch);
    bencher.counter(ItemsCount::new(ENTRIES)).bench_local(|| cluster.replicate(ENTRIES, batch));
}

#[divan::bench(args = BATCHES, sample_count = 20, sample_size = 1)]
fn ours(bencher: Bencher<'_, '_>, batch: u64) {
    measure::<Ours>(bencher, batch);
}

#[divan::bench(args = BATCHES, sample_count = 20, sample_size = 1)]
fn raft_rs(bencher: Bencher<'_, '_>, batch: u64) {
    measure::<RaftRs>(bencher, batch);
}
