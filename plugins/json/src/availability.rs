//! Reports the availability that the devices of a family publish, as the on/off value `online`, and that of their hub.

use readings::RawMessage;
use readings::discrete::DiscreteValue;
use readings::document::Document;
use readings::family::Family;
use readings::notices::Notices;
use readings::target::{Placeholders, Target};
use readings::text::{self, boolean};

use crate::Json;

const NAME: &str = "online";

/// Does nothing for other topics and for unreadable payloads.
pub(crate) fn report(decoder: &Json, family: Family, message: &RawMessage<'_>) {
    if let Some(hub) = family.hub_of_status(message.topic)
        && let Some(is_online) = read_payload(message.payload)
    {
        message.host.report_hub(hub, Some(is_online));
    }
    if let Some(base_name) = family.availability_of(message.topic)
        && decoder.rules.keeps(NAME, NAME)
        && let Some(is_online) = read_payload(message.payload)
        && (is_online || !family.sleeps(base_name))
        && let Some(device) = device(&decoder.target, message, base_name)
    {
        let values = vec![(NAME.to_owned(), DiscreteValue::OnOff(is_online))];
        message.host.report_values(&device, decoder.target.id_type.as_deref(), None, values);
        name_hub(decoder, family, message, base_name);
    }
}

/// Tells the gateway behind which hub the device of a message is, unless the user has excluded `online`.
pub(crate) fn name_hub(decoder: &Json, family: Family, message: &RawMessage<'_>, base_name: &str) {
    if let Some(hub) = family.hub_of_device(message.topic, base_name)
        && decoder.rules.keeps(NAME, NAME)
    {
        message.host.report_hub(hub, None);
    }
}

/// Reads a word such as `Online`, or Zigbee2MQTT's `{"state":"online"}`.
fn read_payload(payload: &[u8]) -> Option<bool> {
    let text = text::from_payload(payload);
    boolean(&text).or_else(|| {
        let document = Document::parse_tolerantly(&text).ok()?;
        boolean(&document.root().field("state")?.text())
    })
}

/// Returns `None` if the setting `device` cannot give the same name as for the device's readings, because it uses the
/// payload or the topic's last level.
fn device(target: &Target, message: &RawMessage<'_>, base_name: &str) -> Option<String> {
    let values = vec![None; target.pointers.len()];
    let placeholders = Placeholders { message, values: &values, base_name, value_name: "" };
    let device = target.device(placeholders, &mut Notices::new(message.host)).ok()?;
    let last_level = message.topic.rsplit('/').next()?;
    (device == base_name || !device.contains(last_level)).then_some(device)
}
