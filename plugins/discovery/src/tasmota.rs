//! Tasmota's own format. `MAC/config` names the topics and the relays.
//!
//! `MAC/sensors` holds a sample of the `SENSOR` message, so both are read as states that describe their own values.
//! That needs no memory between the two announcements, and also finds a sensor that is plugged in later.

use readings::document::{Kind, Value};
use readings::family::{Family, is_zigbee_behind_tasmota};

use crate::announcement::{display_text, limit_topic};
use crate::command::CommandWriter;
use crate::outcome::Outcome;
use crate::quantities;
use crate::state::{Reading, StateReader, ValueKind, walk};
use crate::template::IDENTITY;
use crate::wit::{
    AnnouncedDevice, AnnouncedEntity, AnnouncedValue, Announcement, SettableKind, StateRequest, TimerRequest,
};

const MAX_RELAYS: usize = 32;
// The entries of `rl`.
const UNUSED: &str = "0";
const RELAY: &str = "1";
const LIGHT: &str = "2";
/// Every device has this name until its user changes it, and its relays have it with a number.
const FACTORY_NAME: &str = "Tasmota";
/// The first release with the command `TimedPower`.
const TIMER_VERSION: (u32, u32) = (13, 4);

/// The announcement `config`, and the beginnings of the device's topics.
struct Config<'a> {
    root: Value<'a>,
    command: String,
    status: String,
    telemetry: String,
}

/// `path` is the announcement's topic without its last level.
pub(crate) fn announce(path: &str, mac: &str, root: Value<'_>) -> Result<Announcement, String> {
    let topic = display_text(root.field("t")).ok_or("it has no topic (`t`)")?;
    let config = Config::new(root, mac, &topic)?;
    let mut announcement = Announcement::new(Some(AnnouncedDevice {
        name: config.text("dn").filter(|name| name != FACTORY_NAME).or_else(|| Some(topic.clone())),
        model: config.text("md"),
        firmware: config.text("sw"),
        ..AnnouncedDevice::new(mac, &topic)
    }));
    config.add_relays(&mut announcement)?;
    config.add_levels(&mut announcement);
    announcement.entities.push(config.wifi_signal());

    let online = config.text("onln").unwrap_or_else(|| "Online".to_owned());
    let offline = config.text("ofln").unwrap_or_else(|| "Offline".to_owned());
    // With deep sleep, the device says that it is offline after each report.
    let kind = if config.has_flag("dslp") { ValueKind::OnlyOn(online) } else { ValueKind::OnOff(online, offline) };
    let availability = StateReader::Template(IDENTITY.to_owned(), kind);
    announcement.reads = vec![
        availability.bind(format!("{}LWT", config.telemetry)),
        StateReader::TasmotaSensors.bind(format!("{path}/sensors")),
        StateReader::TasmotaSensors.bind(format!("{}SENSOR", config.telemetry)),
    ];
    announcement.requests.push(StateRequest { topic: format!("{}STATE", config.command), payload: String::new() });
    Ok(announcement)
}

fn element(root: Value<'_>, field: &str, index: usize) -> Option<String> {
    display_text(root.field(field).filter(|list| list.kind() == Kind::Array)?.children().nth(index))
}

impl<'a> Config<'a> {
    fn new(root: Value<'a>, mac: &str, topic: &str) -> Result<Self, String> {
        let full_topic = display_text(root.field("ft")).ok_or("it has no full topic (`ft`)")?;
        let hostname = display_text(root.field("hn")).unwrap_or_default();
        let expand = |pattern: &str, index| {
            let prefix = element(root, "tp", index).ok_or("it does not have three prefixes (`tp`)")?;
            let mut expanded = pattern.to_owned();
            for (token, text) in [("%prefix%", &*prefix), ("%topic%", topic), ("%hostname%", &hostname), ("%id%", mac)]
            {
                expanded = limit_topic(expanded.replace(token, text))?;
            }
            Ok::<_, String>(format!("{}/", expanded.replace("//", "/").trim_end_matches('/')))
        };
        // The firmware adds the prefix to commands, so that it does not receive its own messages.
        let suffix = if full_topic.contains("%prefix%") { "" } else { "/%prefix%" };
        let command = expand(&format!("{full_topic}{suffix}"), 0)?;
        Ok(Self { root, command, status: expand(&full_topic, 1)?, telemetry: expand(&full_topic, 2)? })
    }

    fn text(&self, field: &str) -> Option<String> {
        display_text(self.root.field(field))
    }

    /// Returns the first two numbers of a firmware version such as `14.1.0(tasmota)`.
    fn version(&self) -> Option<(u32, u32)> {
        let version = self.text("sw")?;
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some((numbers.next()??, numbers.next()??))
    }

    fn has_flag(&self, field: &str) -> bool {
        self.text(field).is_some_and(|flag| flag != "0")
    }

    /// Whether a `SetOption` is on.
    fn has_option(&self, number: &str) -> bool {
        self.root.field("so").and_then(|options| options.field(number)).is_some_and(|flag| flag.raw() == "1")
    }

    /// The topics with the whole state. With `SetOption4`, an answer comes on the command's name and not on `RESULT`.
    fn state_topics(&self) -> [String; 2] {
        let answer = if self.has_option("4") { "STATE" } else { "RESULT" };
        [format!("{}STATE", self.telemetry), format!("{}{answer}", self.status)]
    }

    /// Returns a value that the device reports under one of `keys`.
    fn entity(&self, value: AnnouncedValue, keys: &[&str], kind: ValueKind) -> AnnouncedEntity {
        let reader = StateReader::Field(keys.iter().map(ToString::to_string).collect(), kind);
        let own_topics = keys.iter().map(|key| format!("{}{}", self.status, key.to_ascii_uppercase()));
        let topics = self.state_topics().into_iter().chain(own_topics);
        AnnouncedEntity::new(value, topics.map(|topic| reader.bind(topic)).collect())
    }

    fn add_relays(&self, announcement: &mut Announcement) -> Result<(), String> {
        let kinds = self.root.field("rl").into_iter().flat_map(Value::children).map(Value::raw);
        let relays: Vec<_> = kinds.enumerate().filter(|(_, kind)| *kind != UNUSED).collect();
        if relays.len() > MAX_RELAYS {
            return Err(format!("it has more than {MAX_RELAYS} relays"));
        }
        let is_single = matches!(relays[..], [(0, _)]);
        let highest_number = relays.last().map_or(0, |(index, _)| index + 1);
        let has_timers = self.version().is_some_and(|version| version >= TIMER_VERSION);
        for (index, kind) in relays {
            // The firmware clears timers by the start of their command, so `TimedPower1` also clears that of relay 10.
            let has_timer = has_timers && (index + 1) * 10 > highest_number;
            match kind {
                RELAY => announcement.entities.push(self.relay(index, "Switch", is_single, has_timer)),
                LIGHT => announcement.entities.push(self.relay(index, "Light", is_single, has_timer)),
                _ => announcement.list_unusable(&format!("POWER{}", index + 1), "shutters cannot be moved"),
            }
        }
        Ok(())
    }

    fn relay(&self, index: usize, noun: &str, is_single: bool, has_timer: bool) -> AnnouncedEntity {
        let numbered = format!("POWER{}", index + 1);
        // `SetOption26` numbers a single relay too, and is not announced.
        let keys: &[&str] = if is_single { &["POWER", &numbered] } else { &[&numbered] };
        let label = match element(self.root, "fn", index) {
            _ if is_single => noun.to_owned(),
            Some(name) if !name.starts_with(FACTORY_NAME) => name,
            _ => format!("{noun} {}", index + 1),
        };
        let off = element(self.root, "state", 0).unwrap_or_else(|| "OFF".to_owned());
        let on = element(self.root, "state", 1).unwrap_or_else(|| "ON".to_owned());
        let writer = if has_timer {
            CommandWriter::TimedRelay {
                on: on.clone(),
                off: off.clone(),
                prefix: self.command.clone(),
                number: index + 1,
            }
        } else {
            CommandWriter::OnOff(on.clone(), off.clone())
        };
        let entity = self.entity(AnnouncedValue::new(keys[0], &label, None), keys, ValueKind::OnOff(on, off));
        entity.with_command(format!("{}{}", self.command, keys[0]), SettableKind::OnOff, &writer)
    }

    fn add_levels(&self, announcement: &mut Announcement) {
        let is_fan = self.has_flag("if");
        if is_fan {
            announcement.entities.push(self.level(AnnouncedValue::new("FanSpeed", "Fan speed", None), 0.0, 3.0));
        }
        let is_dimmable = self.has_flag("lt_st");
        let has_one_dimmer = self.has_flag("lk") && !self.has_option("68");
        if is_dimmable && has_one_dimmer {
            announcement.entities.push(self.level(AnnouncedValue::new("Dimmer", "Brightness", Some("%")), 1.0, 100.0));
        } else if is_dimmable {
            announcement.list_unusable("Dimmer", "the brightness of separate channels is not supported");
        }
    }

    fn level(&self, value: AnnouncedValue, min: f64, max: f64) -> AnnouncedEntity {
        let AnnouncedValue { name, unit, .. } = value.clone();
        let range = SettableKind::whole_numbers(min, max, unit.as_deref());
        let entity = self.entity(value, &[&name], ValueKind::Number(unit));
        entity.with_command(format!("{}{name}", self.command), range, &CommandWriter::Template(IDENTITY.to_owned()))
    }

    fn wifi_signal(&self) -> AnnouncedEntity {
        let value =
            AnnouncedValue { is_diagnostic: true, ..AnnouncedValue::new("Wifi.Signal", "Wi-Fi signal", Some("dBm")) };
        let reader =
            StateReader::Template("{{value_json.Wifi.Signal}}".to_owned(), ValueKind::Number(value.unit.clone()));
        AnnouncedEntity::new(value, self.state_topics().map(|topic| reader.bind(topic)).into())
    }
}

/// Returns the topics that start and that cancel the timer of a relay.
pub(crate) fn timer_topics(prefix: &str, number: usize) -> [String; 2] {
    [format!("{prefix}TimedPower{number}"), format!("{prefix}Backlog0")]
}

/// Returns the topic and the payload that set a relay and its timer.
///
/// A new `TimedPower` replaces a running one with the same state. `Power` leaves it running, so cancelling takes two
/// commands. `Backlog0` runs them from one message, without a delay. It would run any command in the announced words
/// for on and off, so these are not used.
pub(crate) fn encode_timer(prefix: &str, number: usize, is_on: bool, timer: TimerRequest) -> (String, String) {
    let [start_topic, cancel_topic] = timer_topics(prefix, number);
    let state = if is_on { "ON" } else { "OFF" };
    match timer {
        // The firmware reads a signed number.
        TimerRequest::Start(duration_ms) => (start_topic, format!("{},{state}", duration_ms.min(i32::MAX as u32))),
        TimerRequest::Cancel => (cancel_topic, format!("TimedPower{number}; Power{number} {state}")),
    }
}

pub(crate) fn read_sensors(device: &str, root: Value<'_>, outcome: &mut Outcome) -> Result<(), String> {
    let sensors = root.field("sn").unwrap_or(root);
    if sensors.kind() != Kind::Object && !sensors.raw().is_empty() {
        return Err("the payload is not a JSON object".to_owned());
    }
    let units = readings::units::TasmotaUnits::read(sensors);
    walk(Family::Tasmota, &[], sensors, &mut |keys, reading| {
        let Some(value) = quantities::tasmota(keys, &units) else { return Ok(()) };
        let reading = match reading {
            Reading::Number(level) if is_zigbee_switch(keys) && matches!(&*level, "0" | "1") => {
                Reading::OnOff(level == "1")
            }
            reading => reading,
        };
        outcome.add_described(device, value, quantities::tasmota_class(keys), reading)
    })
}

/// With `SetOption101`, the key ends in the number of the endpoint.
fn is_zigbee_switch(keys: &[&str]) -> bool {
    let [field, .., key] = keys else { return false };
    is_zigbee_behind_tasmota(field) && key.trim_end_matches(|char: char| char.is_ascii_digit()) == "Power"
}
