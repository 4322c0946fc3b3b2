//! The JSON of a device.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::devices::descriptions::DeviceDescription;
use tidegate_core::devices::status::DeviceStatus;
use tidegate_core::measurements::value_search::CurrentValue;
use tidegate_input::CommandRoute;
use tidegate_plugin::SettableKind;

pub(super) fn render_device(device: &DeviceStatus, routes: &[CommandRoute]) -> Value {
    let mut rendered = json!({
        "id": device.address,
        "objectId": device.id.to_string(),
        "name": device.name,
        "online": device.online,
        "lastSeen": device.last_seen_ms.map(format_ms),
    });
    add_description(&device.description, &mut rendered);
    if let Some(found) = &device.values {
        add_values(&found.values, &mut rendered);
        if !found.is_complete {
            rendered["incomplete"] = true.into();
        }
    }
    for route in routes {
        rendered["settable"][&route.settable.name] = render_settable(&route.settable.kind, route.input_name());
    }
    rendered
}

fn add_description(description: &DeviceDescription, device: &mut Value) {
    if let Some(model) = &description.model {
        device["model"] = json!(model);
    }
    if let Some(manufacturer) = &description.manufacturer {
        device["manufacturer"] = json!(manufacturer);
    }
    if !description.values.is_empty() {
        device["descriptions"] = json!(description.values);
    }
}

fn render_settable(kind: &SettableKind, input: &str) -> Value {
    let mut rendered = match kind {
        SettableKind::OnOff => json!({"kind": "boolean"}),
        SettableKind::Number { min, max, step, unit } => {
            json!({"kind": "number", "min": min, "max": max, "step": step, "unit": unit})
        }
        SettableKind::Choice { choices } => json!({"kind": "choice", "choices": choices}),
        SettableKind::Text => json!({"kind": "text"}),
        SettableKind::Button => json!({"kind": "button"}),
    };
    rendered["input"] = input.into();
    if let Value::Object(fields) = &mut rendered {
        fields.retain(|_, value| !value.is_null());
    }
    rendered
}

pub(crate) fn add_values(found: &[CurrentValue], device: &mut Value) {
    let mut by_name: BTreeMap<String, Vec<&CurrentValue>> = BTreeMap::new();
    for value in found {
        by_name.entry(value.name().to_string()).or_default().push(value);
    }
    let mut values = Map::new();
    let mut ambiguous = Vec::new();
    for (name, candidates) in by_name {
        if let [value] = candidates[..] {
            values.insert(name, render_value(value));
            continue;
        }
        // Dots in fragments and series can give two values the same name.
        for value in candidates {
            let mut rendered = render_value(value);
            rendered["fragment"] = value.fragment.as_str().into();
            rendered["series"] = value.series.as_str().into();
            ambiguous.push(rendered);
        }
    }
    device["values"] = values.into();
    if !ambiguous.is_empty() {
        device["ambiguousValues"] = ambiguous.into();
    }
}

fn render_value(value: &CurrentValue) -> Value {
    let mut rendered = json!({"value": value.data, "time": format_ms(value.time_ms)});
    if value.is_retained {
        rendered["retained"] = true.into();
    }
    if !value.unit.is_empty() {
        rendered["unit"] = value.unit.as_str().into();
    }
    rendered
}
