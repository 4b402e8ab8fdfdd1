//! Geospatial commands. A location is a member of a sorted set whose score is its geohash.

mod area;
mod cells;
mod polygon;

use bytes::Bytes;
use collections::types::SortedSet;

use super::floats::NOT_A_FLOAT;
use super::sorted_sets::{AddOptions, score_of, store};
use crate::commands::arguments::{integer, is_keyword, number};
use crate::commands::category;
use crate::commands::double;
use crate::commands::draft::{BYTES_PER_ITEM, CommandResult, Draft, Reply, ReplyBuilder};
use crate::commands::errors::{SYNTAX_ERROR, error_quoting};
use crate::commands::spec::{DENY_OOM, KeySpec, ONE_KEY, Spec, TWO_KEYS};
use area::{Area, Point, Shape};
use cells::{
    Cell, MAX_LATITUDE, MAX_LONGITUDE, cells_between, covering_cells, geohash_text, point_of_score,
    score_of_point,
};
use polygon::Polygon;

const RADIUS_KEYS: &[KeySpec] =
    &[KeySpec::at(1), KeySpec::After("store", 6), KeySpec::After("storedist", 6)];
const MEMBER_KEYS: &[KeySpec] =
    &[KeySpec::at(1), KeySpec::After("store", 5), KeySpec::After("storedist", 5)];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("geoadd", -5, ONE_KEY, geoadd).with(DENY_OOM).acl(category::GEO),
    Spec::read("geopos", -2, ONE_KEY, geopos).acl(category::GEO),
    Spec::read("geohash", -2, ONE_KEY, geohash).acl(category::GEO),
    Spec::read("geodist", -4, ONE_KEY, geodist).acl(category::GEO),
    Spec::read("geosearch", -7, ONE_KEY, geosearch).acl(category::GEO),
    Spec::write("geosearchstore", -8, TWO_KEYS, geosearchstore).with(DENY_OOM).acl(category::GEO),
    Spec::write("georadius", -6, RADIUS_KEYS, georadius).with(DENY_OOM).acl(category::GEO),
    Spec::read("georadius_ro", -6, ONE_KEY, georadius_ro).acl(category::GEO),
    Spec::write("georadiusbymember", -5, MEMBER_KEYS, georadiusbymember)
        .with(DENY_OOM)
        .acl(category::GEO),
    Spec::read("georadiusbymember_ro", -5, ONE_KEY, georadiusbymember_ro).acl(category::GEO),
];

fn geoadd(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut rest = &args[2..];
    let options = AddOptions::parse_prefix(&mut rest, false);
    let (places @ [_, ..], []) = rest.as_chunks() else { return Err(SYNTAX_ERROR) };
    if options.only_new && options.only_existing {
        return Err(SYNTAX_ERROR);
    }
    let mut members = Vec::new();
    for [longitude, latitude, member] in places {
        draft.step()?;
        members.push((&member[..], score_of_point(parse_point(longitude, latitude)?)));
    }
    options.add(draft, &args[1], &members)
}

fn geopos(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    describe_members(draft, args, coordinates_reply, &Reply::NilArray)
}

fn geohash(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    describe_members(draft, args, |draft, point| draft.bulk(&geohash_text(point)), &Reply::Nil)
}

/// Returns an array with the result of `format_point` for each requested member, or `missing` for
/// members that do not exist.
fn describe_members(
    draft: &mut Draft<'_>,
    args: &[Bytes],
    format_point: fn(&mut Draft<'_>, Point) -> CommandResult,
    missing: &Reply,
) -> CommandResult {
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    let parts = args[2..].iter().map(|member| match score_of(draft, &set, member)? {
        Some(score) => format_point(draft, point_of_score(score)),
        None => Ok(missing.clone()),
    });
    parts.collect::<Result<_, _>>().map(Reply::Array)
}

fn geodist(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let unit_meters = match &args[4..] {
        [] => 1.0,
        [unit] => unit_meters(unit)?,
        _ => return Err(SYNTAX_ERROR),
    };
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    let scores = score_of(draft, &set, &args[2])?.zip(score_of(draft, &set, &args[3])?);
    let Some((from, to)) = scores else { return Ok(Reply::Nil) };
    distance_reply(draft, point_of_score(from).meters_to(point_of_score(to)) / unit_meters)
}

// Commands that search for members within a circle, a box or a polygon.

struct Match<'a> {
    member: &'a [u8],
    score: f64,
    /// The distance from the center, in the query's unit.
    distance: f64,
}

impl Match<'_> {
    /// Returns the member's name followed by the details that the query asks for.
    fn reply(&self, draft: &mut Draft<'_>, query: &Query<'_>) -> CommandResult {
        let mut parts = vec![draft.bulk(self.member)?];
        if query.has_distances {
            parts.push(distance_reply(draft, self.distance)?);
        }
        if query.has_hashes {
            parts.push(Reply::Integer(self.score as i64));
        }
        if query.has_coordinates {
            parts.push(coordinates_reply(draft, point_of_score(self.score))?);
        }
        Ok(Reply::Array(parts))
    }
}

/// Returns the members inside the query's area, stopping once `limit` have been found.
fn find<'s>(
    draft: &mut Draft<'_>,
    set: &'s SortedSet,
    query: &Query<'_>,
    limit: usize,
) -> Result<Vec<Match<'s>>, Reply> {
    /// The cost of testing a point against one edge of a polygon.
    const BYTES_PER_EDGE: usize = 8;
    if let Some(polygon) = &query.polygon {
        let center = polygon.center();
        let cost = BYTES_PER_EDGE * polygon.vertices.len();
        let distance = |point| polygon.contains(point).then(|| center.meters_to(point));
        return scan(draft, set, cells_between(polygon.corners()), (distance, cost), limit);
    }
    let Some(area) = query.area() else { return Ok(Vec::new()) };
    let may_be_inside = area.rough_filter();
    let distance = |point| {
        Some(may_be_inside(point).then(|| area.meters_if_inside(point))?? / area.unit_meters)
    };
    scan(draft, set, covering_cells(&area), (distance, 0), limit)
}

/// Searches `cells` for up to `limit` members. `distance` returns the distance of a point that is
/// inside the area, and each call of it is charged `cost` in addition to the usual amount.
fn scan<'s>(
    draft: &mut Draft<'_>,
    set: &'s SortedSet,
    cells: Vec<Cell>,
    (distance, cost): (impl Fn(Point) -> Option<f64>, usize),
    limit: usize,
) -> Result<Vec<Match<'s>>, Reply> {
    let mut found = Vec::new();
    for scores in cells.into_iter().map(Cell::scores) {
        draft.spend(set.lookup_cost(b""))?;
        let members = set.range(set.count_below_score(scores.start, false)..set.len());
        for (member, score) in members.take_while(|(_, score)| *score < scores.end) {
            draft.spend(BYTES_PER_ITEM / 4 + cost)?;
            if let Some(distance) = distance(point_of_score(score)) {
                // This charge covers sorting the results.
                draft.charge(BYTES_PER_ITEM);
                found.push(Match { member, score, distance });
            }
            if found.len() == limit {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

/// Implements all search commands. `may_store` is true for those that can write their result to a
/// key.
fn search(draft: &mut Draft<'_>, args: &[Bytes], form: Form, may_store: bool) -> CommandResult {
    let key = &args[if form == Form::Search && may_store { 2 } else { 1 }];
    let set = draft.open_to_read::<SortedSet>(key)?;
    let query = Query::parse(draft, &set, args, form, may_store)?;
    let count = query.count.unwrap_or(usize::MAX);
    let scan_limit = if query.accepts_any { count } else { usize::MAX };
    let mut found = find(draft, &set, &query, scan_limit)?;

    // `COUNT` without `ANY` implies `ASC`.
    let wants_nearest = query.count.is_some() && !query.accepts_any;
    match query.order.or(wants_nearest.then_some(Order::NearestFirst)) {
        Some(Order::NearestFirst) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(Order::FarthestFirst) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        None => {}
    }
    let found = found.iter().take(count);
    let Some(destination) = query.destination else {
        if !query.has_details() {
            return draft.bulks(found.map(|it| it.member)).map(ReplyBuilder::into_array);
        }
        return found.map(|it| it.reply(draft, &query)).collect::<Result<_, _>>().map(Reply::Array);
    };
    let score = |it: &Match<'_>| if query.stores_distances { it.distance } else { it.score };
    let event = if form == Form::Search { "geosearchstore" } else { "georadiusstore" };
    store(draft, event, destination, found.map(|it| (it.member, score(it))))
}

fn geosearch(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    search(draft, args, Form::Search, false)
}

fn geosearchstore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    search(draft, args, Form::Search, true)
}

fn georadius(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    search(draft, args, Form::AroundPoint, true)
}

fn georadius_ro(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    search(draft, args, Form::AroundPoint, false)
}

fn georadiusbymember(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    search(draft, args, Form::AroundMember, true)
}

fn georadiusbymember_ro(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    search(draft, args, Form::AroundMember, false)
}

/// How a command specifies its search area.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `key longitude latitude radius unit`
    AroundPoint,
    /// `key member radius unit`
    AroundMember,
    /// The area is given by options such as `FROMMEMBER` and `BYBOX`.
    Search,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    NearestFirst,
    FarthestFirst,
}

#[derive(Default)]
struct Query<'a> {
    center: Option<Point>,
    is_around_member: bool,
    /// The shape, and the length of its unit in meters.
    shape: Option<(Shape, f64)>,
    /// The area, if it is not given by a center and a shape.
    polygon: Option<Polygon>,
    has_distances: bool,
    has_hashes: bool,
    has_coordinates: bool,
    order: Option<Order>,
    count: Option<usize>,
    /// Whether any `count` members are acceptable (`ANY`), instead of the first `count` in sort
    /// order.
    accepts_any: bool,
    destination: Option<&'a Bytes>,
    stores_distances: bool,
}

impl<'a> Query<'a> {
    /// Parses a search command. If the center is given as a member, looks it up in `set`.
    fn parse(
        draft: &mut Draft<'_>,
        set: &SortedSet,
        args: &'a [Bytes],
        form: Form,
        may_store: bool,
    ) -> Result<Self, Reply> {
        let mut query = Query::default();
        let mut options = match form {
            Form::AroundPoint => {
                query.center = Some(parse_point(&args[2], &args[3])?);
                query.shape = Some((parse_circle(&args[4])?, unit_meters(&args[5])?));
                &args[6..]
            }
            Form::AroundMember if set.is_empty() => &args[5..],
            Form::AroundMember => {
                query.center_on(draft, set, &args[2])?;
                query.shape = Some((parse_circle(&args[3])?, unit_meters(&args[4])?));
                &args[5..]
            }
            Form::Search => {
                query.destination = may_store.then_some(&args[1]);
                &args[2 + usize::from(may_store)..]
            }
        };
        while let [name, rest @ ..] = options {
            draft.step()?;
            options = match (query.read_option(name, rest)?, form, rest) {
                (Some(rest), ..) => rest,
                (None, Form::Search, _) if may_store && is_keyword(name, "storedist") => {
                    query.stores_distances = true;
                    rest
                }
                (None, Form::Search, _) => query.read_area(draft, set, name, rest)?,
                (None, _, [key, rest @ ..])
                    if may_store
                        && (is_keyword(name, "store") || is_keyword(name, "storedist")) =>
                {
                    query.destination = Some(key);
                    query.stores_distances = is_keyword(name, "storedist");
                    rest
                }
                _ => return Err(SYNTAX_ERROR),
            };
        }
        query.check(&args[0], form).map(|()| query)
    }

    /// Returns the search area, which may be unknown if the set is empty.
    fn area(&self) -> Option<Area> {
        let (shape, unit_meters) = self.shape?;
        Some(Area { center: self.center?, shape, unit_meters })
    }

    /// Returns whether the reply includes more than each member's name.
    fn has_details(&self) -> bool {
        self.has_distances || self.has_hashes || self.has_coordinates
    }

    /// Parses an option common to all search commands. Returns the remaining arguments, or `None`
    /// if `name` is not such an option.
    fn read_option(
        &mut self,
        name: &[u8],
        args: &'a [Bytes],
    ) -> Result<Option<&'a [Bytes]>, Reply> {
        match args {
            _ if is_keyword(name, "withdist") => self.has_distances = true,
            _ if is_keyword(name, "withhash") => self.has_hashes = true,
            _ if is_keyword(name, "withcoord") => self.has_coordinates = true,
            _ if is_keyword(name, "any") => self.accepts_any = true,
            _ if is_keyword(name, "asc") => self.order = Some(Order::NearestFirst),
            _ if is_keyword(name, "desc") => self.order = Some(Order::FarthestFirst),
            [count, rest @ ..] if is_keyword(name, "count") => {
                let count = usize::try_from(number(count)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(Reply::static_error("ERR COUNT must be > 0"))?);
                return Ok(Some(rest));
            }
            _ => return Ok(None),
        }
        Ok(Some(args))
    }

    /// Parses a center or a shape, which may replace an earlier one of the same kind. Returns the
    /// remaining arguments.
    fn read_area(
        &mut self,
        draft: &mut Draft<'_>,
        set: &SortedSet,
        name: &[u8],
        args: &'a [Bytes],
    ) -> Result<&'a [Bytes], Reply> {
        let is_around_point = self.center.is_some() && !self.is_around_member;
        let is_circle = matches!(self.shape, Some((Shape::Circle { .. }, _)));
        let is_box = matches!(self.shape, Some((Shape::Box { .. }, _)));
        let has_other_area = self.center.is_some() || self.is_around_member || self.shape.is_some();
        match args {
            [count, rest @ ..]
                if is_keyword(name, "bypolygon") && !has_other_area && !rest.is_empty() =>
            {
                let (polygon, rest) = parse_polygon(draft, count, rest)?;
                self.polygon = Some(polygon);
                Ok(rest)
            }
            _ if self.polygon.is_some() => Err(SYNTAX_ERROR),
            [member, rest @ ..] if is_keyword(name, "frommember") && !is_around_point => {
                self.center_on(draft, set, member).map(|()| rest)
            }
            [longitude, latitude, rest @ ..]
                if is_keyword(name, "fromlonlat") && !self.is_around_member =>
            {
                self.center = Some(parse_point(longitude, latitude)?);
                Ok(rest)
            }
            [radius, unit, rest @ ..] if is_keyword(name, "byradius") && !is_box => {
                self.shape = Some((parse_circle(radius)?, unit_meters(unit)?));
                Ok(rest)
            }
            [width, height, unit, rest @ ..] if is_keyword(name, "bybox") && !is_circle => {
                self.shape = Some((parse_rectangle(width, height)?, unit_meters(unit)?));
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
        self.center = score_of(draft, set, member)?.map(point_of_score);
        match self.center.is_some() || set.is_empty() {
            true => Ok(()),
            false => Err(Reply::static_error("ERR could not decode requested zset member")),
        }
    }

    fn check(&self, command: &[u8], form: Form) -> Result<(), Reply> {
        let is_search = form == Form::Search;
        let needs_area = is_search && self.polygon.is_none();
        Err(if self.destination.is_some() && self.has_details() {
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            Reply::error(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ))
        } else if needs_area && self.center.is_none() && !self.is_around_member {
            error_quoting(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for ",
                command,
                "",
            )
        } else if needs_area && self.shape.is_none() {
            error_quoting(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for ",
                command,
                "",
            )
        } else if self.accepts_any && self.count.is_none() {
            Reply::static_error("ERR the ANY argument requires COUNT argument")
        } else {
            return Ok(());
        })
    }
}

// Parsing and formatting of coordinates and distances.

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Reply> {
    let longitude = double::parse(longitude).ok_or(NOT_A_FLOAT)?;
    let latitude = double::parse(latitude).ok_or(NOT_A_FLOAT)?;
    if longitude.abs() > MAX_LONGITUDE || latitude.abs() > MAX_LATITUDE {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(Reply::error(text));
    }
    Ok(Point { longitude, latitude })
}

fn unit_meters(arg: &[u8]) -> Result<f64, Reply> {
    const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let unit = UNITS.into_iter().find(|(name, _)| is_keyword(arg, name)).map(|(_, meters)| meters);
    unit.ok_or(Reply::static_error("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn parse_circle(radius: &[u8]) -> Result<Shape, Reply> {
    match double::parse(radius).ok_or(Reply::static_error("ERR need numeric radius"))? {
        ..0.0 => Err(Reply::static_error("ERR radius cannot be negative")),
        radius => Ok(Shape::Circle { radius }),
    }
}

fn parse_rectangle(width: &[u8], height: &[u8]) -> Result<Shape, Reply> {
    let width = double::parse(width).ok_or(Reply::static_error("ERR need numeric width"))?;
    let height = double::parse(height).ok_or(Reply::static_error("ERR need numeric height"))?;
    match width.min(height) {
        ..0.0 => Err(Reply::static_error("ERR height or width cannot be negative")),
        _ => Ok(Shape::Box { width, height }),
    }
}

/// Parses a polygon with `count` vertices from the front of `args`, and returns the other
/// arguments.
fn parse_polygon<'a>(
    draft: &mut Draft<'_>,
    count: &[u8],
    args: &'a [Bytes],
) -> Result<(Polygon, &'a [Bytes]), Reply> {
    const TOO_FEW: Reply =
        Reply::static_error("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
    let count = integer(count).filter(|count| i32::try_from(*count).is_ok());
    let count = count.ok_or(Reply::static_error("ERR invalid number of vertices"))?;
    let count = usize::try_from(count).ok().filter(|it| (3..=args.len() / 2).contains(it));
    let (coordinates, rest) = args.split_at(2 * count.ok_or(TOO_FEW)?);
    let vertices = coordinates.as_chunks().0.iter().map(|[longitude, latitude]| {
        draft.step()?;
        parse_point(longitude, latitude)
    });
    Ok((Polygon { vertices: vertices.collect::<Result<_, _>>()? }, rest))
}

/// Formats a distance with four decimal places.
fn distance_reply(draft: &mut Draft<'_>, distance: f64) -> CommandResult {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    draft.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes())
}

/// Formats longitude and latitude with up to 17 decimal places.
fn coordinates_reply(draft: &mut Draft<'_>, point: Point) -> CommandResult {
    let mut part = |degrees: f64| {
        let text = format!("{degrees:.17}");
        draft.double(text.trim_end_matches('0').trim_end_matches('.').as_bytes())
    };
    Ok(Reply::Array(vec![part(point.longitude)?, part(point.latitude)?]))
}
