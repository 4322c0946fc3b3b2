//! Geo-queries: GeoJSON parsing and spatial relations.

use std::borrow::Cow;

use geo::{Coord, Geometry, LineString, MultiLineString, MultiPoint, MultiPolygon, Point, Polygon, Relate as _};
use serde_json::{Value, json};
use tidegate_base::json::{InvalidInput, parse_tree};

use super::geo_distance::distance_metres;
use crate::entity_model::{AttributeKind, Entity};

/// Maximum number of points in one geometry.
const MAX_POINTS: usize = 10_000;
/// Enough JSON values for a geometry of [`MAX_POINTS`] that is given as a string.
pub(crate) const MAX_GEOMETRY_NODES: usize = 6 * MAX_POINTS;

/// A spatial condition on entities.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GeoQuery {
    /// The expanded name of the GeoProperty to test.
    pub(crate) property: Box<str>,
    relation: GeoRelation,
    reference: Geometry<f64>,
}

/// The spatial relation that `georel` names.
#[derive(Clone, Copy, Debug, PartialEq)]
enum GeoRelation {
    /// Distances are in metres.
    Near {
        max_distance: Option<f64>,
        min_distance: Option<f64>,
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
        let relation = GeoRelation::parse(georel)?;
        let text = coordinates.as_str().map(|text| parse_tree(text, MAX_GEOMETRY_NODES));
        let coordinates = match &text {
            Some(parsed) => parsed.as_ref().map_err(|_| InvalidInput::new("coordinates", "must be an array"))?,
            None => coordinates,
        };
        let reference = parse(&json!({"type": kind, "coordinates": coordinates}));
        let reference = reference.map_err(|error| InvalidInput::new("coordinates", error.reason))?;
        Ok(Self { property: property.into(), relation, reference })
    }

    /// Rejects distances that the standard's grammar does not allow. Stored subscriptions may still use them.
    pub(crate) fn check_strict(self) -> Result<Self, InvalidInput> {
        match self.relation {
            GeoRelation::Near { max_distance: Some(_), min_distance: Some(_) } => {
                Err(InvalidInput::new("georel", "near takes either maxDistance or minDistance, not both"))
            }
            GeoRelation::Near { max_distance, min_distance }
                if max_distance.or(min_distance).is_some_and(f64::is_infinite) =>
            {
                Err(InvalidInput::new("georel", "the distance must be a finite number of metres"))
            }
            _ => Ok(self),
        }
    }

    /// Whether any instance of the entity's GeoProperty satisfies the relation.
    pub(crate) fn matches(&self, entity: &Entity) -> bool {
        let instances = entity.attribute(&self.property).into_iter().flat_map(|attribute| &attribute.instances);
        let mut geometries = instances
            .filter(|instance| instance.kind == AttributeKind::GeoProperty)
            .filter_map(|instance| parse(&instance.value.to_value()).ok());
        geometries.any(|geometry| self.relation.holds(&geometry, &self.reference))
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

impl GeoRelation {
    fn parse(georel: &str) -> Result<Self, InvalidInput> {
        let invalid = |reason: &str| Err(InvalidInput::new("georel", reason));
        let mut parts = georel.split(';');
        let name = parts.next().unwrap_or_default();
        let mut near = (None, None);
        for part in parts {
            let distance = |name: &str| part.strip_prefix(name)?.parse().ok().filter(|metres: &f64| *metres > 0.0);
            match (distance("maxDistance=="), distance("minDistance==")) {
                (Some(metres), _) => near.0 = Some(metres),
                (_, Some(metres)) => near.1 = Some(metres),
                _ => return invalid("must have maxDistance== or minDistance== with more than 0 metres"),
            }
        }
        let has_no_distance = near == (None, None);
        Ok(match name {
            "near" if has_no_distance => return invalid("near needs maxDistance== or minDistance=="),
            "near" => Self::Near { max_distance: near.0, min_distance: near.1 },
            _ if !has_no_distance => return invalid("can only have a distance with near"),
            "within" => Self::Within,
            "contains" => Self::Contains,
            "overlaps" => Self::Overlaps,
            "intersects" => Self::Intersects,
            "equals" => Self::Equals,
            "disjoint" => Self::Disjoint,
            _ => return invalid("must be near, within, contains, overlaps, intersects, equals or disjoint"),
        })
    }

    fn holds(self, geometry: &Geometry<f64>, reference: &Geometry<f64>) -> bool {
        if let Self::Near { max_distance, min_distance } = self {
            let metres = distance_metres(geometry, reference);
            return max_distance.is_none_or(|max_distance| metres <= max_distance)
                && min_distance.is_none_or(|min_distance| metres >= min_distance);
        }
        // The topology of a polygon that crosses itself is undefined, but it still equals itself.
        if geometry == reference {
            return !matches!(self, Self::Overlaps | Self::Disjoint);
        }
        let matrix = geometry.relate(reference);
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

/// Parses a GeoJSON geometry.
pub(crate) fn parse(value: &Value) -> Result<Geometry<f64>, InvalidInput> {
    let coordinates = &value["coordinates"];
    let mut points_left = MAX_POINTS;
    let geometry = match value["type"].as_str() {
        Some("Point") => parse_position(coordinates, &mut points_left).map(|position| Point(position).into()),
        Some("MultiPoint") => parse_positions(coordinates, &mut points_left)
            .map(|positions| MultiPoint(positions.into_iter().map(Point).collect()).into()),
        Some("LineString") => parse_line(coordinates, 2, &mut points_left).map(Into::into),
        Some("MultiLineString") => parse_each(coordinates, |coordinates| parse_line(coordinates, 2, &mut points_left))
            .map(|lines| MultiLineString(lines).into()),
        Some("Polygon") => parse_polygon(coordinates, &mut points_left).map(Into::into),
        Some("MultiPolygon") => parse_each(coordinates, |coordinates| parse_polygon(coordinates, &mut points_left))
            .map(|polygons| MultiPolygon(polygons).into()),
        _ => Err("the type must be Point, LineString, Polygon, MultiPoint, MultiLineString or MultiPolygon".into()),
    };
    geometry.map_err(|cause| InvalidInput::new("", format!("must be a GeoJSON geometry: {cause}")))
}

/// Why coordinates are invalid.
type GeometryError = Cow<'static, str>;

fn parse_each<T>(
    value: &Value,
    parse_element: impl FnMut(&Value) -> Result<T, GeometryError>,
) -> Result<Vec<T>, GeometryError> {
    let list = value.as_array().filter(|list| !list.is_empty());
    list.ok_or("the coordinates are missing, or not nested as the type requires")?.iter().map(parse_element).collect()
}

/// Parses a longitude and a latitude. An optional altitude is ignored.
fn parse_position(value: &Value, points_left: &mut usize) -> Result<Coord<f64>, GeometryError> {
    const POSITION: &str = "a position is an array of two or three numbers";
    *points_left = points_left.checked_sub(1).ok_or_else(|| format!("at most {MAX_POINTS} points are allowed"))?;
    match parse_each(value, |number| number.as_f64().ok_or(POSITION.into()))?[..] {
        [x, _] | [x, _, _] if x.abs() > 180.0 => Err(format!("the longitude {x} is not between -180 and 180").into()),
        [_, y] | [_, y, _] if y.abs() > 90.0 => {
            Err(format!("the latitude {y} is not between -90 and 90; a position is [longitude, latitude]").into())
        }
        [x, y] | [x, y, _] => Ok(Coord { x, y }),
        _ => Err(POSITION.into()),
    }
}

fn parse_positions(value: &Value, points_left: &mut usize) -> Result<Vec<Coord<f64>>, GeometryError> {
    parse_each(value, |coordinates| parse_position(coordinates, points_left))
}

fn parse_line(value: &Value, min_points: usize, points_left: &mut usize) -> Result<LineString<f64>, GeometryError> {
    let coords = parse_positions(value, points_left)?;
    if coords.len() < min_points {
        return Err("a line needs at least 2 points, and the ring of a polygon 4".into());
    }
    Ok(LineString(coords))
}

fn parse_polygon(value: &Value, points_left: &mut usize) -> Result<Polygon<f64>, GeometryError> {
    let mut rings = parse_each(value, |coordinates| parse_line(coordinates, 4, points_left))?;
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
    fn evaluates_spatial_relations() {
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
    fn rejects_invalid_geometries_and_relations() {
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
