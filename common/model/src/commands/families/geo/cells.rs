//! Geohashes. A grid of level `n` has `2^n` columns and rows. The hash of a cell interleaves the
//! bits of its column and its row, and a member's score is the hash of its cell at level 26. So the
//! members of any larger cell are one range of scores.

use std::ops::Range;

use super::earth::{Area, Point};

pub(super) const MAX_LONGITUDE: f64 = 180.0;
/// Where the square map of the Mercator projection ends.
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
    /// The cell of a point, in a grid that ends at this latitude.
    fn of(point: Point, level: u32, max_latitude: f64) -> Cell {
        let place = |at: f64, max: f64| ((at + max) / (2.0 * max) * f64::from(1 << level)) as u32;
        let column = place(point.longitude, MAX_LONGITUDE);
        Cell { column, row: place(point.latitude, max_latitude), level }
    }

    fn hash(self) -> u64 {
        let pair = |bit| u64::from((self.column >> bit & 1) << 1 | self.row >> bit & 1);
        (0..u32::BITS).map(|bit| pair(bit) << (2 * bit)).sum()
    }

    /// The scores of its members.
    pub(super) fn scores(self) -> Range<f64> {
        let score = |hash: u64| (hash << (2 * (FINEST_LEVEL - self.level))) as f64;
        score(self.hash())..score(self.hash() + 1)
    }

    /// Its south-western and its north-eastern corner.
    fn corners(self) -> [Point; 2] {
        let edge =
            |at: u32, max: f64| f64::from(at) / f64::from(1 << self.level) * (2.0 * max) - max;
        [0, 1].map(|step| Point {
            longitude: edge(self.column.wrapping_add(step), MAX_LONGITUDE),
            latitude: edge(self.row.wrapping_add(step), MAX_LATITUDE),
        })
    }

    /// The cell so many columns to the east and rows to the north. The grid wraps around.
    fn moved(self, east: i32, north: i32) -> Cell {
        let step = |at: u32, by| match by {
            0 => at,
            _ => at.wrapping_add_signed(by) % (1 << self.level),
        };
        Cell { column: step(self.column, east), row: step(self.row, north), ..self }
    }
}

/// The score of a member at this point.
pub(super) fn score(point: Point) -> f64 {
    Cell::of(point, FINEST_LEVEL, MAX_LATITUDE).hash() as f64
}

/// The center of the cell with this score. `ZADD` may have stored any number.
pub(super) fn point(score: f64) -> Point {
    // As C converts it on x86-64.
    let hash = match score {
        ..0.0 => (score as i64).cast_unsigned(),
        _ if score < u64::MAX as f64 => score as u64,
        _ => 0,
    };
    let even_bits = |of: u64| (0..u32::BITS).map(|bit| ((of >> (2 * bit) & 1) as u32) << bit).sum();
    let cell = Cell { column: even_bits(hash >> 1), row: even_bits(hash), level: FINEST_LEVEL };
    let [low, high] = cell.corners();
    Point {
        longitude: ((low.longitude + high.longitude) / 2.0).clamp(-MAX_LONGITUDE, MAX_LONGITUDE),
        latitude: ((low.latitude + high.latitude) / 2.0).clamp(-MAX_LATITUDE, MAX_LATITUDE),
    }
}

/// The standard geohash, whose grid reaches the poles. Its last character lacks bits, and is `0`.
pub(super) fn text(point: Point) -> [u8; 11] {
    const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let hash = Cell::of(point, FINEST_LEVEL, 90.0).hash() >> 2 << 5;
    std::array::from_fn(|at| ALPHABET[(hash >> (50 - 5 * at)) as usize % ALPHABET.len()])
}

/// Up to nine cells that cover an area, in the order in which Redis searches them.
pub(super) fn covering(area: &Area) -> Vec<Cell> {
    const STEPS: [(i32, i32); 9] =
        [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
    let [min, max] = area.corners();
    let mut center = Cell::of(area.center, level(area), MAX_LATITUDE);
    let [south_west, _] = center.moved(-1, -1).corners();
    let [_, north_east] = center.moved(1, 1).corners();
    let falls_short = south_west.longitude > min.longitude
        || south_west.latitude > min.latitude
        || north_east.longitude < max.longitude
        || north_east.latitude < max.latitude;
    if falls_short && center.level > 1 {
        center = Cell::of(area.center, center.level - 1, MAX_LATITUDE);
    }
    let [low, high] = center.corners();
    let is_beyond = |(east, north): (i32, i32)| {
        east < 0 && low.longitude < min.longitude
            || east > 0 && high.longitude > max.longitude
            || north < 0 && low.latitude < min.latitude
            || north > 0 && high.latitude > max.latitude
    };
    let steps = STEPS.into_iter().filter(|step| center.level == 1 || !is_beyond(*step));
    let mut cells: Vec<_> = steps.map(|(east, north)| center.moved(east, north)).collect();
    // At level 1, opposite neighbours are the same cell.
    cells.dedup();
    cells
}

/// The level whose cells are a little larger than an area's reach. Cells narrow towards the poles.
fn level(area: &Area) -> u32 {
    let reaches = std::iter::successors(Some(area.reach_meters()), |meters| Some(meters * 2.0));
    let doublings = reaches.take(32).take_while(|meters| *meters < HALF_EQUATOR_METERS).count();
    let narrowings = [66.0, 80.0].iter().filter(|from| area.center.latitude.abs() > **from).count();
    (doublings.saturating_sub(1 + narrowings) as u32).clamp(1, FINEST_LEVEL)
}
