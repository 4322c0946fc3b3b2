//! The distance between two GeoJSON geometries.

use geo::algorithm::line_measures::{Distance as _, Euclidean, Haversine};
use geo::{Coord, CoordsIter as _, Geometry, MapCoords as _, MultiLineString, MultiPoint, MultiPolygon};

/// The length of one degree of latitude, at the mean radius of the earth.
const METRES_PER_DEGREE: f64 = 111_195.08;

/// Uses the haversine formula for two points. Other geometries are projected onto a plane, which is accurate enough
/// over a few hundred kilometres.
pub(super) fn distance_metres(a: &Geometry<f64>, b: &Geometry<f64>) -> f64 {
    if let (Geometry::Point(a), Geometry::Point(b)) = (a, b) {
        return Haversine.distance(*a, *b);
    }
    let latitude = b.coords_iter().next().map_or(0.0, |coord| coord.y);
    let project = |geometry: &Geometry<f64>| {
        MultiGeometry::new(geometry.map_coords(|Coord { x, y }| Coord {
            x: x * METRES_PER_DEGREE * latitude.to_radians().cos(),
            y: y * METRES_PER_DEGREE,
        }))
    };
    project(a).distance(&project(b))
}

/// Reduces the ten types of [`Geometry`] to three, because `geo` compiles a distance function for each pair.
enum MultiGeometry {
    Points(MultiPoint<f64>),
    Lines(MultiLineString<f64>),
    Polygons(MultiPolygon<f64>),
}

impl MultiGeometry {
    fn new(geometry: Geometry<f64>) -> Self {
        match geometry {
            Geometry::Point(point) => Self::Points(point.into()),
            Geometry::MultiPoint(points) => Self::Points(points),
            Geometry::LineString(line) => Self::Lines(line.into()),
            Geometry::MultiLineString(lines) => Self::Lines(lines),
            Geometry::Polygon(polygon) => Self::Polygons(polygon.into()),
            Geometry::MultiPolygon(polygons) => Self::Polygons(polygons),
            _ => unreachable!("invariant: the parser returns no other type"),
        }
    }

    fn distance(&self, other: &Self) -> f64 {
        use MultiGeometry::{Lines, Points, Polygons};
        match (self, other) {
            (Points(a), Points(b)) => Euclidean.distance(a, b),
            (Lines(a), Lines(b)) => Euclidean.distance(a, b),
            (Polygons(a), Polygons(b)) => Euclidean.distance(a, b),
            (Points(a), Lines(b)) | (Lines(b), Points(a)) => Euclidean.distance(a, b),
            (Points(a), Polygons(b)) | (Polygons(b), Points(a)) => Euclidean.distance(a, b),
            (Lines(a), Polygons(b)) | (Polygons(b), Lines(a)) => Euclidean.distance(a, b),
        }
    }
}

#[cfg(test)]
mod tests {
    use geo::wkt;

    use super::*;

    #[test]
    fn each_pair_of_types_has_the_distance_that_geo_computes() {
        let geometries: [Geometry<f64>; 6] = [
            wkt!(POINT(1. 1.)).into(),
            wkt!(MULTIPOINT(9. 9., 3. 4.)).into(),
            wkt!(LINESTRING(5. 0., 5. 3.)).into(),
            wkt!(MULTILINESTRING((0. 7., 2. 7.), (8. 0., 8. 1.))).into(),
            wkt!(POLYGON((0. 0., 3. 0., 0. 3., 0. 0.))).into(),
            wkt!(MULTIPOLYGON(((6. 6., 7. 6., 6. 7., 6. 6.)), ((10. 0., 11. 0., 10. 1., 10. 0.)))).into(),
        ];
        for a in &geometries {
            for b in &geometries {
                let distance = MultiGeometry::new(a.clone()).distance(&MultiGeometry::new(b.clone()));
                assert!((distance - Euclidean.distance(a, b)).abs() < 1e-9, "{a:?} {b:?}");
            }
        }
    }
}
