//! The registers of a HyperLogLog, in Redis's format. Clients copy such strings between stores.
//!
//! ```text
//! sketch  "HYLL" is_sparse:u8 0 0 0 count:u64 registers    little-endian; its top bit: outdated
//! dense   6 bits for each register, from the lowest bit of each byte on
//! sparse  runs of equal registers:
//!         00llllll             l + 1 empty ones
//!         01llllll llllllll    l + 1 empty ones
//!         1rrrrrll             l + 1 with the rank r + 1
//! ```
//!
//! The same registers can be cut into runs in many ways. To get Redis's bytes, a change cuts and
//! joins runs exactly where Redis does.

use collections::types::StringView;

use super::estimate::{REGISTERS, Registers};
use crate::commands::draft::Reply;
use crate::commands::families::overlay::Overlay;

const MAGIC: &[u8] = b"HYLL";
const IS_SPARSE_AT: usize = 4;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;

/// This bit of the header's last byte marks the cached count.
const OUTDATED: u8 = 0x80;

/// The default of Redis's `hll-sparse-max-bytes`.
const MOST_SPARSE_BYTES: usize = 3000;
const HIGHEST_SPARSE_RANK: u8 = 32;

/// The longest runs that one byte can hold.
const MOST_EMPTY: usize = 64;
const MOST_RANKED: usize = 4;

/// After a change, so many attempts are made to join a run with the next one.
const JOINS: usize = 5;

const NO_SKETCH: Reply =
    Reply::fixed_error("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: Reply = Reply::fixed_error("INVALIDOBJ Corrupted HLL object detected");

/// So many registers in a row have this rank.
#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    length: usize,
}

impl Run {
    fn encode(self, out: &mut Vec<u8>) {
        let Some(more) = self.length.checked_sub(1) else { return };
        match self.rank {
            0 if self.length <= MOST_EMPTY => out.push(more as u8),
            0 => out.extend((0x4000 | more as u16).to_be_bytes()),
            rank => out.push(0x80 | (rank - 1) << 2 | more as u8),
        }
    }
}

/// The ranks of eight dense registers.
fn unpack([a, b, c, d, e, f]: [u8; 6]) -> [u8; 8] {
    let all = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let fours = all & 0xff_ffff | all >> 24 << 32;
    let pairs = fours & 0x0000_0fff_0000_0fff | fours << 4 & 0x0fff_0000_0fff_0000;
    (pairs & 0x003f_003f_003f_003f | pairs << 2 & 0x3f00_3f00_3f00_3f00).to_le_bytes()
}

/// The offset of the three bytes that a dense register shares with three others.
fn group_at(register: usize) -> usize {
    HEADER_BYTES + register / 4 * 3
}

/// Like [`Sketch::raise`], in those bytes.
fn raise_in_group(group: &mut [u8], register: usize, rank: u8) -> bool {
    let (old, shift) = (u32::from_le_bytes([group[0], group[1], group[2], 0]), register % 4 * 6);
    let was_lower = old >> shift & 0x3f < u32::from(rank);
    if was_lower {
        let new = old & !(0x3f << shift) | u32::from(rank) << shift;
        group.copy_from_slice(&new.to_le_bytes()[..3]);
    }
    was_lower
}

/// Whether a string is a dense sketch.
pub(super) fn is_dense(string: StringView<'_>) -> bool {
    string.len() == DENSE_BYTES
        && string.slice(0..IS_SPARSE_AT + 1).split_last() == Some((&0, MAGIC))
}

/// Like [`Sketch::raise`], without a copy of a dense sketch. A change outdates the cached count.
pub(super) fn raise_dense(sketch: &mut Overlay, register: usize, rank: u8) -> bool {
    let (mut group, mut last_of_count) = ([0; 3], [0]);
    sketch.read(group_at(register), &mut group);
    let was_lower = raise_in_group(&mut group, register, rank);
    if was_lower {
        sketch.write(group_at(register), &group);
        sketch.read(HEADER_BYTES - 1, &mut last_of_count);
        sketch.write(HEADER_BYTES - 1, &[last_of_count[0] | OUTDATED]);
    }
    was_lower
}

/// See the top of this file. Only its header is known to be valid.
pub(super) struct Sketch(Vec<u8>);

impl Default for Sketch {
    fn default() -> Self {
        let mut bytes = MAGIC.to_vec();
        bytes.resize(HEADER_BYTES, 0);
        bytes[IS_SPARSE_AT] = 1;
        Run { rank: 0, length: REGISTERS }.encode(&mut bytes);
        Sketch(bytes)
    }
}

impl Sketch {
    pub(super) fn of(value: Vec<u8>) -> Result<Sketch, Reply> {
        match (value.get(IS_SPARSE_AT), value.len()) {
            (Some(0), DENSE_BYTES) | (Some(1), HEADER_BYTES..) if value.starts_with(MAGIC) => {
                Ok(Sketch(value))
            }
            _ => Err(NO_SKETCH),
        }
    }

    /// Its bytes, with the cached count marked as outdated.
    pub(super) fn into_changed(mut self) -> Vec<u8> {
        self.0[HEADER_BYTES - 1] |= OUTDATED;
        self.0
    }

    pub(super) fn cached_count(&self) -> Option<i64> {
        let count = i64::from_le_bytes(*self.0[..HEADER_BYTES].last_chunk()?);
        (count >= 0).then_some(count)
    }

    pub(super) fn is_dense(&self) -> bool {
        self.0[IS_SPARSE_AT] == 0
    }

    /// [`Sketch::raise`] takes about as long as copying so many bytes.
    pub(super) fn raise_bytes(&self) -> usize {
        if self.is_dense() { 32 } else { 8 * self.0.len() }
    }

    /// Gives a register at least this rank. Returns whether its rank was lower.
    pub(super) fn raise(&mut self, register: usize, rank: u8) -> Result<bool, Reply> {
        if !self.is_dense() {
            if let Some(was_lower) = self.raise_sparse(register, rank)? {
                return Ok(was_lower);
            }
            self.make_dense()?;
        }
        Ok(raise_in_group(&mut self.0[group_at(register)..][..3], register, rank))
    }

    /// Raises each register of `union` to its own.
    pub(super) fn merge_into(&self, union: &mut Registers) -> Result<(), Reply> {
        if self.is_dense() {
            let (groups, _) = self.0[HEADER_BYTES..].as_chunks();
            let mut own = [[0; 8]; REGISTERS / 8];
            own.iter_mut().zip(groups).for_each(|(ranks, group)| *ranks = unpack(*group));
            union
                .iter_mut()
                .zip(own.as_flattened())
                .for_each(|(rank, own)| *rank = (*own).max(*rank));
            return Ok(());
        }
        let (mut at, mut rest) = (HEADER_BYTES, &mut union[..]);
        while let Some((run, next)) = self.run_at(at) {
            let covered = rest.split_off_mut(..run.length).ok_or(CORRUPT)?;
            if run.rank > 0 {
                covered.iter_mut().for_each(|rank| *rank = run.rank.max(*rank));
            }
            at = next;
        }
        if rest.is_empty() { Ok(()) } else { Err(CORRUPT) }
    }

    fn make_dense(&mut self) -> Result<(), Reply> {
        if !self.is_dense() {
            let mut registers = [0; REGISTERS];
            self.merge_into(&mut registers)?;
            self.set_dense(&registers);
        }
        Ok(())
    }

    /// Becomes dense, with these registers.
    pub(super) fn set_dense(&mut self, registers: &Registers) {
        self.0.resize(DENSE_BYTES, 0);
        self.0[IS_SPARSE_AT] = 0;
        let (groups, _) = self.0[HEADER_BYTES..].as_chunks_mut();
        for (group, [a, b, c, d]) in groups.iter_mut().zip(registers.as_chunks().0) {
            *group = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
        }
    }

    /// The run that begins at this byte, and where the next one does.
    fn run_at(&self, at: usize) -> Option<(Run, usize)> {
        let byte = *self.0.get(at)?;
        let low = usize::from(byte & 0x3f);
        Some(match byte >> 6 {
            0 => (Run { rank: 0, length: low + 1 }, at + 1),
            1 => {
                let length = (low << 8 | usize::from(*self.0.get(at + 1)?)) + 1;
                (Run { rank: 0, length }, at + 2)
            }
            _ => (Run { rank: (byte >> 2 & 0x1f) + 1, length: (low & 3) + 1 }, at + 1),
        })
    }

    /// Like [`Sketch::raise`]. `None` if the sketch must become dense for it.
    fn raise_sparse(&mut self, register: usize, rank: u8) -> Result<Option<bool>, Reply> {
        if rank > HIGHEST_SPARSE_RANK {
            return Ok(None);
        }
        let (mut previous, mut at, mut before) = (HEADER_BYTES, HEADER_BYTES, register);
        let (old, end) = loop {
            let (run, next) = self.run_at(at).ok_or(CORRUPT)?;
            if before < run.length {
                break (run, next);
            }
            (previous, at, before) = (at, next, before - run.length);
        };
        if old.rank >= rank {
            return Ok(Some(false));
        }
        let mut runs = Vec::new();
        Run { length: before, ..old }.encode(&mut runs);
        Run { rank, length: 1 }.encode(&mut runs);
        Run { length: old.length - before - 1, ..old }.encode(&mut runs);
        let growth = runs.len().saturating_sub(end - at);
        if growth > 0 && self.0.len() + growth > MOST_SPARSE_BYTES {
            return Ok(None);
        }
        self.0.splice(at..end, runs);
        self.join_runs(previous);
        Ok(Some(true))
    }

    fn join_runs(&mut self, mut at: usize) {
        for _ in 0..JOINS {
            let Some((run, next)) = self.run_at(at) else { return };
            let fits = |(other, _): &(Run, usize)| {
                run.rank > 0 && other.rank == run.rank && run.length + other.length <= MOST_RANKED
            };
            match self.run_at(next).filter(fits) {
                Some((other, _)) => {
                    // The length is in the lowest bits.
                    self.0[at] += other.length as u8;
                    self.0.remove(next);
                }
                None => at = next,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_dense_registers_at_once_are_as_each_by_itself() {
        let registers: Registers = std::array::from_fn(|at| (at % 67 % 64) as u8);
        let mut sketch = Sketch::default();
        sketch.set_dense(&registers);
        let mut each = Sketch::default();
        each.make_dense().unwrap();
        assert!((0..REGISTERS).all(|at| each.raise(at, registers[at]) == Ok(registers[at] > 0)));
        assert!(each.0 == sketch.0);
        let mut union = [5; REGISTERS];
        sketch.merge_into(&mut union).unwrap();
        assert!(union == registers.map(|rank| rank.max(5)));
    }
}
