//! Geohashes. A grid of level `n` has `2^n` columns and rows. A cell's hash interleaves the bits of
//! its column and row, and a member's score is the hash of its cell at level 26. The members of any
//! larger cell therefore form one contiguous range of scores.

use std::ops::Range;

use super::area::{Area, Point};

pub(super) const MAX_LONGITUDE: f64 = 180.0;
/// The latitude at which the square Mercator map ends.
pub(super) const MAX_LATITUDE: f64 = 85.051_128_78;

const FINEST_LEVEL: u32 = 26;
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Cell {
    column: u32,
    row: u32,
    level: u32,
}

impl Cell {
    /// Returns the cell that contains `point`, in a grid that extends to `max_latitude`.
    fn of(point: Point, level: u32, max_latitude: f64) -> Cell {
        let place = |at: f64, max: f64| ((at + max) / (2.0 * max) * f64::from(1 << level)) as u32;
        let column = place(point.longitude, MAX_LONGITUDE);
        Cell { column, row: place(point.latitude, max_latitude), level }
    }

    fn hash(self) -> u64 {
        spread_bits(self.column) << 1 | spread_bits(self.row)
    }

    /// Returns the range of scores of the members in this cell.
    pub(super) fn scores(self) -> Range<f64> {
        let score = |hash: u64| (hash << (2 * (FINEST_LEVEL - self.level))) as f64;
        score(self.hash())..score(self.hash() + 1)
    }

    /// Returns the cell's southwest and northeast corners.
    fn corners(self) -> [Point; 2] {
        let edge =
            |at: u32, max: f64| f64::from(at) / f64::from(1 << self.level) * (2.0 * max) - max;
        [0, 1].map(|step| Point {
            longitude: edge(self.column.wrapping_add(step), MAX_LONGITUDE),
            latitude: edge(self.row.wrapping_add(step), MAX_LATITUDE),
        })
    }

    /// Returns the cell that is `east` columns and `north` rows away. The grid wraps around.
    fn neighbor(self, east: i32, north: i32) -> Cell {
        let step = |at: u32, by| match by {
            0 => at,
            _ => at.wrapping_add_signed(by) % (1 << self.level),
        };
        Cell { column: step(self.column, east), row: step(self.row, north), ..self }
    }
}

/// Masks that keep the lower half of every group of 2, 4, 8, 16, 32 and 64 bits.
const LOWER_HALVES: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Moves each bit `n` to position `2 * n`.
fn spread_bits(bits: u32) -> u64 {
    (0..5).rfold(bits.into(), |bits: u64, step| (bits | bits << (1 << step)) & LOWER_HALVES[step])
}

/// The inverse of [`spread_bits`], which ignores the bits at odd positions.
fn even_bits(bits: u64) -> u32 {
    let gather = |bits: u64, step: usize| (bits | bits >> (1 << step)) & LOWER_HALVES[step + 1];
    (0..5).fold(bits & LOWER_HALVES[0], gather) as u32
}

/// Returns the score of a member located at `point`.
pub(super) fn score_of_point(point: Point) -> f64 {
    Cell::of(point, FINEST_LEVEL, MAX_LATITUDE).hash() as f64
}

/// Returns the center of the cell that `score` identifies. The score may be any number, because
/// `ZADD` can write to the same set.
pub(super) fn point_of_score(score: f64) -> Point {
    // Reproduce C's conversion from double to unsigned integer on x86-64.
    let hash = match score {
        ..0.0 => (score as i64).cast_unsigned(),
        _ if score < u64::MAX as f64 => score as u64,
        _ => 0,
    };
    let cell = Cell { column: even_bits(hash >> 1), row: even_bits(hash), level: FINEST_LEVEL };
    let [low, high] = cell.corners();
    Point {
        longitude: ((low.longitude + high.longitude) / 2.0).clamp(-MAX_LONGITUDE, MAX_LONGITUDE),
        latitude: ((low.latitude + high.latitude) / 2.0).clamp(-MAX_LATITUDE, MAX_LATITUDE),
    }
}

/// Returns the standard geohash, whose grid extends to the poles. There are not enough bits for the
/// last character, so it is always `0`.
pub(super) fn geohash_text(point: Point) -> [u8; 11] {
    const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    // Keep the top 50 of the 52 bits for ten characters, and append five zero bits for the last.
    let hash = Cell::of(point, FINEST_LEVEL, 90.0).hash() >> 2 << 5;
    std::array::from_fn(|at| ALPHABET[(hash >> (50 - 5 * at)) as usize % ALPHABET.len()])
}

/// Returns up to nine cells that cover `area`, in the order in which Redis searches them.
pub(super) fn covering_cells(area: &Area) -> Vec<Cell> {
    const STEPS: [(i32, i32); 9] =
        [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

    // Start with the center's cell and its eight neighbors. If they do not cover the bounding box,
    // use the next larger cells.
    let [min, max] = area.corners();
    let mut center = Cell::of(area.center, search_level(area), MAX_LATITUDE);
    let [south_west, _] = center.neighbor(-1, -1).corners();
    let [_, north_east] = center.neighbor(1, 1).corners();
    let falls_short = south_west.longitude > min.longitude
        || south_west.latitude > min.latitude
        || north_east.longitude < max.longitude
        || north_east.latitude < max.latitude;
    if falls_short && center.level > 1 {
        center = Cell::of(area.center, center.level - 1, MAX_LATITUDE);
    }

    // Skip the neighbors on each side where the center cell already extends past the bounding box.
    let [low, high] = center.corners();
    let is_outside = |(east, north): (i32, i32)| {
        east < 0 && low.longitude < min.longitude
            || east > 0 && high.longitude > max.longitude
            || north < 0 && low.latitude < min.latitude
            || north > 0 && high.latitude > max.latitude
    };
    let steps = STEPS.into_iter().filter(|step| center.level == 1 || !is_outside(*step));
    let mut cells: Vec<_> = steps.map(|(east, north)| center.neighbor(east, north)).collect();
    // At level 1, opposite neighbors are the same cell.
    cells.dedup();
    cells
}

/// Returns up to nine cells that cover the rectangle between a southwest and a northeast corner.
pub(super) fn cells_between(corners: [Point; 2]) -> Vec<Cell> {
    let at_level = |level| corners.map(|corner| Cell::of(corner, level, MAX_LATITUDE));
    let is_small = |[low, high]: &[Cell; 2]| high.column - low.column < 3 && high.row - low.row < 3;
    let [low, high] = (1..=FINEST_LEVEL).rev().map(at_level).find(is_small).unwrap_or(at_level(1));
    let rows = |column| (low.row..=high.row).map(move |row| Cell { column, row, ..low });
    (low.column..=high.column).flat_map(rows).collect()
}

/// Returns the level whose cells are slightly larger than the area's radius, allowing for cells
/// getting narrower toward the poles.
fn search_level(area: &Area) -> u32 {
    let reaches =
        std::iter::successors(Some(area.max_distance_meters()), |meters| Some(meters * 2.0));
    let doublings = reaches.take(32).take_while(|meters| *meters < HALF_EQUATOR_METERS).count();
    let narrowings = [66.0, 80.0].iter().filter(|from| area.center.latitude.abs() > **from).count();
    (doublings.saturating_sub(1 + narrowings) as u32).clamp(1, FINEST_LEVEL)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn even_bits_inverts_spread_bits(bits: u32, odd: u32) {
            let spread: u64 = (0..32).map(|bit| u64::from(bits >> bit & 1) << (2 * bit)).sum();
            prop_assert_eq!(spread_bits(bits), spread);
            prop_assert_eq!(even_bits(spread | spread_bits(odd) << 1), bits);
        }
    }
}
