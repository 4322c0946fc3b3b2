//! Geo-queries: GeoJSON parsing and spatial relations.

use std::borrow::Cow;

use geo::algorithm::line_measures::{Distance as _, Euclidean, Haversine};
use geo::{
    Coord, Geometry, LineString, MapCoords as _, MultiLineString, MultiPoint, MultiPolygon, Point, Polygon, Relate as _,
};
use serde_json::{Value, json};

use crate::base::json::InvalidInput;
use crate::ngsi::entity::{Entity, Kind};

/// At the mean radius of the earth.
const DEGREE: f64 = 111_195.08;
/// The limit for one geometry.
const POINTS: usize = 10_000;

/// A spatial condition on entities.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GeoQuery {
    /// The expanded name of the GeoProperty to test.
    pub(crate) property: Box<str>,
    relation: Relation,
    reference: Geometry<f64>,
}

/// The spatial relation that `georel` names.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Relation {
    /// Distances are in metres.
    Near {
        most: Option<f64>,
        least: Option<f64>,
    },
    Within,
    Contains,
    Overlaps,
    Intersects,
    Equals,
    Disjoint,
}

impl GeoQuery {
    /// Parses `georel`, `geometry` and `coordinates`. `property` must be expanded.
    pub(crate) fn parse(georel: &str, kind: &str, coordinates: &Value, property: &str) -> Result<Self, InvalidInput> {
        let relation = Relation::parse(georel)?;
        let text = coordinates.as_str().map(serde_json::from_str::<Value>);
        let coordinates = match &text {
            Some(parsed) => parsed.as_ref().map_err(|_| InvalidInput::new("coordinates", "must be an array"))?,
            None => coordinates,
        };
        let reference = parse(&json!({"type": kind, "coordinates": coordinates}));
        let reference = reference.map_err(|error| InvalidInput::new("coordinates", error.reason))?;
        Ok(Self { property: property.into(), relation, reference })
    }

    /// Rejects distances that the standard's grammar does not allow. Stored subscriptions may still use them.
    pub(crate) fn strict(self) -> Result<Self, InvalidInput> {
        match self.relation {
            Relation::Near { most: Some(_), least: Some(_) } => {
                Err(InvalidInput::new("georel", "near takes either maxDistance or minDistance, not both"))
            }
            Relation::Near { most, least } if most.or(least).is_some_and(f64::is_infinite) => {
                Err(InvalidInput::new("georel", "the distance must be a finite number of metres"))
            }
            _ => Ok(self),
        }
    }

    /// Whether any instance of the entity's GeoProperty satisfies the relation.
    pub(crate) fn selects(&self, entity: &Entity) -> bool {
        let instances = entity.attribute(&self.property).into_iter().flat_map(|attribute| &attribute.instances);
        let mut places = instances
            .filter(|instance| instance.kind == Kind::GeoProperty)
            .filter_map(|instance| parse(&instance.value.value()).ok());
        places.any(|place| self.relation.holds(&place, &self.reference))
    }
}

/// Refuses a `geoQ` object with an unknown field.
pub(crate) fn check_fields(query: &Value) -> Result<(), InvalidInput> {
    const FIELDS: [&str; 4] = ["geometry", "coordinates", "georel", "geoproperty"];
    match query.as_object().into_iter().flatten().find(|(name, _)| !FIELDS.contains(&name.as_str())) {
        Some((name, _)) => Err(InvalidInput::new(name, format!("is unknown; geoQ has {}", FIELDS.join(", ")))),
        None => Ok(()),
    }
}

impl Relation {
    fn parse(georel: &str) -> Result<Self, InvalidInput> {
        let refused = |reason: &str| Err(InvalidInput::new("georel", reason));
        let mut parts = georel.split(';');
        let name = parts.next().unwrap_or_default();
        let mut near = (None, None);
        for part in parts {
            let distance = |name: &str| part.strip_prefix(name)?.parse().ok().filter(|metres: &f64| *metres > 0.0);
            match (distance("maxDistance=="), distance("minDistance==")) {
                (Some(metres), _) => near.0 = Some(metres),
                (_, Some(metres)) => near.1 = Some(metres),
                _ => return refused("must have maxDistance== or minDistance== with more than 0 metres"),
            }
        }
        let is_plain = near == (None, None);
        Ok(match name {
            "near" if is_plain => return refused("near needs maxDistance== or minDistance=="),
            "near" => Self::Near { most: near.0, least: near.1 },
            _ if !is_plain => return refused("has a distance, which is for near only"),
            "within" => Self::Within,
            "contains" => Self::Contains,
            "overlaps" => Self::Overlaps,
            "intersects" => Self::Intersects,
            "equals" => Self::Equals,
            "disjoint" => Self::Disjoint,
            _ => return refused("must be near, within, contains, overlaps, intersects, equals or disjoint"),
        })
    }

    fn holds(self, place: &Geometry<f64>, reference: &Geometry<f64>) -> bool {
        if let Self::Near { most, least } = self {
            let metres = metres(place, reference);
            return most.is_none_or(|most| metres <= most) && least.is_none_or(|least| metres >= least);
        }
        // The topology of a polygon that crosses itself is undefined, but it still equals itself.
        if place == reference {
            return !matches!(self, Self::Overlaps | Self::Disjoint);
        }
        let matrix = place.relate(reference);
        match self {
            Self::Within => matrix.is_within(),
            Self::Contains => matrix.is_contains(),
            Self::Overlaps => matrix.is_overlaps(),
            Self::Equals => matrix.is_equal_topo(),
            Self::Disjoint => matrix.is_disjoint(),
            _ => matrix.is_intersects(),
        }
    }
}

/// Uses the haversine formula for two points. Other geometries are projected onto a plane, which is accurate enough
/// over a few hundred kilometres.
fn metres(one: &Geometry<f64>, other: &Geometry<f64>) -> f64 {
    if let (Geometry::Point(one), Geometry::Point(other)) = (one, other) {
        return Haversine.distance(*one, *other);
    }
    let latitude = geo::CoordsIter::coords_iter(other).next().map_or(0.0, |coord: Coord<f64>| coord.y);
    let flat = |place: &Geometry<f64>| {
        place.map_coords(|Coord { x, y }| Coord { x: x * DEGREE * latitude.to_radians().cos(), y: y * DEGREE })
    };
    Euclidean.distance(&flat(one), &flat(other))
}

/// Parses a GeoJSON geometry.
pub(crate) fn parse(value: &Value) -> Result<Geometry<f64>, InvalidInput> {
    let coordinates = &value["coordinates"];
    let mut left = POINTS;
    let geometry = match value["type"].as_str() {
        Some("Point") => coord(coordinates, &mut left).map(|at| Point(at).into()),
        Some("MultiPoint") => {
            coords(coordinates, &mut left).map(|all| MultiPoint(all.into_iter().map(Point).collect()).into())
        }
        Some("LineString") => line(coordinates, 2, &mut left).map(Into::into),
        Some("MultiLineString") => {
            each(coordinates, |one| line(one, 2, &mut left)).map(|lines| MultiLineString(lines).into())
        }
        Some("Polygon") => polygon(coordinates, &mut left).map(Into::into),
        Some("MultiPolygon") => {
            each(coordinates, |one| polygon(one, &mut left)).map(|polygons| MultiPolygon(polygons).into())
        }
        _ => Err("the type must be Point, LineString, Polygon, MultiPoint, MultiLineString or MultiPolygon".into()),
    };
    geometry.map_err(|cause| InvalidInput::new("", format!("must be a GeoJSON geometry: {cause}")))
}

/// Why coordinates are invalid.
type Cause = Cow<'static, str>;

fn each<T>(value: &Value, read: impl FnMut(&Value) -> Result<T, Cause>) -> Result<Vec<T>, Cause> {
    let list = value.as_array().filter(|list| !list.is_empty());
    list.ok_or("the coordinates are missing, or not nested as the type requires")?.iter().map(read).collect()
}

/// Parses a longitude and a latitude. An optional altitude is ignored.
fn coord(value: &Value, left: &mut usize) -> Result<Coord<f64>, Cause> {
    const POSITION: &str = "a position is an array of two or three numbers";
    *left = left.checked_sub(1).ok_or_else(|| format!("at most {POINTS} points are allowed"))?;
    match each(value, |number| number.as_f64().ok_or(POSITION.into()))?[..] {
        [x, _] | [x, _, _] if x.abs() > 180.0 => Err(format!("the longitude {x} is not between -180 and 180").into()),
        [_, y] | [_, y, _] if y.abs() > 90.0 => {
            Err(format!("the latitude {y} is not between -90 and 90; a position is [longitude, latitude]").into())
        }
        [x, y] | [x, y, _] => Ok(Coord { x, y }),
        _ => Err(POSITION.into()),
    }
}

fn coords(value: &Value, left: &mut usize) -> Result<Vec<Coord<f64>>, Cause> {
    each(value, |one| coord(one, left))
}

fn line(value: &Value, min_points: usize, left: &mut usize) -> Result<LineString<f64>, Cause> {
    let coords = coords(value, left)?;
    if coords.len() < min_points {
        return Err("a line needs at least 2 points, and the ring of a polygon 4".into());
    }
    Ok(LineString(coords))
}

fn polygon(value: &Value, left: &mut usize) -> Result<Polygon<f64>, Cause> {
    let mut rings = each(value, |one| line(one, 4, left))?;
    if !rings.iter().all(LineString::is_closed) {
        return Err("the ring of a polygon must end with its first point".into());
    }
    Ok(Polygon::new(rings.remove(0), rings))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn point(x: f64, y: f64) -> Geometry<f64> {
        parse(&json!({"type": "Point", "coordinates": [x, y]})).unwrap()
    }

    fn query(georel: &str, kind: &str, coordinates: &Value) -> Result<GeoQuery, String> {
        GeoQuery::parse(georel, kind, coordinates, "location").map_err(|error| error.to_string())
    }

    #[test]
    fn places_lie_to_each_other_as_asked() {
        let square = json!([[[0, 0], [2, 0], [2, 2], [0, 2], [0, 0]]]);
        for (georel, kind, coordinates, inside, outside) in [
            ("near;maxDistance==1000", "Point", json!([8.684, 50.115]), (8.69, 50.115), (8.70, 50.115)),
            ("near;minDistance==1000", "Point", json!("[8.684,50.115]"), (8.70, 50.115), (8.69, 50.115)),
            ("near;maxDistance==120000", "Polygon", square.clone(), (3.0, 1.0), (3.2, 1.0)),
            ("within", "Polygon", square.clone(), (1.0, 1.0), (3.0, 1.0)),
            ("disjoint", "Polygon", square.clone(), (3.0, 1.0), (1.0, 1.0)),
            ("intersects", "Polygon", square, (2.0, 1.0), (2.1, 1.0)),
            ("equals", "Point", json!([1, 1]), (1.0, 1.0), (1.0, 1.1)),
        ] {
            let query = query(georel, kind, &coordinates).unwrap();
            let holds = |(x, y)| query.relation.holds(&point(x, y), &query.reference);
            assert!(holds(inside) && !holds(outside), "{georel} {kind}");
        }
    }

    #[test]
    fn what_is_no_place_is_refused() {
        for (kind, coordinates) in [
            ("Point", json!([1])),
            ("Point", json!([181, 0])),
            ("Point", json!(["1", "2"])),
            ("LineString", json!([[0, 0]])),
            ("Polygon", json!([[[0, 0], [1, 0], [1, 1], [0, 1]]])),
            ("GeometryCollection", json!([])),
            ("Circle", json!([0, 0])),
        ] {
            assert!(parse(&json!({"type": kind, "coordinates": coordinates})).is_err(), "{kind}");
        }
        for (georel, kind, coordinates, cause) in [
            ("near", "Point", json!([0, 0]), "georel"),
            ("near;maxDistance==0", "Point", json!([0, 0]), "georel"),
            ("within;maxDistance==1", "Point", json!([0, 0]), "georel"),
            ("above", "Point", json!([0, 0]), "georel"),
            ("within", "Polygon", json!([0, 0]), "coordinates"),
            ("within", "Point", json!("[0"), "coordinates"),
        ] {
            assert!(query(georel, kind, &coordinates).unwrap_err().starts_with(cause), "{georel} {kind}");
        }
    }
}
