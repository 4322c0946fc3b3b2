//! Maps device messages to updates of the entity of their source. `docs/compatibility/ngsi-ld.md` documents the
//! mapping.

use std::sync::LazyLock;

use bytes::Bytes;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, string};
use tidegate_base::message::{Action, Tenant};
use tidegate_base::notification_frame::ParsedNotification;
use tidegate_base::reading::{MeasurementFragment, NamedValue};
use tidegate_base::time::timestamps;

use super::history::FieldHistory;
use crate::context::JsonLdContext;
use crate::entity_model::parse::{EntityFragment, NewAttribute, NewInstance};
use crate::entity_model::update::{OverwriteMode, create_entity};
use crate::entity_model::{AttributeInstance, AttributeKind, Entity, RawJson};
use crate::query::geo_query;
use crate::visibility::MIRRORED_ID_PREFIX as ID;

/// The type that every mirrored entity has.
const BASE_TYPE: &str = "ManagedObject";
const POSITION: &str = "c8y_Position";
/// Fields of a managed object that do not become plain attributes, because the gateway sets them or they have a special
/// mapping.
const SKIPPED_FIELDS: [&str; 13] = [
    "id",
    "self",
    "type",
    "owner",
    "creationTime",
    "lastUpdated",
    "childDevices",
    "childAssets",
    "childAdditions",
    "deviceParents",
    "assetParents",
    "additionParents",
    POSITION,
];
/// Names with a special meaning in an entity.
const RESERVED_NAMES: [&str; 11] = [
    "id",
    "type",
    "scope",
    "location",
    "observationSpace",
    "operationSpace",
    "datasetId",
    "observedAt",
    "unitCode",
    "createdAt",
    "modifiedAt",
];
/// Maps the units that devices send to their codes (UN/ECE recommendation 20).
const UNITS: [(&str, &str); 37] = [
    ("C", "CEL"),
    ("°C", "CEL"),
    ("F", "FAH"),
    ("°F", "FAH"),
    ("K", "KEL"),
    ("%", "P1"),
    ("mm", "MMT"),
    ("cm", "CMT"),
    ("m", "MTR"),
    ("km", "KMT"),
    ("m2", "MTK"),
    ("m3", "MTQ"),
    ("l", "LTR"),
    ("L", "LTR"),
    ("g", "GRM"),
    ("kg", "KGM"),
    ("s", "SEC"),
    ("min", "MIN"),
    ("h", "HUR"),
    ("m/s", "MTS"),
    ("km/h", "KMH"),
    ("Hz", "HTZ"),
    ("V", "VLT"),
    ("mV", "2Z"),
    ("A", "AMP"),
    ("mA", "4K"),
    ("W", "WTT"),
    ("kW", "KWT"),
    ("Wh", "WHR"),
    ("kWh", "KWH"),
    ("Pa", "PAL"),
    ("hPa", "A97"),
    ("kPa", "KPA"),
    ("bar", "BAR"),
    ("mbar", "MBR"),
    ("lx", "LUX"),
    ("dB", "2N"),
];

/// How far ahead a device's clock may be.
const MAX_CLOCK_SKEW_MS: i64 = 3_600_000;

/// An update of one entity, derived from a device message.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct DeviceReport {
    pub(super) tenant: Tenant,
    /// The URI of the entity.
    pub(super) entity_id: Box<str>,
    is_managed_object: bool,
    /// `lastUpdated` of a managed object.
    updated_ms: Option<i64>,
    /// `None` if the managed object was deleted.
    fragment: Option<EntityFragment>,
}

impl DeviceReport {
    /// Whether the report is a version or the deletion of the managed object itself.
    pub(super) fn is_managed_object(&self) -> bool {
        self.is_managed_object
    }

    /// The id of the managed object.
    pub(super) fn object_id(&self) -> Option<i64> {
        self.entity_id.strip_prefix(ID)?.parse().ok()
    }

    /// Whether [`DeviceReport::apply`] needs the object's history. Ordinary measurements do not, which saves a read.
    pub(super) fn needs_history(&self, before: &Entity) -> bool {
        let has_no_time = |new| current_instance(before, new).is_some_and(|current| observed_ms(current).is_none());
        let mut attributes = self.fragment.iter().flat_map(|fragment| &fragment.attributes);
        self.is_managed_object || attributes.any(has_no_time)
    }

    /// Returns the updated entity, or `None` if it is deleted. An older value never replaces a newer one.
    pub(super) fn apply(
        &self,
        before: Option<&Entity>,
        history: &mut FieldHistory,
        now_ms: i64,
    ) -> Result<Option<Entity>, InvalidInput> {
        let Some(full_fragment) = &self.fragment else { return Ok(None) };
        let mut fragment = full_fragment.clone();
        if self.is_managed_object {
            let fields = full_fragment.attributes.iter().filter_map(|new| Some((&*new.name, value(new)?)));
            let changed = history.record_version(fields, self.updated_ms.unwrap_or(now_ms), now_ms);
            // If an event already set the same value, keep its `observedAt`.
            let is_unchanged = |new: &NewAttribute| {
                before
                    .and_then(|before| current_instance(before, new))
                    .is_some_and(|current| Some(&current.value) == value(new))
            };
            fragment.attributes.retain(|new| changed.contains(&&*new.name) && !is_unchanged(new));
        } else if let Some(before) = before {
            fragment.attributes.retain(|new| !is_older(new, before, history, now_ms));
        }
        let Some(before) = before else { return create_entity(full_fragment, now_ms).map(Some) };
        let mut entity = before.clone();
        entity.apply_fragment(&fragment, OverwriteMode::Replace, now_ms)?;
        if entity != *before {
            entity.modified_ms = now_ms;
        }
        Ok(Some(entity))
    }
}

/// Whether an observation is older than the entity's value. A stored time far in the future is ignored, since it came
/// from a wrong clock.
fn is_older(new: &NewAttribute, entity: &Entity, history: &FieldHistory, now_ms: i64) -> bool {
    let observed = |instance: &NewInstance| {
        let (_, value) = instance.details.iter().find(|(name, _)| &**name == "observedAt")?;
        time_ms(value.as_ref()?)
    };
    let new_ms = new.instances.first().and_then(observed);
    let current_ms = current_instance(entity, new)
        .and_then(|current| observed_ms(current).or_else(|| history.changed_ms(&new.name)));
    new_ms
        .zip(current_ms)
        .is_some_and(|(new_ms, current_ms)| new_ms < current_ms && current_ms <= now_ms + MAX_CLOCK_SKEW_MS)
}

/// The instance of the entity that `new` would replace.
fn current_instance<'a>(entity: &'a Entity, new: &NewAttribute) -> Option<&'a AttributeInstance> {
    entity.attribute(&new.name)?.instance(None)
}

fn value(attribute: &NewAttribute) -> Option<&RawJson> {
    attribute.instances.first()?.value.as_ref()
}

fn observed_ms(instance: &AttributeInstance) -> Option<i64> {
    time_ms(instance.detail("observedAt")?)
}

fn time_ms(value: &RawJson) -> Option<i64> {
    timestamps::parse(value.strings().first()?).ok()
}

fn time_field(fields: &JsonFields<'_>, name: &str) -> Option<i64> {
    timestamps::parse(&string(fields.get(name)?, name).ok()?).ok()
}

/// Converts a stored notification to a report. Returns `None` if it does not affect an entity.
pub(super) fn parse_notification(stored: &Bytes) -> Option<DeviceReport> {
    let ParsedNotification { description, action, body, .. } = ParsedNotification::parse(stored);
    let mut parts = str::from_utf8(&description).ok()?.split('/').skip(1);
    let tenant = parts.next()?;
    let api = parts.next()?;
    let source = parts.next()?;
    let is_deletion = &*action == Action::Delete.as_str().as_bytes();
    let body = str::from_utf8(&body).ok()?;
    match api {
        "managedobjects" if is_deletion => Some(DeviceReport {
            is_managed_object: true,
            fragment: None,
            ..new_report(tenant, source, None, Vec::new())
        }),
        "managedobjects" => from_managed_object(tenant, source, body, None),
        "measurements" | "events" | "alarms" if !is_deletion => {
            let fields = parse_fields(body)?;
            let observed = RawJson::text(&timestamps::format_ms(time_field(&fields, "time")?));
            let attributes =
                if api == "measurements" { measurement_attributes(&fields) } else { event_attributes(&fields, api) };
            let observed_at = |attribute: NewAttribute| with_observed_at(attribute, &observed);
            let attributes: Vec<_> = attributes.into_iter().map(observed_at).collect();
            (!attributes.is_empty()).then(|| new_report(tenant, source, None, attributes))
        }
        _ => None,
    }
}

/// Converts a managed object to a report. `updated_ms` is given for database rows, which store it outside the body.
pub(super) fn from_managed_object(tenant: &str, id: &str, body: &str, updated_ms: Option<i64>) -> Option<DeviceReport> {
    let fields = parse_fields(body)?;
    let custom_fields = fields.iter().filter(|field| !SKIPPED_FIELDS.contains(&&*field.name) && field.raw != "null");
    let attributes =
        custom_fields.map(|field| new_attribute(&field.name, AttributeKind::Property, RawJson::new(field.raw)));
    let kind = fields.get("type").and_then(|raw| string(raw, "type").ok());
    let report = new_report(tenant, id, kind.as_deref(), attributes.chain(location_attribute(&fields)).collect());
    Some(DeviceReport {
        is_managed_object: true,
        updated_ms: updated_ms.or_else(|| time_field(&fields, "lastUpdated")),
        ..report
    })
}

fn new_report(tenant: &str, source: &str, kind: Option<&str>, attributes: Vec<NewAttribute>) -> DeviceReport {
    let id: Box<str> = format!("{ID}{source}").into();
    let mut types = vec![expand_core(BASE_TYPE)];
    types.extend(
        kind.filter(|kind| !kind.is_empty() && *kind != BASE_TYPE).map(|kind| expand_core(&sanitize_name(kind))),
    );
    // If two names are equal after sanitizing, the last one wins.
    let mut unique: Vec<NewAttribute> = Vec::with_capacity(attributes.len());
    for attribute in attributes {
        unique.retain(|existing| existing.name != attribute.name);
        unique.push(attribute);
    }
    let fragment = EntityFragment { id: Some(id.clone()), types, scopes: None, attributes: unique };
    DeviceReport {
        tenant: tenant.into(),
        entity_id: id,
        is_managed_object: false,
        updated_ms: None,
        fragment: Some(fragment),
    }
}

fn parse_fields(body: &str) -> Option<JsonFields<'_>> {
    JsonFields::from_validated(body, &JsonLimits { fields: usize::MAX, ..JsonLimits::default() }).ok()
}

/// Maps each value of a measurement to an attribute. A fragment or series that repeats a field is ambiguous, so it is
/// left out.
fn measurement_attributes(measurement: &JsonFields<'_>) -> Vec<NewAttribute> {
    let has_unique_fields = |object: &str| parse_fields(object).is_some();
    let fragments = measurement.iter().filter_map(|field| MeasurementFragment::from_field(&field.name, field.raw));
    let mut attributes = Vec::new();
    for fragment in fragments.filter(|fragment| has_unique_fields(fragment.raw)) {
        // The fragment has just been read, so this cannot fail.
        let _ = fragment.for_each_value(|value| {
            if has_unique_fields(value.raw) {
                attributes.push(value_attribute(&value));
            }
            Ok(())
        });
    }
    attributes
}

/// Maps a value to an attribute named `FRAGMENT_SERIES`.
fn value_attribute(value: &NamedValue<'_>) -> NewAttribute {
    let name = format!("{}_{}", value.name.fragment, value.name.series);
    let mut attribute = new_attribute(&name, AttributeKind::Property, RawJson::new(value.text));
    let unit = &*value.unit;
    if !unit.is_empty() {
        let code = UNITS.iter().find(|(symbol, _)| *symbol == unit).map_or(unit, |(_, code)| code);
        attribute.instances[0].details.push(("unitCode".into(), Some(RawJson::text(code))));
    }
    attribute
}

/// Maps an event or alarm to an attribute that is named after its type and has its text as the value.
fn event_attributes(fields: &JsonFields<'_>, api: &str) -> Vec<NewAttribute> {
    let text = |name: &str| fields.get(name).and_then(|raw| string(raw, name).ok());
    let (Some(kind), Some(message)) = (text("type"), text("text")) else { return Vec::new() };
    let mut event = new_attribute(&kind, AttributeKind::Property, RawJson::text(&message));
    if api == "alarms" {
        let alarm_fields = ["severity", "status"].into_iter().filter_map(|name| Some((name, text(name)?)));
        event.instances[0].attributes = alarm_fields
            .map(|(name, value)| new_attribute(name, AttributeKind::Property, RawJson::text(&value)))
            .collect();
    }
    [event].into_iter().chain(location_attribute(fields)).collect()
}

/// Maps `c8y_Position` to the GeoProperty `location`.
fn location_attribute(fields: &JsonFields<'_>) -> Option<NewAttribute> {
    let position = self::parse_fields(fields.get(POSITION)?)?;
    let number = |name: &str| position.get(name).filter(|raw| json::number(raw, name).is_ok());
    let (lng, lat) = (number("lng")?, number("lat")?);
    let alt = number("alt").map_or_else(String::new, |alt| format!(",{alt}"));
    let point = format!("{{\"type\":\"Point\",\"coordinates\":[{lng},{lat}{alt}]}}");
    let point = RawJson::new(&point);
    geo_query::parse(&point.to_value()).ok()?;
    let mut location = new_attribute("", AttributeKind::GeoProperty, point);
    location.name = expand_core("location");
    Some(location)
}

fn new_attribute(raw_name: &str, kind: AttributeKind, value: RawJson) -> NewAttribute {
    let instance = NewInstance { kind: Some(kind), is_typed: true, value: Some(value), ..NewInstance::default() };
    NewAttribute { name: expand_core(&sanitize_name(raw_name)), instances: vec![instance] }
}

fn with_observed_at(mut attribute: NewAttribute, time: &RawJson) -> NewAttribute {
    attribute.instances[0].details.push(("observedAt".into(), Some(time.clone())));
    attribute
}

fn expand_core(name: &str) -> Box<str> {
    static CORE: LazyLock<JsonLdContext> = LazyLock::new(JsonLdContext::default);
    CORE.expand(name).into()
}

/// Converts `text` to a valid name for a type or an attribute.
fn sanitize_name(text: &str) -> String {
    let is_allowed = |char: char| char.is_alphanumeric() || matches!(char, '_' | '-');
    let name: String = text.chars().map(|char| if is_allowed(char) { char } else { '_' }).collect();
    let is_valid = name.starts_with(char::is_alphabetic) && !RESERVED_NAMES.contains(&&*name);
    if is_valid { name } else { format!("c8y_{name}") }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{Value, json};
    use tidegate_base::notification_frame::encode_frame;

    use super::*;
    use crate::entity_model::render::EntityRenderer;

    fn report(api: &str, action: Action, body: &Value) -> Option<DeviceReport> {
        parse_notification(&encode_frame(&"t1".into(), api, "17", action, "", body.to_string().as_bytes()))
    }

    fn render(entity: &Entity) -> Value {
        serde_json::from_str(&EntityRenderer::new(&JsonLdContext::default()).entity(entity).finish()).unwrap()
    }

    #[test]
    fn maps_each_message_kind_to_attributes() {
        let time = "2026-12-01T10:00:00+01:00";
        let object = json!({
            "id": "17", "self": "http://g/17", "type": "thin-edge.io", "name": "Pump", "owner": "a",
            "childDevices": {"references": []},
            "c8y_IsDevice": {}, "c8y_Position": {"lat": 52.5, "lng": 13.40}, "location": "hall 3", "serial": null,
        });
        let measurement = json!({
            "id": "18", "source": {"id": "17"}, "type": "t", "time": time,
            "c8y_Temperature": {"T": {"value": 21.50, "unit": "C"}, "state": "ok"}, "note": "x",
            "flow rate": {"1": {"value": 3, "unit": "l/s"}},
        });
        let alarm = json!({
            "id": "19", "source": {"id": "17"}, "type": "c8y_Hot", "time": time, "text": "too hot",
            "severity": "MAJOR", "status": "ACTIVE",
        });
        let mut entity = None;
        for (api, body) in [("managedobjects", object), ("measurements", measurement), ("alarms", alarm)] {
            let report = report(api, Action::Create, &body).unwrap();
            assert_eq!(report.tenant.as_str(), "t1");
            entity = report.apply(entity.as_ref(), &mut FieldHistory::default(), 1).unwrap();
        }
        let observed_at = "2026-12-01T09:00:00.000Z";
        let expected = json!({
            "id": "urn:ngsi-ld:ManagedObject:17",
            "type": ["ManagedObject", "thin-edge_io"],
            "name": {"type": "Property", "value": "Pump"},
            "c8y_IsDevice": {"type": "Property", "value": {}},
            "c8y_location": {"type": "Property", "value": "hall 3"},
            "location": {"type": "GeoProperty", "value": {"type": "Point", "coordinates": [13.4, 52.5]}},
            "c8y_Temperature_T": {"type": "Property", "value": 21.5, "unitCode": "CEL", "observedAt": observed_at},
            "flow_rate_1": {"type": "Property", "value": 3, "unitCode": "l/s", "observedAt": observed_at},
            "c8y_Hot": {
                "type": "Property", "value": "too hot", "observedAt": observed_at,
                "severity": {"type": "Property", "value": "MAJOR"}, "status": {"type": "Property", "value": "ACTIVE"},
            },
        });
        assert_eq!(render(&entity.unwrap()), expected);
    }

    #[test]
    fn last_of_colliding_names_wins() {
        let report = report("managedobjects", Action::Create, &json!({"c8y.Level": 1, "c8y_Level": 2})).unwrap();
        let rendered = render(&report.apply(None, &mut FieldHistory::default(), 1).unwrap().unwrap());
        assert_eq!(rendered["c8y_Level"]["value"], 2);
    }

    #[test]
    fn keeps_latest_observation_and_follows_deletion() {
        let measured = |time: &str, value: u32| {
            let body = json!({"time": time, "c8y_T": {"T": {"value": value}}});
            report("measurements", Action::Create, &body).unwrap()
        };
        let newer = measured("2026-12-01T10:00:00Z", 2).apply(None, &mut FieldHistory::default(), 1).unwrap();
        let later_ms = timestamps::parse("2026-12-01T12:00:00Z").unwrap();
        let older =
            measured("2026-12-01T09:59:59Z", 1).apply(newer.as_ref(), &mut FieldHistory::default(), later_ms).unwrap();
        assert_eq!(older, newer);
        assert_ne!(
            measured("2026-12-01T10:00:01Z", 2).apply(newer.as_ref(), &mut FieldHistory::default(), 2).unwrap(),
            newer
        );
        let now_ms = timestamps::parse("2026-12-01T10:00:00Z").unwrap();
        let wrong = measured("2030-01-01T00:00:00Z", 3).apply(None, &mut FieldHistory::default(), now_ms).unwrap();
        assert_ne!(
            measured("2026-12-01T10:00:00Z", 2).apply(wrong.as_ref(), &mut FieldHistory::default(), now_ms).unwrap(),
            wrong,
            "a value from a wrong clock is replaced"
        );
        assert_eq!(
            report("managedobjects", Action::Delete, &json!({}))
                .unwrap()
                .apply(newer.as_ref(), &mut FieldHistory::default(), 3)
                .unwrap(),
            None
        );
        for (api, action) in
            [("events", Action::Delete), ("operations", Action::Create), ("measurements", Action::Create)]
        {
            assert_eq!(report(api, action, &json!({"time": "2026-12-01T10:00:00Z"})), None, "{api}");
        }
    }
}
