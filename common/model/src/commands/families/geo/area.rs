//! Points and areas on a sphere. The order of floating-point operations affects the last digits, so
//! it follows Redis exactly.
//!
//! In variable names, `along` refers to the north-south direction (along a meridian), and `across`
//! to the east-west direction.

const RADIUS_METERS: f64 = 6_372_797.560_856;
const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

/// A location, in degrees.
#[derive(Clone, Copy, Default)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    /// Returns the great-circle distance, using the haversine formula.
    pub(super) fn meters_to(self, other: Point) -> f64 {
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

pub(super) fn radians(degrees: f64) -> f64 {
    degrees * RADIANS_PER_DEGREE
}

/// The shape of a search area, measured in the client's unit.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// The area that a search covers.
#[derive(Clone, Copy)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) shape: Shape,
    pub(super) unit_meters: f64,
}

impl Area {
    /// Returns the distance from the center to `point`, or `None` if the point is outside the area.
    pub(super) fn meters_if_inside(&self, point: Point) -> Option<f64> {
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

    /// Returns a test that needs no trigonometry, and that every point inside the area passes. It
    /// adds a margin of 1% plus 1 meter, so a point that passes must still be checked with
    /// [`Area::meters_if_inside`].
    pub(super) fn rough_filter(&self) -> impl Fn(Point) -> bool {
        let degrees = |meters: f64| (1.01 * meters + 1.0) / RADIUS_METERS / RADIANS_PER_DEGREE;
        let (half_width, half_height) = self.half_sides_meters();
        let center = self.center;
        let along = degrees(half_height);
        // Degrees of longitude are shortest at the latitude nearest to a pole. For an area of a few
        // degrees, a great circle is less than 1% shorter than the path along that latitude. The
        // margin may not suffice for a wider area, so longitude is not tested if the area extends
        // 10 degrees or more to each side.
        let widest = radians((center.latitude.abs() + along).min(90.0));
        let across = Some(degrees(half_width) / widest.cos()).filter(|it| *it < 10.0);
        move |point| {
            let apart = (point.longitude - center.longitude).abs();
            (point.latitude - center.latitude).abs() <= along
                && across.is_none_or(|across| apart.min(360.0 - apart) <= across)
        }
    }

    /// Returns the distance from the center to the area's farthest point.
    pub(super) fn max_distance_meters(&self) -> f64 {
        self.unit_meters
            * match self.shape {
                Shape::Circle { radius } => radius,
                Shape::Box { width, height } => (width * width + height * height).sqrt() / 2.0,
            }
    }

    /// Returns the southwest and northeast corners of the area's bounding box.
    pub(super) fn corners(&self) -> [Point; 2] {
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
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
