//! A workload of writes of every kind in both protocols, with an exact check of the resulting data.
//!
//! ```text
//! let mut workload = Workload::start(&servers);
//! workload.during(|| kill_and_restart()).unwrap();
//! workload.check(&servers).unwrap();
//! ```
//!
//! Writes are grouped into *sequences*. A sequence has one [kind](kinds), one writer and its own
//! keys, so the number of writes determines each reply and the contents of the keys. A sequence
//! ends at the first unacknowledged write, and its writer continues with new keys. After `n`
//! acknowledged writes, the keys must hold the following:
//!
//! | the next write | content |
//! | --- | --- |
//! | was refused, or never sent | the state after `n` writes |
//! | has an unknown outcome | the state after `n` writes, or after `n + 1`. Once seen, the write stays |

mod client;
mod kinds;
mod sequence;
mod tests;
mod writer;

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use support::Stop;

pub(crate) use client::Failure;
use kinds::KINDS;
pub(crate) use kinds::ROUNDS_FOR_ALL_COMMANDS;
pub(crate) use sequence::Ledger;
pub(crate) use writer::Writer;

/// Writers that work side by side. In a *round*, a writer gets one write of each kind acknowledged.
pub(crate) struct Workload {
    writers: Vec<Writer>,
}

impl Workload {
    /// A writer for each node.
    pub(crate) fn new(nodes: &[SocketAddr]) -> Workload {
        Workload { writers: nodes.iter().copied().map(Writer::new).collect() }
    }

    /// A [new](Self::new) workload that has had every command acknowledged by each node.
    #[track_caller]
    pub(crate) fn start(nodes: &[SocketAddr]) -> Workload {
        let mut workload = Workload::new(nodes);
        for _ in 0..ROUNDS_FOR_ALL_COMMANDS {
            workload.write_round().unwrap();
        }
        workload
    }

    /// Fails if a reply is wrong, or if a node does not acknowledge every kind of write.
    pub(crate) fn write_round(&mut self) -> Result<(), String> {
        self.during(|| ())
    }

    /// Writes while `faults` runs, and then one more [round](Self::write_round).
    pub(crate) fn during(&mut self, faults: impl FnOnce()) -> Result<(), String> {
        let is_over = AtomicBool::new(false);
        let write = |writer: &mut Writer| {
            writer.write_while(|| !is_over.load(Ordering::Relaxed))?;
            writer.write_round(|_| ())
        };
        std::thread::scope(|scope| {
            let stop = Stop(&is_over);
            let threads: Vec<_> =
                self.writers.iter_mut().map(|writer| scope.spawn(|| write(writer))).collect();
            faults();
            drop(stop);
            threads.into_iter().try_for_each(|thread| thread.join().unwrap())
        })
    }

    /// Writes until each node has refused every kind of write in a row. Returns these refusals.
    pub(crate) fn write_until_refused(&mut self) -> Result<Vec<String>, String> {
        let refusals = self.writers.iter_mut().map(Writer::write_until_refused);
        Ok(refusals.collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Checks all keys at each node.
    pub(crate) fn check(&mut self, nodes: &[SocketAddr]) -> Result<(), String> {
        self.writers.iter_mut().try_for_each(|writer| writer.ledger.check(nodes))
    }

    /// How often the rarest kind of write was acknowledged.
    pub(crate) fn rounds(&self) -> usize {
        let writes = |kind| self.writers.iter().map(|writer| writer.acknowledged[kind]).sum();
        (0..KINDS.len()).map(writes).min().unwrap_or(0)
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let refused: usize = self.writers.iter().map(|writer| writer.refused).sum();
        let unknown: usize = self.writers.iter().map(|writer| writer.unknown).sum();
        write!(f, "{} rounds of {} writes acknowledged, ", self.rounds(), KINDS.len())?;
        write!(f, "{refused} writes refused, {unknown} with an unknown outcome")
    }
}
