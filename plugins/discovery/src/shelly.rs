//! Shelly devices, which retain no announcement. Their ordinary messages reveal them and their outputs.
//!
//! The topic names the device, so a message gives values without a binding. With factory settings, Gen2 and later
//! report only changes, so each output has an announcement of its own, and a new device is asked for its whole state.

use readings::document::{Kind, Value};
use readings::family::{Family, Layout, NO_CONDITIONS, TopicKind, shelly_event};
use readings::json_rpc::read_reply;
use readings::text::boolean;

use crate::announcement::display_text;
use crate::command::{CommandWriter, SHELLY_SWITCH_METHOD};
use crate::names::AVAILABILITY;
use crate::outcome::{Outcome, Reply};
use crate::quantities;
use crate::state::{Reading, walk};
use crate::template::IDENTITY;
use crate::wit::{AnnouncedDevice, AnnouncedEntity, Announcement, SettableKind, StateRequest, TopicBinding};

pub(crate) const FILTERS: [&str; 7] =
    ["shellies/#", "+/online", "+/announce", "+/status", "+/status/+", "+/events/rpc", "+/+/events/rpc"];
const GEN1_PREFIX: &str = "shellies/";
const MAX_COMPONENTS: usize = 256;
const FULL_STATUS: &str = "NotifyFullStatus";
const COMPONENTS_WITH_ERRORS: [&str; 5] = ["switch", "cover", "light", "temperature", "humidity"];
/// These repeat another value in a different unit or form.
const REPEATED: [&str; 5] = ["by_minute", "tF", "temperature_f", "ext_temperature_f", "ison"];

/// The levels that all topics of a device begin with.
#[derive(Clone, Copy)]
struct Shelly<'a>(&'a str);

/// `is_bound` means that a known Shelly has this topic.
pub(crate) fn decode(topic: &str, root: Value<'_>, is_bound: bool, outcome: &mut Outcome) {
    let Some((path, last)) = topic.rsplit_once('/') else { return };
    if !is_bound && !is_from_shelly(topic, root) {
        return;
    }
    let result = match (last, Family::Shelly.classify(topic)) {
        ("online", _) => Shelly(path).read_availability(root, outcome),
        ("announce", _) => {
            outcome.announcements.extend(read_identity(path, root));
            Ok(())
        }
        (_, TopicKind::Readings(layout)) => read_status(topic, &layout, root, outcome),
        _ => Ok(()),
    };
    if let Err(reason) = result {
        outcome.leave_out(topic, &reason);
    }
}

/// Other products also publish on `NAME/online` and `NAME/status`.
fn is_from_shelly(topic: &str, root: Value<'_>) -> bool {
    let is_factory_id = |id: &str| id.to_ascii_lowercase().starts_with("shelly");
    let names_component = topic.rsplit_once("/status/").and_then(|(_, component)| split_component(component)).is_some();
    let names_source = root.field("src").is_some_and(|source| is_factory_id(&source.text()));
    topic.starts_with(GEN1_PREFIX) || is_factory_id(topic) || names_component || names_source
}

/// Splits `switch:0`.
fn split_component(component: &str) -> Option<(&str, u16)> {
    let (kind, channel) = component.split_once(':')?;
    Some((kind, channel.parse().ok()?))
}

fn read_identity(path: &str, root: Value<'_>) -> Option<Announcement> {
    let field = |name| display_text(root.field(name));
    let id = field("id")?;
    let prefix = match path {
        // Only in Gen1 does the id reveal the device's topics. Later ones also answer on their own topic.
        "shellies" if root.field("gen").is_some() => return None,
        "shellies" => &format!("{GEN1_PREFIX}{id}"),
        _ => path,
    };
    let mut announcement = Shelly(prefix).announcement("announce", &["online"], &[]);
    let device = announcement.device.as_mut()?;
    device.name = field("name");
    device.model = field("model");
    device.firmware = field("ver").or_else(|| field("fw_ver"));
    Some(announcement)
}

fn read_status(topic: &str, layout: &Layout<'_>, root: Value<'_>, outcome: &mut Outcome) -> Result<(), String> {
    if root.raw().is_empty() {
        return Ok(());
    }
    let gen1_prefix = format!("{GEN1_PREFIX}{}", layout.device);
    if let Some(path) = topic.strip_prefix(&gen1_prefix).and_then(|rest| rest.strip_prefix('/')) {
        return Shelly(&gen1_prefix).read_gen1(path, layout, root, outcome);
    }
    Shelly(layout.device).read_gen2(layout, root, outcome)
}

fn percent(min: f64) -> SettableKind {
    SettableKind::whole_numbers(min, 100.0, Some("%"))
}

impl<'a> Shelly<'a> {
    fn id(self) -> &'a str {
        self.0.strip_prefix(GEN1_PREFIX).unwrap_or(self.0)
    }

    fn topic(self, path: &str) -> String {
        format!("{}/{path}", self.0)
    }

    fn bind(self, path: &str) -> TopicBinding {
        TopicBinding { topic: self.topic(path), data: String::new() }
    }

    fn announcement(self, key: &str, reads: &[&str], requests: &[&str]) -> Announcement {
        let device =
            AnnouncedDevice { manufacturer: Some("Shelly".to_owned()), ..AnnouncedDevice::new(self.id(), self.id()) };
        let to_request = |payload: &&str| StateRequest { topic: self.topic("command"), payload: (*payload).to_owned() };
        Announcement {
            key: self.topic(key),
            reads: reads.iter().map(|path| self.bind(path)).collect(),
            requests: requests.iter().map(to_request).collect(),
            ..Announcement::new(Some(device))
        }
    }

    fn announce_outputs(self, key: &str, entities: Vec<AnnouncedEntity>, outcome: &mut Outcome) {
        if !entities.is_empty() {
            outcome.announcements.push(Announcement { entities, ..self.announcement(key, &[], &[]) });
        }
    }

    /// The announcement changes with the availability, so a device that returns is asked for its state again.
    fn read_availability(self, root: Value<'_>, outcome: &mut Outcome) -> Result<(), String> {
        let Some(is_online) = boolean(root.raw()) else { return Ok(()) };
        // Gen1 sends everything by itself when it connects.
        let needs_request = is_online && !self.0.starts_with(GEN1_PREFIX);
        let requests: &[&str] = if needs_request { &["status_update"] } else { &[] };
        outcome.announcements.push(self.announcement("online", &["online"], requests));
        if !is_online && Family::Shelly.sleeps(self.id()) {
            return Ok(());
        }
        outcome.add(self.id(), AVAILABILITY, Reading::OnOff(is_online), None)
    }

    fn read_values(
        self,
        keys: &[&str],
        layout: &Layout<'_>,
        value: Value<'_>,
        outcome: &mut Outcome,
    ) -> Result<(), String> {
        walk(Family::Shelly, keys, value, &mut |keys, reading| {
            let is_reading = keys.iter().all(|key| (layout.has_readings)(keys[0], key) && !REPEATED.contains(key));
            let reading = match (keys, reading) {
                _ if !is_reading => return Ok(()),
                (["relay", _], Reading::Text(text)) if text == "overpower" => Reading::OnOff(false),
                (["input", _], Reading::Number(level)) => Reading::OnOff(level != "0"),
                (_, reading) => reading,
            };
            outcome.add_described(self.id(), quantities::shelly(keys), quantities::shelly_class(keys), reading)
        })
    }

    fn read_gen1(self, path: &str, layout: &Layout<'_>, root: Value<'_>, outcome: &mut Outcome) -> Result<(), String> {
        let keys: Vec<_> = path.split('/').collect();
        outcome.announcements.push(self.announcement("command", &["online"], &["announce", "update"]));
        self.announce_outputs(path, self.gen1_output(path, &keys).into_iter().collect(), outcome);
        self.read_values(&keys, layout, root, outcome)
    }

    fn gen1_output(self, path: &str, keys: &[&str]) -> Option<AnnouncedEntity> {
        let entity = |keys: &[&str]| AnnouncedEntity::new(quantities::shelly(keys), vec![self.bind(path)]);
        let channel: u16 = keys.get(1)?.parse().ok()?;
        let topic = |end: &str| self.topic(&format!("{}/{channel}/{end}", keys[0]));
        Some(match keys {
            ["relay" | "light" | "color" | "white", _] => {
                let writer = CommandWriter::OnOff("on".to_owned(), "off".to_owned());
                entity(keys).with_command(topic("command"), SettableKind::OnOff, &writer)
            }
            ["light" | "white", _, "status"] => {
                let writer = CommandWriter::Template(r#"{"brightness":{{value}}}"#.to_owned());
                entity(&[keys, &["brightness"]].concat()).with_command(topic("set"), percent(1.0), &writer)
            }
            ["roller", _, "pos"] => {
                let writer = CommandWriter::Template(IDENTITY.to_owned());
                entity(keys).with_command(topic("command/pos"), percent(0.0), &writer)
            }
            _ => return None,
        })
    }

    fn read_gen2(self, layout: &Layout<'_>, root: Value<'_>, outcome: &mut Outcome) -> Result<(), String> {
        if let Some((id, failure)) = read_reply(root) {
            outcome.reply = Some(Reply { device: self.id().to_owned(), id, failure });
            return Ok(());
        }
        let status = layout.root.map_or(Some(root), |field| root.field(field));
        let status = status.filter(|status| status.kind() == Kind::Object).ok_or("the payload is not a JSON status")?;
        // The requests are sent only when this announcement changes. Change the order of its topics whenever outputs
        // get a new trait, so that known devices report them again after an upgrade.
        let reads = ["online", "status", "announce"];
        outcome.announcements.push(self.announcement("rpc", &reads, &["announce", "status_update"]));
        for (component, event) in status.field("events").into_iter().flat_map(Value::children).filter_map(shelly_event)
        {
            let event = Reading::Text(event.into_owned());
            outcome.add_described(self.id(), quantities::shelly(&[&component]), None, event)?;
        }
        let components: Vec<_> = match &layout.fragment {
            Some(component) => vec![(component.clone(), status)],
            None => status.fields().collect(),
        };
        if components.len() > MAX_COMPONENTS {
            return Err(format!("the status has more than {MAX_COMPONENTS} components"));
        }
        let is_complete = layout.root.is_none() || root.field("method").is_some_and(|name| name.text() == FULL_STATUS);
        for (component, value) in components {
            self.announce_outputs(&component, self.gen2_outputs(&component), outcome);
            self.read_values(&[&component], layout, value, outcome)?;
            if is_complete && value.field("errors").is_none() {
                self.clear_errors(&component, outcome)?;
            }
        }
        Ok(())
    }

    /// No notification ends an error that a restart has cleared.
    fn clear_errors(self, component: &str, outcome: &mut Outcome) -> Result<(), String> {
        if !split_component(component).is_some_and(|(kind, _)| COMPONENTS_WITH_ERRORS.contains(&kind)) {
            return Ok(());
        }
        let errors = quantities::shelly(&[component, "errors", "0"]);
        outcome.add_described(self.id(), errors, None, Reading::Text(NO_CONDITIONS.to_owned()))
    }

    fn gen2_outputs(self, component: &str) -> Vec<AnnouncedEntity> {
        let Some((kind, channel)) = split_component(component) else { return Vec::new() };
        let output = |field: &str, accepts, method: &str, parameter: &str| {
            // A command that changes nothing causes no notification, so the reply must come to a topic that is read.
            let source = self.topic("events");
            let writer =
                CommandWriter::Rpc { source, method: method.to_owned(), channel, parameter: parameter.to_owned() };
            let entity = AnnouncedEntity::new(quantities::shelly(&[component, field]), vec![self.bind("events/rpc")]);
            entity.with_command(self.topic("rpc"), accepts, &writer)
        };
        let switch = |method| output("output", SettableKind::OnOff, method, "on");
        let light = |method| vec![switch(method), output("brightness", percent(1.0), method, "brightness")];
        match kind {
            "switch" => vec![switch(SHELLY_SWITCH_METHOD)],
            "light" => light("Light.Set"),
            "rgb" => light("RGB.Set"),
            "rgbw" => light("RGBW.Set"),
            "cct" => light("CCT.Set"),
            "cover" => vec![output("current_pos", percent(0.0), "Cover.GoToPosition", "pos")],
            _ => Vec::new(),
        }
    }
}
