//! Home Assistant's MQTT discovery: one entity on `COMPONENT/[NODE/]OBJECT/config`, or all entities of a device on
//! `device/[NODE/]OBJECT/config`.

mod entities;
mod options;

use readings::document::Value;
use readings::text::fold;

use self::options::Options;
use crate::announcement::display_text;
use crate::names::value_name;
use crate::state::{StateReader, ValueKind};
use crate::wit::{AnnouncedDevice, Announcement, TopicBinding, ValueFacts};

/// The gateway's limits.
const MAX_COMPONENTS: usize = 512;
const MAX_AVAILABILITY_TOPICS: usize = 16;

/// The levels of an announcement's topic between the prefix and `config`.
#[derive(Clone, Copy)]
pub(crate) struct Address<'a> {
    component: &'a str,
    node: Option<&'a str>,
    pub(crate) object: &'a str,
}

impl<'a> Address<'a> {
    pub(crate) fn parse(path: &'a str) -> Option<Self> {
        match path.split('/').collect::<Vec<_>>()[..] {
            [component, object] => Some(Self { component, node: None, object }),
            [component, node, object] => Some(Self { component, node: Some(node), object }),
            _ => None,
        }
    }
}

/// Adds the facts of the announced values to `facts`.
pub(crate) fn announce(
    address: Address<'_>,
    root: Value<'_>,
    facts: &mut Vec<ValueFacts>,
) -> Result<Announcement, String> {
    let options = Options::new(Some(root))?;
    let mut announcement = Announcement::new(None);
    // The entity is about to be announced on another topic, and should find its name free.
    if options.is("migrate_discovery", "true") {
        return Ok(announcement);
    }
    let device = read_device(address, &options)?;
    add_availability(&options, &mut announcement);
    if address.component == "device" {
        add_components(&device, &options, &mut announcement, facts)?;
    } else {
        let id = if address.node.is_some() { address.object } else { without_device(address.object, &device) };
        let name = value_name(&[id]);
        announcement.entities = entities::read(address.component, &name, &options)?;
        facts.extend(entities::facts(address.component, &name, &options));
    }
    if announcement.entities.is_empty() && !announcement.unusable.is_empty() {
        return Ok(Announcement { unusable: announcement.unusable, ..Announcement::new(None) });
    }
    Ok(Announcement { device: Some(device), ..announcement })
}

fn add_components(
    device: &AnnouncedDevice,
    shared: &Options<'_>,
    announcement: &mut Announcement,
    facts: &mut Vec<ValueFacts>,
) -> Result<(), String> {
    let components: Vec<_> = shared.get("components").into_iter().flat_map(Value::fields).collect();
    if !(1..=MAX_COMPONENTS).contains(&components.len()) {
        return Err(format!("`components` must be an object with 1 to {MAX_COMPONENTS} entries"));
    }
    for (id, component) in components {
        let name = value_name(&[without_device(&id, device)]);
        if let Err(reason) = add_component(&name, component, shared, announcement, facts) {
            announcement.list_unusable(&name, &reason);
        }
    }
    Ok(())
}

fn add_component(
    name: &str,
    component: Value<'_>,
    shared: &Options<'_>,
    announcement: &mut Announcement,
    facts: &mut Vec<ValueFacts>,
) -> Result<(), String> {
    let options = shared.nested(component)?;
    let platform = options.text("platform")?.ok_or("it has no `platform`")?;
    let is_removed = component.fields().count() == 1;
    if is_removed {
        return Ok(());
    }
    announcement.entities.extend(entities::read(&platform, name, &options)?);
    facts.extend(entities::facts(&platform, name, &options));
    if announcement.reads.is_empty() {
        add_availability(&options, announcement);
    }
    Ok(())
}

fn read_device(address: Address<'_>, options: &Options<'_>) -> Result<AnnouncedDevice, String> {
    let device = Options::new(options.get("device"))?;
    let field = |name| display_text(device.get(name));
    let identifier = device.list("identifiers").first().copied();
    let connection = device.list("connections").first().and_then(|pair| pair.children().nth(1));
    let id = display_text(identifier.or(connection));
    let id = id.as_deref().or(address.node).unwrap_or(address.object);
    // ESPHome's node is the short name that its topics begin with. Zigbee2MQTT's is a hardware address.
    let topic = options.topic("state_topic")?.or(options.topic("command_topic")?).unwrap_or_default();
    let is_esphome =
        |node: &&str| topic.starts_with(&format!("{node}/{}/", address.component)) || topic == format!("{node}/status");
    let node = address.node.filter(is_esphome);
    let name = field("name");
    let identity = AnnouncedDevice::new(id, node.or(name.as_deref()).unwrap_or(id));
    Ok(AnnouncedDevice {
        name,
        manufacturer: field("manufacturer"),
        model: field("model").or_else(|| field("model_id")),
        firmware: field("sw_version"),
        ..identity
    })
}

/// Turns `boiler_pressure` into `pressure` if the device's identifier is `boiler`. The device's name is not used,
/// because it can change.
fn without_device<'a>(object: &'a str, device: &AnnouncedDevice) -> &'a str {
    let Some((start, rest)) = object.split_at_checked(device.id.len()) else { return object };
    let rest = rest.strip_prefix(['_', '-']).filter(|rest| !rest.is_empty());
    rest.filter(|_| fold(start).eq(fold(&device.id))).unwrap_or(object)
}

fn add_availability(options: &Options<'_>, announcement: &mut Announcement) {
    match read_availability(options) {
        Ok(reads) => announcement.reads = reads,
        Err(reason) => announcement.list_unusable("availability", &reason),
    }
}

/// Each message is read on its own. So where all topics must agree, any can take the device offline, but only the
/// last can bring it back: a hub lists its own topic first, and repeats those of its devices when it returns.
fn read_availability(options: &Options<'_>) -> Result<Vec<TopicBinding>, String> {
    if let Some(topic) = options.topic("availability_topic")? {
        return Ok(vec![availability_reader(options, "availability_template", true)?.bind(topic)]);
    }
    let entries = options.list("availability");
    if entries.len() > MAX_AVAILABILITY_TOPICS {
        return Err(format!("it has more than {MAX_AVAILABILITY_TOPICS} topics"));
    }
    let mut reads = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let entry = options.nested(*entry)?;
        let proves_online = index + 1 == entries.len() || !options.is("availability_mode", "all");
        let reader = availability_reader(&entry, "value_template", proves_online)?;
        reads.push(reader.bind(entry.required_topic("topic")?));
    }
    Ok(reads)
}

fn availability_reader(options: &Options<'_>, template: &str, proves_online: bool) -> Result<StateReader, String> {
    let online = options.text_or("payload_available", "online")?;
    let offline = options.text_or("payload_not_available", "offline")?;
    let kind = if proves_online { ValueKind::OnOff(online, offline) } else { ValueKind::OnlyOff(offline) };
    Ok(StateReader::Template(options.template(template)?, kind))
}
