//! The commands that find the members within a circle or a box.

use bytes::Bytes;
use collections::types::SortedSet;

use super::earth::Area;
use super::query::{Form, Order, Query};
use super::{cells, text};
use crate::commands::draft::{Answer, BYTES_PER_ITEM, Draft, Reply};
use crate::commands::families::sorted_sets::store;

struct Found<'a> {
    member: &'a [u8],
    score: f64,
    /// From the center, in the unit of the query.
    distance: f64,
}

impl Found<'_> {
    fn reply(&self, draft: &mut Draft<'_>, query: &Query<'_>) -> Answer {
        let member = draft.bulk(self.member)?;
        if !query.has_details() {
            return Ok(member);
        }
        let mut parts = vec![member];
        if query.has_distances {
            parts.push(text::distance(draft, self.distance)?);
        }
        if query.has_hashes {
            parts.push(Reply::Integer(self.score as i64));
        }
        if query.has_coordinates {
            parts.push(text::coordinates(draft, cells::point(self.score))?);
        }
        Ok(Reply::Array(parts))
    }
}

/// The members inside an area, cell by cell, until there are enough.
fn find<'s>(
    draft: &mut Draft<'_>,
    set: &'s SortedSet,
    area: &Area,
    enough: usize,
) -> Result<Vec<Found<'s>>, Reply> {
    let mut found = Vec::new();
    for scores in cells::covering(area).into_iter().map(cells::Cell::scores) {
        draft.spend(2 * set.lookup_bytes(b""))?;
        let [start, end] = [scores.start, scores.end].map(|it| set.count_below_score(it, false));
        for (member, score) in set.range(start..end) {
            // This pays for sorting, too.
            draft.spend(2 * BYTES_PER_ITEM)?;
            if let Some(meters) = area.meters_if_inside(cells::point(score)) {
                found.push(Found { member, score, distance: meters / area.unit_meters });
            }
            if found.len() == enough {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

fn search(draft: &mut Draft<'_>, words: &[Bytes], form: Form, may_store: bool) -> Answer {
    let key = &words[if form == Form::Search && may_store { 2 } else { 1 }];
    let set = draft.open_to_read::<SortedSet>(key)?;
    let query = Query::parse(draft, &set, words, form, may_store)?;
    let count = query.count.unwrap_or(usize::MAX);
    let enough = if query.takes_any { count } else { usize::MAX };
    let mut found = query.area().map_or(Ok(Vec::new()), |area| find(draft, &set, &area, enough))?;
    let wants_nearest = query.count.is_some() && !query.takes_any;
    match query.order.or(wants_nearest.then_some(Order::NearestFirst)) {
        Some(Order::NearestFirst) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(Order::FarthestFirst) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        None => {}
    }
    let found = found.iter().take(count);
    let Some(destination) = query.destination else {
        return found.map(|it| it.reply(draft, &query)).collect::<Result<_, _>>().map(Reply::Array);
    };
    let score = |it: &Found<'_>| if query.stores_distances { it.distance } else { it.score };
    let event = if form == Form::Search { "geosearchstore" } else { "georadiusstore" };
    store(draft, event, destination, found.map(|it| (it.member, score(it))))
}

pub(super) fn geosearch(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    search(draft, words, Form::Search, false)
}

pub(super) fn geosearchstore(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    search(draft, words, Form::Search, true)
}

pub(super) fn georadius(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    search(draft, words, Form::AroundPoint, true)
}

pub(super) fn georadius_ro(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    search(draft, words, Form::AroundPoint, false)
}

pub(super) fn georadiusbymember(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    search(draft, words, Form::AroundMember, true)
}

pub(super) fn georadiusbymember_ro(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    search(draft, words, Form::AroundMember, false)
}
