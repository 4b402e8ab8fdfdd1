//! Command templates for geospatial indexes. The locations are concentrated in a few regions, so
//! that searches of every size find some. No two are equally far from a center, because Redis does
//! not define the order of ties.

use crate::redis_differential::family::Family;
use crate::redis_differential::template::{Filler, Vocabulary};

#[rustfmt::skip]
const CHOICES: &[(&str, &[&str])] = &[
    ("PLACES", &["g", "g", "g", "g", "g2", "missing"]),
    ("POINT", &[
        "NEAR_ZERO NEAR_ZERO", "NEAR_ZERO NEAR_ZERO", "LONGITUDE LATITUDE", "LONGITUDE LATITUDE",
        "DATE_LINE NEAR_ZERO", "NEAR_ZERO POLAR", "DATE_LINE POLAR",
    ]),
    ("ANY_POINT", &[
        "POINT", "POINT", "POINT", "POINT", "POINT", "POINT", "180 LATITUDE", "-180 LATITUDE",
        "LONGITUDE 85.05112878", "181 0", "0 -86.5", "x 0", "inf 0",
    ]),
    ("SIZE", &["0", "0.5", "20", "90", "300", "1500", "6000", "25000", "1e7", "-1", "x"]),
    ("UNIT", &["km", "km", "km", "km", "mi", "m", "ft", "yd"]),
    ("CENTER", &["frommember ELEMENT", "fromlonlat ANY_POINT"]),
    ("SHAPE", &["byradius SIZE UNIT", "bybox SIZE SIZE UNIT"]),
    ("ORDER", &["asc", "desc"]),
    ("COUNT", &["count 1", "count 3", "count 2 any", "count 40 any", "count INTEGER", "any"]),
    ("WITH", &["withdist", "withcoord", "withhash", "withhash withcoord withdist"]),
];

fn computed(filler: &mut Filler, placeholder: &str) -> Option<String> {
    let (least, most) = match placeholder {
        "NEAR_ZERO" => (0.0, 1.0),
        "LONGITUDE" => (0.0, 180.0),
        "LATITUDE" => (0.0, 85.0),
        "DATE_LINE" => (179.0, 180.0),
        "POLAR" => (79.0, 85.05),
        _ => return None,
    };
    let degrees = least + (most - least) * filler.dice.below(1 << 30) as f64 / f64::from(1 << 30);
    Some(format!("{}{degrees}", filler.dice.pick(&["", "-"])))
}

pub(crate) const FAMILY: Family = Family {
    name: "geo",
    vocabulary: Vocabulary { keys: &["g", "g2", "found"], choices: CHOICES, computed },
    filling: &["geoadd g POINT a POINT b *500 POINT ELEMENT", "geoadd g2 *100 POINT ELEMENT"],
    commands: &[
        "geoadd KEY ANY_POINT ELEMENT |POINT ELEMENT",
        "geoadd KEY ch xx POINT ELEMENT",
        "geoadd KEY nx POINT ELEMENT |x",
        "geoadd KEY nx ch |xx POINT a |gt POINT a |ch",
        "geopos KEY *9 ELEMENT",
        "geohash KEY *9 ELEMENT",
        "geodist KEY ELEMENT ELEMENT |UNIT |km",
        "geosearch PLACES CENTER SHAPE |ORDER |COUNT |WITH",
        "geosearch PLACES SHAPE CENTER withdist |ORDER |COUNT",
        "geosearch KEY asc withdist withhash withcoord desc |CENTER |SHAPE",
        "geosearch PLACES CENTER SHAPE |CENTER |SHAPE |storedist |store found",
        "geosearchstore found PLACES CENTER SHAPE |ORDER |COUNT |storedist |WITH",
        "georadius PLACES ANY_POINT SIZE UNIT |ORDER |COUNT |WITH |store found |storedist found",
        "georadius_ro PLACES ANY_POINT SIZE UNIT |ORDER |COUNT |WITH |store found",
        "georadiusbymember PLACES ELEMENT SIZE UNIT |ORDER |COUNT |WITH |storedist found",
        "georadiusbymember_ro PLACES ELEMENT SIZE UNIT |ORDER |COUNT |WITH",
    ],
    contents: &["zrange KEY 0 -1 withscores"],
    ..Family::EMPTY
};
