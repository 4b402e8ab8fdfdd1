//! The commands for places. A place is a member of a sorted set, with a geohash as its score.

mod cells;
mod earth;
mod query;
mod search;
mod text;

use bytes::Bytes;
use collections::types::SortedSet;

use super::sorted_sets::{AddOptions, score_of};
use crate::commands::draft::{Answer, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::keys::{Keys, ONE_KEY, TWO_KEYS};
use crate::commands::spec::{DENY_OOM, Spec};
use earth::Point;

const RADIUS_KEYS: &[Keys] = &[Keys::at(1), Keys::After("store", 6), Keys::After("storedist", 6)];
const MEMBER_KEYS: &[Keys] = &[Keys::at(1), Keys::After("store", 5), Keys::After("storedist", 5)];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("geoadd", -5, ONE_KEY, geoadd).with(DENY_OOM),
    Spec::read("geopos", -2, ONE_KEY, geopos),
    Spec::read("geohash", -2, ONE_KEY, geohash),
    Spec::read("geodist", -4, ONE_KEY, geodist),
    Spec::read("geosearch", -7, ONE_KEY, search::geosearch),
    Spec::write("geosearchstore", -8, TWO_KEYS, search::geosearchstore).with(DENY_OOM),
    Spec::write("georadius", -6, RADIUS_KEYS, search::georadius).with(DENY_OOM),
    Spec::read("georadius_ro", -6, ONE_KEY, search::georadius_ro),
    Spec::write("georadiusbymember", -5, MEMBER_KEYS, search::georadiusbymember).with(DENY_OOM),
    Spec::read("georadiusbymember_ro", -5, ONE_KEY, search::georadiusbymember_ro),
];

fn geoadd(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let mut rest = &words[2..];
    let options = AddOptions::take(&mut rest, false);
    let (places @ [_, ..], []) = rest.as_chunks() else { return Err(SYNTAX_ERROR) };
    if options.only_new && options.only_old {
        return Err(SYNTAX_ERROR);
    }
    let mut members = Vec::new();
    for [longitude, latitude, member] in places {
        draft.step()?;
        members.push((&member[..], cells::score(text::point(longitude, latitude)?)));
    }
    options.add(draft, &words[1], &members)
}

fn geopos(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    describe(draft, words, text::coordinates, &Reply::NilArray)
}

fn geohash(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    describe(draft, words, |draft, point| draft.bulk(&cells::text(point)), &Reply::Nil)
}

/// A part for each member that the words name.
fn describe(
    draft: &mut Draft<'_>,
    words: &[Bytes],
    part: fn(&mut Draft<'_>, Point) -> Answer,
    missing: &Reply,
) -> Answer {
    let set = draft.open_to_read::<SortedSet>(&words[1])?;
    let parts = words[2..].iter().map(|member| match score_of(draft, &set, member)? {
        Some(score) => part(draft, cells::point(score)),
        None => Ok(missing.clone()),
    });
    parts.collect::<Result<_, _>>().map(Reply::Array)
}

fn geodist(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let unit_meters = match &words[4..] {
        [] => 1.0,
        [unit] => text::unit_meters(unit)?,
        _ => return Err(SYNTAX_ERROR),
    };
    let set = draft.open_to_read::<SortedSet>(&words[1])?;
    let scores = score_of(draft, &set, &words[2])?.zip(score_of(draft, &set, &words[3])?);
    let Some((from, to)) = scores else { return Ok(Reply::Nil) };
    text::distance(draft, cells::point(from).meters_to(cells::point(to)) / unit_meters)
}
