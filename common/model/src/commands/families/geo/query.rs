//! The arguments of a search.

use bytes::Bytes;
use collections::types::SortedSet;

use super::earth::{Area, Point, Shape};
use super::{cells, text};
use crate::commands::arguments::{is, number};
use crate::commands::draft::{Draft, Reply};
use crate::commands::errors::{SYNTAX_ERROR, quoting};
use crate::commands::families::sorted_sets::score_of;

/// Where a command has its area.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// `key longitude latitude radius unit`
    AroundPoint,
    /// `key member radius unit`
    AroundMember,
    /// In options such as `FROMMEMBER` and `BYBOX`.
    Search,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

#[derive(Default)]
pub(super) struct Query<'a> {
    center: Option<Point>,
    is_around_member: bool,
    /// With the length of its unit in meters.
    shape: Option<(Shape, f64)>,
    pub(super) has_distances: bool,
    pub(super) has_hashes: bool,
    pub(super) has_coordinates: bool,
    pub(super) order: Option<Order>,
    pub(super) count: Option<usize>,
    /// Whether any `count` members will do, instead of the first in the order.
    pub(super) takes_any: bool,
    pub(super) destination: Option<&'a Bytes>,
    pub(super) stores_distances: bool,
}

impl<'a> Query<'a> {
    /// Reads all words of a command. It looks up a member at the center in `set`.
    pub(super) fn parse(
        draft: &mut Draft<'_>,
        set: &SortedSet,
        words: &'a [Bytes],
        form: Form,
        may_store: bool,
    ) -> Result<Self, Reply> {
        let mut query = Query::default();
        let mut options = match form {
            Form::AroundPoint => {
                query.center = Some(text::point(&words[2], &words[3])?);
                query.shape = Some((text::circle(&words[4])?, text::unit_meters(&words[5])?));
                &words[6..]
            }
            Form::AroundMember if set.is_empty() => &words[5..],
            Form::AroundMember => {
                query.center_on(draft, set, &words[2])?;
                query.shape = Some((text::circle(&words[3])?, text::unit_meters(&words[4])?));
                &words[5..]
            }
            Form::Search => {
                query.destination = may_store.then_some(&words[1]);
                &words[2 + usize::from(may_store)..]
            }
        };
        while let [name, rest @ ..] = options {
            draft.step()?;
            options = match (query.read_option(name, rest)?, form, rest) {
                (Some(rest), ..) => rest,
                (None, Form::Search, _) if may_store && is(name, "storedist") => {
                    query.stores_distances = true;
                    rest
                }
                (None, Form::Search, _) => query.read_area(draft, set, name, rest)?,
                (None, _, [key, rest @ ..])
                    if may_store && (is(name, "store") || is(name, "storedist")) =>
                {
                    query.destination = Some(key);
                    query.stores_distances = is(name, "storedist");
                    rest
                }
                _ => return Err(SYNTAX_ERROR),
            };
        }
        query.check(&words[0], form).map(|()| query)
    }

    /// What it covers. It may be unknown if there are no members to search.
    pub(super) fn area(&self) -> Option<Area> {
        let (shape, unit_meters) = self.shape?;
        Some(Area { center: self.center?, shape, unit_meters })
    }

    /// Whether the reply says more about a member than its name.
    pub(super) fn has_details(&self) -> bool {
        self.has_distances || self.has_hashes || self.has_coordinates
    }

    /// Reads an option that all searches have. Returns the words after it, if it is one.
    fn read_option(
        &mut self,
        name: &[u8],
        words: &'a [Bytes],
    ) -> Result<Option<&'a [Bytes]>, Reply> {
        match words {
            _ if is(name, "withdist") => self.has_distances = true,
            _ if is(name, "withhash") => self.has_hashes = true,
            _ if is(name, "withcoord") => self.has_coordinates = true,
            _ if is(name, "any") => self.takes_any = true,
            _ if is(name, "asc") => self.order = Some(Order::NearestFirst),
            _ if is(name, "desc") => self.order = Some(Order::FarthestFirst),
            [count, rest @ ..] if is(name, "count") => {
                let count = usize::try_from(number(count)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(Reply::fixed_error("ERR COUNT must be > 0"))?);
                return Ok(Some(rest));
            }
            _ => return Ok(None),
        }
        Ok(Some(words))
    }

    /// Reads a center or a shape, which may replace one of the same kind. Returns the words after
    /// it.
    fn read_area(
        &mut self,
        draft: &mut Draft<'_>,
        set: &SortedSet,
        name: &[u8],
        words: &'a [Bytes],
    ) -> Result<&'a [Bytes], Reply> {
        let is_around_point = self.center.is_some() && !self.is_around_member;
        let is_circle = matches!(self.shape, Some((Shape::Circle { .. }, _)));
        let is_box = matches!(self.shape, Some((Shape::Box { .. }, _)));
        match words {
            [member, rest @ ..] if is(name, "frommember") && !is_around_point => {
                self.center_on(draft, set, member).map(|()| rest)
            }
            [longitude, latitude, rest @ ..]
                if is(name, "fromlonlat") && !self.is_around_member =>
            {
                self.center = Some(text::point(longitude, latitude)?);
                Ok(rest)
            }
            [radius, unit, rest @ ..] if is(name, "byradius") && !is_box => {
                self.shape = Some((text::circle(radius)?, text::unit_meters(unit)?));
                Ok(rest)
            }
            [width, height, unit, rest @ ..] if is(name, "bybox") && !is_circle => {
                self.shape = Some((text::rectangle(width, height)?, text::unit_meters(unit)?));
                Ok(rest)
            }
            _ => Err(SYNTAX_ERROR),
        }
    }

    fn center_on(
        &mut self,
        draft: &mut Draft<'_>,
        set: &SortedSet,
        member: &[u8],
    ) -> Result<(), Reply> {
        self.is_around_member = true;
        self.center = score_of(draft, set, member)?.map(cells::point);
        match self.center.is_some() || set.is_empty() {
            true => Ok(()),
            false => Err(Reply::fixed_error("ERR could not decode requested zset member")),
        }
    }

    fn check(&self, command: &[u8], form: Form) -> Result<(), Reply> {
        let is_search = form == Form::Search;
        Err(if self.destination.is_some() && self.has_details() {
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            Reply::error(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ))
        } else if is_search && self.center.is_none() && !self.is_around_member {
            quoting(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for ",
                command,
                "",
            )
        } else if is_search && self.shape.is_none() {
            quoting("ERR exactly one of BYRADIUS and BYBOX can be specified for ", command, "")
        } else if self.takes_any && self.count.is_none() {
            Reply::fixed_error("ERR the ANY argument requires COUNT argument")
        } else {
            return Ok(());
        })
    }
}
