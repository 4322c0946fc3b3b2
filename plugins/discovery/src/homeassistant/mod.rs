//! Home Assistant's MQTT discovery: one entity on `COMPONENT/[NODE/]OBJECT/config`, or all entities of a device on
//! `device/[NODE/]OBJECT/config`.

pub(crate) mod availability;
mod entities;
mod options;

use readings::document::Value;
use readings::text::fold;

use self::options::Options;
use crate::announcement::display_text;
use crate::names::value_name;
use crate::outcome::Outcome;
use crate::template;
use crate::wit::{AnnouncedDevice, Announcement};

/// The gateway's limit.
const MAX_COMPONENTS: usize = 512;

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

/// Adds the facts and the availability of the announced values to `outcome`.
pub(crate) fn announce(
    address: Address<'_>,
    root: Value<'_>,
    is_contact_on_when_open: bool,
    outcome: &mut Outcome,
) -> Result<Announcement, String> {
    let mut options = Options::new(Some(root))?;
    options.is_contact_on_when_open = is_contact_on_when_open;
    let mut announcement = Announcement::new(None);
    // The entity is about to be announced on another topic, and should find its name free.
    if options.is("migrate_discovery", "true") {
        return Ok(announcement);
    }
    let device = read_device(address, &options)?;
    outcome.details.device_id = Some(device.id.clone());
    outcome.details.area = display_text(Options::new(options.get("device"))?.get("suggested_area"));
    if address.component == "device" {
        add_components(&device, &options, &mut announcement, outcome)?;
    } else {
        let id = if address.node.is_some() { address.object } else { without_device(address.object, &device) };
        add_entity(address.component, &value_name(&[id]), &options, &mut announcement, outcome)?;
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
    outcome: &mut Outcome,
) -> Result<(), String> {
    let components: Vec<_> = shared.get("components").into_iter().flat_map(Value::fields).collect();
    if !(1..=MAX_COMPONENTS).contains(&components.len()) {
        return Err(format!("`components` must be an object with 1 to {MAX_COMPONENTS} entries"));
    }
    let count = components.len();
    for (id, component) in components {
        // The templates of fixed commands run now.
        template::release_share(count);
        let name = value_name(&[without_device(&id, device)]);
        if let Err(reason) = add_component(&name, component, shared, announcement, outcome) {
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
    outcome: &mut Outcome,
) -> Result<(), String> {
    let options = shared.nested(component)?;
    let platform = options.text("platform")?.ok_or("it has no `platform`")?;
    let is_removed = component.fields().count() == 1;
    if is_removed {
        return Ok(());
    }
    add_entity(&platform, name, &options, announcement, outcome)
}

fn add_entity(
    platform: &str,
    name: &str,
    options: &Options<'_>,
    announcement: &mut Announcement,
    outcome: &mut Outcome,
) -> Result<(), String> {
    let first = announcement.entities.len();
    entities::add(platform, name, options, announcement, &mut outcome.details.entities)?;
    outcome.facts.extend(entities::facts(platform, name, options));
    availability::add(options, announcement, first, &mut outcome.availability);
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
    let topic = options.topic("state_topic")?.or(options.topic("command_topic")?);
    let topic = topic.or(options.topic("mode_command_topic")?).unwrap_or_default();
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
