//! Events and device triggers. Each press becomes a report of a text, such as `single`.
//!
//! Zigbee2MQTT announces one trigger for each kind of press, and only once that press has happened. By choice, it also
//! announces an event or a sensor, which it publishes on another topic. They all have the name `action`, and by their
//! ranks the gateway reads the sensor, or else the event, or else the triggers.

use super::parts::{Part, is_diagnostic};
use crate::announcement::display_text;
use crate::homeassistant::options::Options;
use crate::names::{label, value_name};
use crate::state::{StateReader, ValueKind};
use crate::wit::{AnnouncedEntity, AnnouncedValue};

const EVENT_RANK: u8 = 1;
const TRIGGER_RANK: u8 = 2;

/// The value is `OBJECT.action`, or `action` for that object.
pub(super) fn event(object: &str, options: &Options<'_>) -> Result<Part, String> {
    // Zigbee2MQTT's template cuts `button_1_press` to `press`. Rules should get the text that its triggers have.
    let reads_action = options.get("value_template").is_some_and(|source| source.text().contains("value_json.action"));
    let reader = if object == "action" && reads_action {
        StateReader::Field(vec!["action".to_owned()], ValueKind::Event)
    } else {
        StateReader::Template(options.template("value_template")?, ValueKind::Event.in_field("event_type"))
    };
    let label = display_text(options.get("name")).unwrap_or_else(|| label(object));
    let value = AnnouncedValue::new(&value_name(&[object, "action"]), &label, None);
    let value = AnnouncedValue { is_diagnostic: is_diagnostic(options), ..value };
    Ok(press(value, &reader, options.required_topic("state_topic")?, EVENT_RANK))
}

/// The `subtype` usually names the button, and the `type` the press. Zigbee2MQTT has the press in the `subtype`.
pub(super) fn trigger(options: &Options<'_>) -> Result<Part, String> {
    let kind = options.text("type")?.ok_or("it has no `type`")?;
    let subtype = options.text("subtype")?.ok_or("it has no `subtype`")?;
    let (value, text) = if matches!(kind.as_str(), "action" | "click") {
        (AnnouncedValue::new(&kind, &label(&kind), None), subtype)
    } else {
        let text = kind.strip_prefix("button_").unwrap_or(&kind).to_owned();
        (AnnouncedValue::new(&value_name(&[&subtype, "action"]), &label(&subtype), None), text)
    };
    let payload = options.text("payload")?.filter(|payload| !payload.is_empty());
    let reader = StateReader::Template(options.template("value_template")?, ValueKind::Trigger { payload, text });
    Ok(press(value, &reader, options.required_topic("topic")?, TRIGGER_RANK))
}

fn press(value: AnnouncedValue, reader: &StateReader, topic: String, rank: u8) -> Part {
    let mut part = Part::from(AnnouncedEntity::new(value, vec![reader.bind(topic)]));
    part.details.rank = rank;
    part
}
