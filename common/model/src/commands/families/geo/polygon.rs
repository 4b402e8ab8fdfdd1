//! The search area of `BYPOLYGON`. As in Valkey, its edges are straight lines in longitude and
//! latitude, so a polygon cannot cross the 180th meridian.

use super::area::{Point, radians};

/// A polygon with at least three vertices. The last one is joined to the first.
pub(super) struct Polygon {
    pub(super) vertices: Vec<Point>,
}

impl Polygon {
    /// Returns the point from which distances are measured: the mean of the vertices in space,
    /// projected onto the sphere.
    pub(super) fn center(&self) -> Point {
        let [x, y, z] = self.vertices.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let [longitude, latitude] = [vertex.longitude, vertex.latitude].map(radians);
            let ring = latitude.cos();
            [x + ring * longitude.cos(), y + ring * longitude.sin(), z + latitude.sin()]
        });
        Point { longitude: y.atan2(x).to_degrees(), latitude: z.atan2(x.hypot(y)).to_degrees() }
    }

    /// Returns the southwest and northeast corners of the bounding box.
    pub(super) fn corners(&self) -> [Point; 2] {
        [f64::min, f64::max].map(|extreme| {
            self.vertices.iter().fold(self.vertices[0], |corner, vertex| Point {
                longitude: extreme(corner.longitude, vertex.longitude),
                latitude: extreme(corner.latitude, vertex.latitude),
            })
        })
    }

    /// Returns whether a line from `point` to the east crosses an odd number of edges.
    pub(super) fn contains(&self, point: Point) -> bool {
        let crosses = |(from, to): &(&Point, &Point)| {
            let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + share * (to.longitude - from.longitude)
        };
        let edges = self.vertices.iter().zip(self.vertices.iter().cycle().skip(1));
        edges.filter(crosses).count() % 2 == 1
    }
}
