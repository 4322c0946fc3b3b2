//! Which topics and fields of widespread devices are readings, and whose they are.

use std::borrow::Cow;

use crate::document::{Kind, Value};
use crate::text::is_one_of;

/// A family of devices that share a protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of products")]
pub enum Family {
    Tasmota,
    Shelly,
    Zigbee2Mqtt,
    EspHome,
    Victron,
}

const NAMES: [(&str, Family); 5] = [
    ("tasmota", Family::Tasmota),
    ("shelly", Family::Shelly),
    ("zigbee2mqtt", Family::Zigbee2Mqtt),
    ("esphome", Family::EspHome),
    ("victron", Family::Victron),
];

/// The text of an empty list of [`shelly_conditions`].
pub const NO_CONDITIONS: &str = "none";

/// What a topic means to a family.
#[derive(Debug)]
pub enum TopicKind<'a> {
    /// A device's readings.
    Readings(Layout<'a>),
    /// Commands, availability, logs, discovery and the like.
    NoReadings,
    /// Not a topic of this family.
    Foreign,
}

/// Where the readings of a topic are, and what they are called.
#[derive(Debug)]
pub struct Layout<'a> {
    /// The device that the topic names.
    pub device: &'a str,
    /// The field of the payload that has the readings.
    pub root: Option<&'static str>,
    /// The fragment, if the topic names it rather than the payload.
    pub fragment: Option<Cow<'a, str>>,
    /// The first keys of the series, separated by slashes.
    pub path: &'a str,
    /// Whether the field with this key, in or as this fragment, can have readings.
    pub has_readings: fn(fragment: &str, key: &str) -> bool,
}

impl<'a> Layout<'a> {
    fn new(device: &'a str, has_readings: fn(&str, &str) -> bool) -> Self {
        Self { device, root: None, fragment: None, path: "", has_readings }
    }

    fn named(self, fragment: impl Into<Cow<'a, str>>, path: &'a str) -> TopicKind<'a> {
        TopicKind::Readings(Self { fragment: Some(fragment.into()), path, ..self })
    }
}

impl Family {
    /// Parses the setting `family`.
    ///
    /// # Errors
    /// Lists the known families.
    pub fn parse(text: &str) -> Result<Self, String> {
        let known = NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
        known
            .map(|(_, family)| *family)
            .ok_or_else(|| format!("must be one of {}", NAMES.map(|(name, _)| name).join(", ")))
    }

    /// Returns the name in the setting `family`.
    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(_, family)| *family == self).map_or("", |(name, _)| name)
    }

    /// Guesses the family of a topic on which the decoder would do better with the setting.
    pub fn guess(topic: &str) -> Option<Self> {
        let (first, rest) = topic.split_once('/')?;
        match first {
            "tele" if rest.ends_with("/SENSOR") => None,
            "tele" | "stat" | "cmnd" | "tasmota" => Some(Self::Tasmota),
            "zigbee2mqtt" => Some(Self::Zigbee2Mqtt),
            "N" => Some(Self::Victron),
            "shellies" => Some(Self::Shelly),
            _ if rest == "events/rpc" || (rest.starts_with("status/") && rest.contains(':')) => Some(Self::Shelly),
            _ => None,
        }
    }

    /// Returns what a topic means to this family.
    pub fn classify(self, topic: &str) -> TopicKind<'_> {
        let kind = match self {
            Self::Tasmota => tasmota(topic),
            Self::Shelly => shelly_gen1(topic).or_else(|| shelly_gen2(topic)),
            Self::Zigbee2Mqtt => zigbee2mqtt(topic),
            Self::EspHome => esphome(topic),
            Self::Victron => victron(topic),
        };
        kind.unwrap_or(TopicKind::Foreign)
    }

    /// Returns the device whose availability a topic without readings has.
    pub fn availability_of(self, topic: &str) -> Option<&str> {
        let (path, last) = topic.rsplit_once('/')?;
        match (self, last) {
            (Self::Tasmota, "LWT") => tasmota_device(path).map(|(_, device)| device),
            (Self::Shelly, "online") => Some(path.strip_prefix("shellies/").unwrap_or(path)),
            (Self::Zigbee2Mqtt, "availability") => match zigbee2mqtt(path)? {
                TopicKind::Readings(layout) => Some(layout.device),
                _ => None,
            },
            // Home Assistant announces itself on a topic of the same form.
            (Self::EspHome, "status") if path != "homeassistant" => Some(path),
            _ => None,
        }
    }

    /// Returns the hub whose own availability a topic has.
    pub fn hub_of_status(self, topic: &str) -> Option<&str> {
        topic.strip_suffix("/bridge/state").filter(|_| self == Self::Zigbee2Mqtt)
    }

    /// Returns the hub through which a device publishes on this topic. Zigbee2MQTT's is named by its base topic.
    pub fn hub_of_device<'a>(self, topic: &'a str, device: &str) -> Option<&'a str> {
        if self != Self::Zigbee2Mqtt {
            return None;
        }
        topic.strip_suffix("/availability").unwrap_or(topic).strip_suffix(device)?.strip_suffix('/')
    }

    /// Whether the device's factory name is that of a model that sleeps between reports. Its last will then follows
    /// each report, and does not mean that it has failed.
    #[must_use]
    pub fn sleeps(self, device: &str) -> bool {
        const MODELS: [&str; 7] = ["ht", "plusht", "flood", "dw", "smoke", "plussmoke", "button"];
        let device = device.to_ascii_lowercase();
        let model = device.strip_prefix("shelly").filter(|_| self == Self::Shelly);
        model.is_some_and(|model| MODELS.iter().any(|sleeper| model.starts_with(sleeper)))
    }

    /// Returns the unit that the protocol fixes for a value.
    pub fn unit(self, fragment: &str, series: &str, key: &str) -> Option<&'static str> {
        Some(match (self, key) {
            (Self::Tasmota, "Power") if is_zigbee_behind_tasmota(fragment) => return None,
            (Self::Tasmota, "Power") | (Self::Shelly, "apower" | "act_power" | "power") => "W",
            (Self::Tasmota, "Voltage") | (Self::Shelly, "voltage") => "V",
            (Self::Tasmota, "Current") | (Self::Shelly | Self::Zigbee2Mqtt, "current") => "A",
            (Self::Tasmota, "Total" | "Today" | "Yesterday") if fragment == "ENERGY" => "kWh",
            (Self::Tasmota, "Humidity") | (Self::Shelly, "rh") | (Self::Zigbee2Mqtt, "humidity" | "battery") => "%",
            (Self::Shelly, "freq") => "Hz",
            (Self::Shelly, "total") if series.ends_with("aenergy_total") => "Wh",
            (Self::Shelly, "tC") | (Self::Zigbee2Mqtt, "temperature") => "°C",
            (Self::Shelly, "tF") => "°F",
            // Zigbee2MQTT's `voltage` is in mV for batteries and in V for plugs.
            (Self::Zigbee2Mqtt, "power") => "W",
            (Self::Zigbee2Mqtt, "pressure") => "hPa",
            (Self::Zigbee2Mqtt, "energy") => "kWh",
            _ => return None,
        })
    }
}

/// Whether a field of Tasmota's `SENSOR` has the values of Zigbee devices, whose `Power` is their on/off state. With
/// `SetOption100`, the field is the device's address.
#[must_use]
pub fn is_zigbee_behind_tasmota(field: &str) -> bool {
    field.starts_with("Zb") || field.starts_with("0x")
}

fn without_number(name: &str) -> &str {
    name.trim_end_matches(|char: char| char.is_ascii_digit())
}

/// `PREFIX/DEVICE/NAME` or `DEVICE/PREFIX/NAME`, possibly below further levels.
fn tasmota(topic: &str) -> Option<TopicKind<'_>> {
    if topic.starts_with("tasmota/discovery/") {
        return Some(TopicKind::NoReadings);
    }
    let (path, name) = topic.rsplit_once('/')?;
    let (prefix, device) = tasmota_device(path)?;
    Some(match (prefix, without_number(name)) {
        _ if device.is_empty() => return None,
        ("cmnd", _) => TopicKind::NoReadings,
        (_, "SENSOR" | "ENERGY") => TopicKind::Readings(Layout::new(device, |_, key| key != "Time" && key != "Epoch")),
        (_, "STATE" | "RESULT" | "POWER") => TopicKind::Readings(Layout::new(device, is_tasmota_state)),
        _ if name.bytes().any(|byte| byte.is_ascii_lowercase()) => return None,
        _ => TopicKind::NoReadings,
    })
}

/// Returns the prefix and the device of a topic without its last level.
fn tasmota_device(path: &str) -> Option<(&str, &str)> {
    let (before, prefix, after) = split_at_level(path, |level| matches!(level, "tele" | "stat" | "cmnd"))?;
    let device = if after.is_empty() { before.rsplit('/').next()? } else { after };
    Some((prefix, device))
}

/// These topics also carry the firmware's statistics, and the answer to every command that reads a setting.
fn is_tasmota_state(fragment: &str, key: &str) -> bool {
    match without_number(fragment) {
        "Wifi" => matches!(key, "Wifi" | "RSSI" | "Signal"),
        "POWER" | "Switch" | "Button" | "Dimmer" | "CT" | "White" | "Channel" | "FanSpeed" | "Shutter" | "Vcc" => true,
        _ => false,
    }
}

/// `shellies/DEVICE/COMPONENT/...`, with a bare value.
fn shelly_gen1(topic: &str) -> Option<TopicKind<'_>> {
    let rest = topic.strip_prefix("shellies/")?;
    // Newer devices can be given this prefix too.
    if rest.ends_with("/rpc") || rest.split('/').nth(1) == Some("status") {
        return None;
    }
    let Some((device, path)) = rest.split_once('/') else { return Some(TopicKind::NoReadings) };
    let (component, path) = path.split_once('/').unwrap_or((path, ""));
    let is_command = rest.split('/').skip(1).any(|level| matches!(level, "command" | "set"));
    // `input_event` and `longpush` repeat the last press in every report.
    let is_repeated = matches!(component, "input_event" | "longpush");
    if is_command || is_repeated || matches!(component, "online" | "announce" | "info" | "settings" | "debug") {
        return Some(TopicKind::NoReadings);
    }
    Some(Layout::new(device, is_shelly_reading).named(component, path))
}

/// `DEVICE/events/rpc`, `DEVICE/status` and `DEVICE/status/COMPONENT`. The device can have several levels.
fn shelly_gen2(topic: &str) -> Option<TopicKind<'_>> {
    if let Some(device) = topic.strip_suffix("/events/rpc") {
        return Some(TopicKind::Readings(Layout { root: Some("params"), ..Layout::new(device, is_shelly_reading) }));
    }
    let is_known =
        |level: &str| matches!(level, "status" | "command" | "online" | "rpc" | "announce" | "debug" | "error");
    Some(match split_at_level(topic, is_known)? {
        (device, "status", "") => TopicKind::Readings(Layout::new(device, is_shelly_reading)),
        (device, "status", component) => Layout::new(device, is_shelly_reading).named(component, ""),
        _ => TopicKind::NoReadings,
    })
}

fn is_shelly_reading(fragment: &str, key: &str) -> bool {
    let is_clock_or_revision = key.ends_with("_ts") || key.ends_with("_at") || key.ends_with("_rev");
    match fragment.split(':').next().unwrap_or_default() {
        "wifi" => matches!(key, "wifi" | "rssi"),
        "events" | "sys" | "cloud" | "mqtt" | "ws" | "ble" | "eth" | "knx" | "matter" | "zigbee" | "script" => false,
        _ => {
            !is_clock_or_revision
                && !matches!(
                    key,
                    "id" | "ts" | "unixtime" | "uptime" | "packet_id" | "timer_started" | "last_direction"
                )
        }
    }
}

/// Whether the payload is Tasmota's answer to a command that its firmware does not have.
#[must_use]
pub fn is_unknown_tasmota_command(payload: Value<'_>) -> bool {
    payload.field("Command").is_some_and(|answer| answer.text() == "Unknown")
}

/// Reads an entry of `NotifyEvent`, such as the press of a button. The firmware's own events are left out.
#[must_use]
pub fn shelly_event(entry: Value<'_>) -> Option<(String, Cow<'_, str>)> {
    let component = entry.field("component").map_or(Cow::Borrowed("event"), Value::text);
    let text = entry.field("event")?.text();
    let is_wanted = !component.is_empty() && component != "sys" && !matches!(&*text, "" | "config_changed");
    is_wanted.then(|| (component.into_owned(), text))
}

/// Reads a Shelly's list of present conditions, such as `errors`, as the text of its first element.
///
/// A decoder does not know how long the list was, so it could not clear further elements. A notification removes the
/// list with `null`, which means that all is well, and not that the value is unavailable.
#[must_use]
pub fn shelly_conditions(key: &str, list: Value<'_>) -> Option<String> {
    if !matches!(key, "errors" | "flags") || !matches!(list.kind(), Kind::Array | Kind::Null) {
        return None;
    }
    let conditions: Vec<_> = list.children().map(Value::text).collect();
    Some(if conditions.is_empty() { NO_CONDITIONS.to_owned() } else { conditions.join(", ") })
}

/// `zigbee2mqtt/DEVICE`, where the device can have several levels.
fn zigbee2mqtt(topic: &str) -> Option<TopicKind<'_>> {
    let below_base = split_at_level(topic, |level| level.starts_with("zigbee2mqtt")).map(|(_, _, rest)| rest);
    let device = below_base.or_else(|| Some(topic.split_once('/')?.1)).filter(|device| !device.is_empty())?;
    let is_bridge = device.split('/').next() == Some("bridge");
    let is_command = device.split('/').skip(1).any(|level| matches!(level, "set" | "get"));
    // `action` and `click` repeat a field of the device's own topic.
    let is_copy = matches!(device.rsplit_once('/'), Some((_, "availability" | "action" | "click")));
    if is_bridge || is_command || is_copy {
        return Some(TopicKind::NoReadings);
    }
    Some(TopicKind::Readings(Layout::new(device, is_zigbee_reading)))
}

fn is_zigbee_reading(fragment: &str, _key: &str) -> bool {
    let others = ["last_seen", "elapsed", "device", "update", "update_available", "action_group", "action_transaction"];
    !others.contains(&fragment)
}

/// `NODE/COMPONENT/NAME/state` and `NODE/COMPONENT/NAME/ATTRIBUTE/state`.
fn esphome(topic: &str) -> Option<TopicKind<'_>> {
    const COMPONENTS: &[&str] = &[
        "sensor",
        "binary_sensor",
        "text_sensor",
        "switch",
        "light",
        "fan",
        "cover",
        "valve",
        "lock",
        "climate",
        "number",
        "select",
    ];
    let last = topic.rsplit('/').next()?;
    if matches!(last, "status" | "debug" | "command" | "config") || topic.starts_with("esphome/discover") {
        return Some(TopicKind::NoReadings);
    }
    let (node, rest) = topic.strip_suffix("/state")?.split_once('/')?;
    let (more, component, entity) = split_at_level(rest, |level| is_one_of(level, COMPONENTS))?;
    // `shellies/DEVICE/sensor/state` matches the same filter.
    if entity.is_empty() {
        return Some(TopicKind::NoReadings);
    }
    let device = if more.is_empty() { node } else { &topic[..node.len() + 1 + more.len()] };
    let (name, attribute) = entity.split_once('/').unwrap_or((entity, ""));
    let has_readings: fn(&str, &str) -> bool =
        if component == "light" { |_, key| !matches!(key, "color_mode" | "effect") } else { |_, _| true };
    Some(Layout::new(device, has_readings).named(name, attribute))
}

/// `N/PORTAL/SERVICE/INSTANCE/PATH`. `R/...` and `W/...` are requests to read and write.
fn victron(topic: &str) -> Option<TopicKind<'_>> {
    let (_, direction, rest) = split_at_level(topic, |level| matches!(level, "N" | "R" | "W"))?;
    let mut levels = rest.splitn(4, '/');
    let (Some(portal), Some(service), Some(instance), Some(path)) =
        (levels.next(), levels.next(), levels.next(), levels.next())
    else {
        return Some(TopicKind::NoReadings);
    };
    let last = path.rsplit('/').next()?;
    let describes_device = path.starts_with("Mgmt/")
        || ["Id", "Instance", "Version", "Serial", "SerialNumber", "UpdateIndex", "Timestamp"]
            .iter()
            .any(|ending| last.ends_with(ending));
    if direction != "N" || describes_device || matches!(service, "settings" | "platform" | "logger") {
        return Some(TopicKind::NoReadings);
    }
    let layout = Layout { root: Some("value"), ..Layout::new(portal, |_, key| key != "instance") };
    Some(layout.named([service, "_", instance].concat(), path))
}

/// Returns the levels before the first one for which `is_wanted` holds, that level, and the levels after it.
fn split_at_level(topic: &str, is_wanted: fn(&str) -> bool) -> Option<(&str, &str, &str)> {
    let mut start = 0_usize;
    for level in topic.split('/') {
        let next = start + level.len() + 1;
        if is_wanted(level) {
            return Some((&topic[..start.saturating_sub(1)], level, topic.get(next..).unwrap_or_default()));
        }
        start = next;
    }
    None
}
