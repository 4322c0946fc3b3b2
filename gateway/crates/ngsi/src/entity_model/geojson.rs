//! Entities as GeoJSON features.

use super::json::{elements, field, fields};
use super::parse::NONE;
use super::render::ObjectBuilder;

/// Converts a rendered entity to a feature whose geometry is the attribute `property`.
pub(crate) fn to_feature(entity: &str, property: &str) -> String {
    let mut feature = ObjectBuilder::default();
    let mut properties = ObjectBuilder::default();
    let mut geometry = None;
    for (name, value) in fields(entity) {
        if name == property {
            geometry = extract_geometry(value);
        }
        if name == "id" { feature.push("id", value) } else { properties.push(&name, value) }
    }
    feature.push_text("type", "Feature");
    feature.push("geometry", geometry.unwrap_or("null"));
    feature.push("properties", &properties.finish());
    feature.finish()
}

/// Returns the geometry of a rendered attribute in any format. If there are several instances, uses the default one.
fn extract_geometry(attribute: &str) -> Option<&str> {
    let instance = if attribute.starts_with('[') {
        elements(attribute).into_iter().find(|instance| field(instance, "datasetId").is_none())?
    } else if let Some(by_dataset) = field(attribute, "dataset") {
        field(by_dataset, NONE)?
    } else {
        attribute
    };
    Some(field(instance, "value").unwrap_or(instance)).filter(|value| field(value, "coordinates").is_some())
}
