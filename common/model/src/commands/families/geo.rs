//! Geospatial commands. A location is a member of a sorted set whose score is its geohash.

use std::ops::Range;

use bytes::Bytes;
use collections::types::SortedSet;

use super::counters::NOT_A_FLOAT;
use super::sorted_sets::{AddOptions, score_of, store};
use crate::commands::arguments::{is_keyword, number};
use crate::commands::category;
use crate::commands::double;
use crate::commands::draft::{BYTES_PER_ITEM, CommandResult, Draft, Reply, ReplyBuilder};
use crate::commands::errors::{SYNTAX_ERROR, error_quoting};
use crate::commands::spec::{DENY_OOM, KeySpec, ONE_KEY, Spec, TWO_KEYS};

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

// Commands that search for members within a circle or a box.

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

/// Searches cell by cell for members inside `area`, stopping once `limit` have been found.
fn find<'s>(
    draft: &mut Draft<'_>,
    set: &'s SortedSet,
    area: &Area,
    limit: usize,
) -> Result<Vec<Match<'s>>, Reply> {
    let mut found = Vec::new();
    let may_be_inside = area.rough_filter();
    for scores in covering_cells(area).into_iter().map(Cell::scores) {
        draft.spend(set.lookup_cost(b""))?;
        let members = set.range(set.count_below_score(scores.start, false)..set.len());
        for (member, score) in members.take_while(|(_, score)| *score < scores.end) {
            draft.spend(BYTES_PER_ITEM / 4)?;
            let point = point_of_score(score);
            if may_be_inside(point)
                && let Some(meters) = area.meters_if_inside(point)
            {
                // This charge covers sorting the results.
                draft.charge(BYTES_PER_ITEM);
                found.push(Match { member, score, distance: meters / area.unit_meters });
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
    let mut found =
        query.area().map_or(Ok(Vec::new()), |area| find(draft, &set, &area, scan_limit))?;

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
        match args {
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
        Err(if self.destination.is_some() && self.has_details() {
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            Reply::error(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ))
        } else if is_search && self.center.is_none() && !self.is_around_member {
            error_quoting(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for ",
                command,
                "",
            )
        } else if is_search && self.shape.is_none() {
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

// Points and areas on a sphere. The order of floating-point operations affects the last digits, so
// it follows Redis exactly.

const RADIUS_METERS: f64 = 6_372_797.560_856;
const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

/// A location, in degrees.
#[derive(Clone, Copy, Default)]
struct Point {
    longitude: f64,
    latitude: f64,
}

impl Point {
    /// Returns the great-circle distance, using the haversine formula.
    fn meters_to(self, other: Point) -> f64 {
        let half_sine = |from: f64, to: f64| ((radians(to) - radians(from)) / 2.0).sin();
        let across = half_sine(self.longitude, other.longitude);
        if across == 0.0 {
            return self.meters_to_latitude(other.latitude);
        }
        let along = half_sine(self.latitude, other.latitude);
        let cosines = radians(self.latitude).cos() * radians(other.latitude).cos();
        let haversine = along * along + cosines * across * across;
        2.0 * RADIUS_METERS * haversine.sqrt().min(1.0).asin()
    }

    fn meters_to_latitude(self, latitude: f64) -> f64 {
        RADIUS_METERS * (radians(latitude) - radians(self.latitude)).abs()
    }
}

fn radians(degrees: f64) -> f64 {
    degrees * RADIANS_PER_DEGREE
}

/// The shape of a search area, measured in the client's unit.
#[derive(Clone, Copy)]
enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// The area that a search covers.
#[derive(Clone, Copy)]
struct Area {
    center: Point,
    shape: Shape,
    unit_meters: f64,
}

impl Area {
    /// Returns the distance from the center to `point`, or `None` if the point is outside the area.
    fn meters_if_inside(&self, point: Point) -> Option<f64> {
        let (half_width, half_height) = self.half_sides_meters();
        let meters = self.center.meters_to(point);
        let is_inside = match self.shape {
            Shape::Circle { .. } => meters <= half_width,
            Shape::Box { .. } => {
                let on_center_meridian = Point { longitude: self.center.longitude, ..point };
                point.meters_to_latitude(self.center.latitude) <= half_height
                    && point.meters_to(on_center_meridian) <= half_width
            }
        };
        is_inside.then_some(meters)
    }

    /// Returns a test that needs no trigonometry, and that every point inside the area passes. Its
    /// margins leave the points near the edge to [`Area::meters_if_inside`].
    fn rough_filter(&self) -> impl Fn(Point) -> bool {
        let degrees = |meters: f64| (1.01 * meters + 1.0) / RADIUS_METERS / RADIANS_PER_DEGREE;
        let (half_width, half_height) = self.half_sides_meters();
        let center = self.center;
        let along = degrees(half_height);
        // Degrees of longitude are shortest at the latitude nearest to a pole. For an area of a few
        // degrees, a great circle is less than 1% shorter than the path along that latitude.
        let widest = radians((center.latitude.abs() + along).min(90.0));
        let across = Some(degrees(half_width) / widest.cos()).filter(|it| *it < 10.0);
        move |point| {
            let apart = (point.longitude - center.longitude).abs();
            (point.latitude - center.latitude).abs() <= along
                && across.is_none_or(|across| apart.min(360.0 - apart) <= across)
        }
    }

    /// Returns the distance from the center to the area's farthest point.
    fn max_distance_meters(&self) -> f64 {
        self.unit_meters
            * match self.shape {
                Shape::Circle { radius } => radius,
                Shape::Box { width, height } => (width * width + height * height).sqrt() / 2.0,
            }
    }

    /// Returns the southwest and northeast corners of the area's bounding box.
    fn corners(&self) -> [Point; 2] {
        let Point { longitude, latitude } = self.center;
        let (half_width, half_height) = self.half_sides_meters();
        let along = half_height / RADIUS_METERS / RADIANS_PER_DEGREE;
        // The area spans the most degrees of longitude on the side closer to a pole.
        let widest = if latitude < 0.0 { latitude - along } else { latitude + along };
        let across = half_width / RADIUS_METERS / radians(widest).cos() / RADIANS_PER_DEGREE;
        [-1.0, 1.0].map(|sign| Point {
            longitude: longitude + sign * across,
            latitude: latitude + sign * along,
        })
    }

    fn half_sides_meters(&self) -> (f64, f64) {
        let unit = self.unit_meters;
        match self.shape {
            Shape::Circle { radius } => (radius * unit, radius * unit),
            Shape::Box { width, height } => (width * unit / 2.0, height * unit / 2.0),
        }
    }
}

// Geohashes. A grid of level `n` has `2^n` columns and rows. A cell's hash interleaves the bits of
// its column and row, and a member's score is the hash of its cell at level 26. The members of any
// larger cell therefore form one contiguous range of scores.

const MAX_LONGITUDE: f64 = 180.0;
/// The latitude at which the square Mercator map ends.
const MAX_LATITUDE: f64 = 85.051_128_78;

const FINEST_LEVEL: u32 = 26;
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Cell {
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
    fn scores(self) -> Range<f64> {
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
fn score_of_point(point: Point) -> f64 {
    Cell::of(point, FINEST_LEVEL, MAX_LATITUDE).hash() as f64
}

/// Returns the center of the cell that `score` identifies. The score may be any number, because
/// `ZADD` can write to the same set.
fn point_of_score(score: f64) -> Point {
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
fn geohash_text(point: Point) -> [u8; 11] {
    const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let hash = Cell::of(point, FINEST_LEVEL, 90.0).hash() >> 2 << 5;
    std::array::from_fn(|at| ALPHABET[(hash >> (50 - 5 * at)) as usize % ALPHABET.len()])
}

/// Returns up to nine cells that cover `area`, in the order in which Redis searches them.
fn covering_cells(area: &Area) -> Vec<Cell> {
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

        #[test]
        fn rough_filter_passes_points_at_the_edge_of_an_area(
            (longitude, latitude) in (-180.0..180.0, -85.0..85.0),
            (east, north) in (-1.0..1.0, -1.0..1.0),
            scale in prop_oneof![Just(1e-6), Just(0.01), Just(9.0), Just(170.0)],
        ) {
            let center = Point { longitude, latitude };
            let point = Point {
                longitude: f64::rem_euclid(longitude + east * scale + 180.0, 360.0) - 180.0,
                latitude: f64::clamp(latitude + north * scale, -85.0, 85.0),
            };
            let width = 2.0 * point.meters_to(Point { longitude, ..point });
            let height = 2.0 * point.meters_to_latitude(latitude);
            for shape in [Shape::Circle { radius: center.meters_to(point) }, Shape::Box { width, height }] {
                let area = Area { center, shape, unit_meters: 1.0 };
                prop_assert!(area.meters_if_inside(point).is_some() && area.rough_filter()(point));
            }
        }
    }
}
