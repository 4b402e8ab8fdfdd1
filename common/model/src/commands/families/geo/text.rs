//! Coordinates and distances in arguments and in replies.

use super::cells::{MAX_LATITUDE, MAX_LONGITUDE};
use super::earth::{Point, Shape};
use crate::commands::arguments::is;
use crate::commands::double;
use crate::commands::draft::{Answer, Draft, Reply};
use crate::commands::families::counters::NOT_A_FLOAT;

pub(super) fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Reply> {
    let longitude = double::parse(longitude).ok_or(NOT_A_FLOAT)?;
    let latitude = double::parse(latitude).ok_or(NOT_A_FLOAT)?;
    if longitude.abs() > MAX_LONGITUDE || latitude.abs() > MAX_LATITUDE {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(Reply::error(text));
    }
    Ok(Point { longitude, latitude })
}

pub(super) fn unit_meters(word: &[u8]) -> Result<f64, Reply> {
    const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let unit = UNITS.into_iter().find(|(name, _)| is(word, name)).map(|(_, meters)| meters);
    unit.ok_or(Reply::fixed_error("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

pub(super) fn circle(radius: &[u8]) -> Result<Shape, Reply> {
    match double::parse(radius).ok_or(Reply::fixed_error("ERR need numeric radius"))? {
        ..0.0 => Err(Reply::fixed_error("ERR radius cannot be negative")),
        radius => Ok(Shape::Circle { radius }),
    }
}

pub(super) fn rectangle(width: &[u8], height: &[u8]) -> Result<Shape, Reply> {
    let width = double::parse(width).ok_or(Reply::fixed_error("ERR need numeric width"))?;
    let height = double::parse(height).ok_or(Reply::fixed_error("ERR need numeric height"))?;
    match width.min(height) {
        ..0.0 => Err(Reply::fixed_error("ERR height or width cannot be negative")),
        _ => Ok(Shape::Box { width, height }),
    }
}

/// A distance with four decimal places.
pub(super) fn distance(draft: &mut Draft<'_>, distance: f64) -> Answer {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    draft.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes())
}

/// Both coordinates, with up to 17 decimal places.
pub(super) fn coordinates(draft: &mut Draft<'_>, point: Point) -> Answer {
    let mut part = |degrees: f64| {
        let text = format!("{degrees:.17}");
        draft.double(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    };
    Ok(Reply::Array(vec![part(point.longitude)?, part(point.latitude)?]))
}
