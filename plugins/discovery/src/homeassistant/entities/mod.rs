//! The kinds of entities, with Home Assistant's defaults.

mod climate;
mod light;
mod openings;
mod parts;
mod presses;
mod single;

use readings::text::excerpt;

use self::parts::{Channel, Parts, is_diagnostic};
use super::options::Options;
use crate::announcement::display_text;
use crate::command::CommandWriter;
use crate::names::label;
use crate::state::ValueKind;
use crate::wit::{AnnouncedValue, Announcement, EntityDetails, ValueClass, ValueFacts};

const MAX_DECIMALS: u8 = 15;

/// Adds the values of one entity to the announcement, and the details of each to `details`.
pub(super) fn add(
    platform: &str,
    name: &str,
    options: &Options<'_>,
    announcement: &mut Announcement,
    details: &mut Vec<EntityDetails>,
) -> Result<(), String> {
    let value = describe(name, options);
    let mut parts = Parts::new(platform, name, options);
    match platform {
        "sensor" => parts.push(single::sensor(value, options)?),
        "binary_sensor" => parts.push(single::binary_sensor(value, options)?),
        "switch" => parts.push(single::switch(value, options, options.template("value_template")?)?),
        "number" => parts.push(single::number(value, options)?),
        "select" => parts.push(single::select(value, options)?),
        "text" => parts.push(single::text(value, options)?),
        "button" => parts.push(single::button(value, options)?),
        "event" => parts.push(presses::event(name, options)?),
        "device_automation" => parts.push(presses::trigger(options)?),
        "light" => light::add(&mut parts, value)?,
        "climate" => climate::add_thermostat(&mut parts)?,
        "fan" => climate::add_fan(&mut parts),
        "cover" | "valve" => openings::add_cover(&mut parts, platform == "valve")?,
        "lock" => openings::add_lock(&mut parts),
        "update" => add_versions(&mut parts),
        _ => return Err(format!("entities of the kind {} are not supported", excerpt(platform))),
    }
    if parts.usable.is_empty() && parts.unusable.is_empty() {
        return Err("it has no topic to read or set".to_owned());
    }
    for part in parts.usable {
        announcement.entities.push(part.entity);
        details.push(part.details);
    }
    announcement.unusable.extend(parts.unusable);
    Ok(())
}

/// Installing firmware is left to the device's own tools.
fn add_versions(parts: &mut Parts<'_>) {
    let options = parts.options;
    let installed = ["state_topic", "value_template", "", ""];
    let latest = ["latest_version_topic", "latest_version_template", "", ""];
    let latest = if options.get(latest[0]).is_some() { latest } else { installed };
    for (key, names) in [("installed_version", installed), ("latest_version", latest)] {
        parts.add(key, Some(&key.replace('_', " ")), |value| {
            let value = AnnouncedValue { is_diagnostic: true, ..value };
            Channel::new(names).entity(options, value, ValueKind::Text.in_field(key), None, CommandWriter::Template)
        });
    }
}

/// Returns `None` if the entity has neither a class nor an expiry. An odd option must not cost the entity.
pub(super) fn facts(platform: &str, name: &str, options: &Options<'_>) -> Option<ValueFacts> {
    let class = match (platform, display_text(options.get("state_class")).as_deref()) {
        ("sensor", Some("total" | "total_increasing")) => Some(ValueClass::Counter),
        ("sensor", Some("measurement")) => Some(ValueClass::Gauge),
        ("sensor", _) if options.is("device_class", "enum") => Some(ValueClass::State),
        ("select", _) => Some(ValueClass::State),
        _ => None,
    };
    let expiry = options.number("expire_after").unwrap_or_default().filter(|seconds| *seconds > 0.0);
    let max_age_seconds = expiry.map(|seconds| seconds.ceil() as u32);
    (class.is_some() || max_age_seconds.is_some()).then(|| ValueFacts { name: name.to_owned(), class, max_age_seconds })
}

fn describe(name: &str, options: &Options<'_>) -> AnnouncedValue {
    let field = |name| display_text(options.get(name));
    let label = field("name").unwrap_or_else(|| label(name));
    let decimals = options.number("suggested_display_precision").unwrap_or_default();
    AnnouncedValue {
        is_diagnostic: is_diagnostic(options),
        decimals: decimals.map(|decimals| (decimals as u8).min(MAX_DECIMALS)),
        ..AnnouncedValue::new(name, &label, field("unit_of_measurement").as_deref())
    }
}
