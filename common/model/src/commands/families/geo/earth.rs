//! Points and areas on a sphere. The order of operations decides the last digits, so it is Redis's.

const RADIUS_METERS: f64 = 6_372_797.560_856;
const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

/// A place, in degrees.
#[derive(Clone, Copy, Default)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    /// The great-circle distance, by the haversine formula.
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

fn radians(degrees: f64) -> f64 {
    degrees * RADIANS_PER_DEGREE
}

/// An area around a center, in a client's unit.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// What a search covers.
#[derive(Clone, Copy)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) shape: Shape,
    pub(super) unit_meters: f64,
}

impl Area {
    /// The distance of a point from the center, if the point is inside.
    pub(super) fn meters_if_inside(&self, point: Point) -> Option<f64> {
        let (half_width, half_height) = self.half_sides_meters();
        let meters = self.center.meters_to(point);
        let is_inside = match self.shape {
            Shape::Circle { .. } => meters <= half_width,
            Shape::Box { .. } => {
                let abreast = Point { longitude: self.center.longitude, ..point };
                point.meters_to_latitude(self.center.latitude) <= half_height
                    && point.meters_to(abreast) <= half_width
            }
        };
        is_inside.then_some(meters)
    }

    /// The distance from the center to the farthest point.
    pub(super) fn reach_meters(&self) -> f64 {
        self.unit_meters
            * match self.shape {
                Shape::Circle { radius } => radius,
                Shape::Box { width, height } => (width * width + height * height).sqrt() / 2.0,
            }
    }

    /// The south-western and the north-eastern corner of a box around it.
    pub(super) fn corners(&self) -> [Point; 2] {
        let Point { longitude, latitude } = self.center;
        let (half_width, half_height) = self.half_sides_meters();
        let along = half_height / RADIUS_METERS / RADIANS_PER_DEGREE;
        // It spans the most degrees on the side that is nearer to a pole.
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
