//! The path of a command through an input: finds the input, has its decoder encode the command, and publishes the
//! result where the input reads. A driver gets the command as it is; see `driver/commands.rs`. So does the site
//! of a device at a central gateway; see `link/`.
//!
//! Nothing here locks an input's worker, because rules send commands while a batch is being committed. A canary only
//! decodes: commands are encoded by the current version.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_broker::{Outbound, Transmission, check_ordinary_topic};
use tidegate_core::current_values::value_names;
use tidegate_plugin::{DeviceValue, EncodeRequest, EncodedCommand, Settable, TimerRequest, WaitingCommand};
use tidegate_server::mqtt::topics::filters_overlap;
use tidegate_store::StoreError;

use super::declarations::is_still_named;
use super::link::site_queue::{SiteDevice, SiteQueue};
use super::served_devices::ServedDevice;
use super::withdrawn::WithdrawnCommand;
use crate::handle::Input;
use crate::registry::Inputs;

/// A value that a device can set, and the input or site that sends its commands.
#[derive(Clone)]
pub struct CommandRoute {
    /// The value's type, and how its commands are confirmed.
    pub settable: Settable,
    pub(super) path: RoutePath,
}

#[derive(Clone)]
pub(super) enum RoutePath {
    Input(InputPath),
    Site(SitePath),
}

#[derive(Clone)]
pub(crate) struct InputPath {
    input: Arc<Input>,
    device: Arc<ServedDevice>,
    /// See `withdrawn.rs`.
    is_withdrawn: bool,
}

#[derive(Clone)]
pub(crate) struct SitePath {
    pub(super) queue: Arc<SiteQueue>,
    pub(super) address: String,
    has_driver: bool,
}

impl CommandRoute {
    /// Identifies the input that encodes and sends the commands, or else the site.
    pub fn input_name(&self) -> &Arc<str> {
        match &self.path {
            RoutePath::Input(path) => &path.input.queue.name,
            RoutePath::Site(path) => &path.queue.name,
        }
    }

    /// Fails if only safe commands may take the route.
    pub(super) fn check_enabled(&self) -> Result<(), String> {
        match &self.path {
            RoutePath::Input(path) if path.is_withdrawn => Err("the device no longer offers it".to_owned()),
            RoutePath::Input(path) => path.input.check_enabled(),
            RoutePath::Site(_) => Ok(()),
        }
    }

    /// Whether a driver writes the value.
    pub fn has_driver(&self) -> bool {
        match &self.path {
            RoutePath::Input(path) => path.input.active().spec.source.has_driver(),
            RoutePath::Site(path) => path.has_driver,
        }
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        matches!(&self.path, RoutePath::Input(path) if path.is_withdrawn)
    }

    pub(super) fn leads_to_site(&self) -> bool {
        matches!(self.path, RoutePath::Site(_))
    }
}

pub(crate) struct CommandToEncode {
    pub(crate) path: InputPath,
    pub(crate) id: u64,
    pub(crate) name: String,
    /// `None` for a button.
    pub(crate) value: Option<DeviceValue>,
    /// In wall time.
    pub(crate) deadline_ms: i64,
    pub(crate) timer: Option<TimerRequest>,
}

impl From<CommandToEncode> for EncodeRequest {
    fn from(CommandToEncode { path, id, name, value, deadline_ms, timer }: CommandToEncode) -> Self {
        Self {
            id,
            external_id: path.device.external_id.clone(),
            external_id_type: path.device.external_id_type.clone(),
            name,
            value,
            deadline_ms,
            context: path.device.context.clone(),
            timer,
        }
    }
}

/// A command in the form in which it leaves.
pub(crate) enum CommandMessage {
    Mqtt(EncodedCommand),
    Driver(WaitingCommand),
    Site(SitePath),
}

impl From<CommandToEncode> for WaitingCommand {
    fn from(CommandToEncode { path, id, name, value, .. }: CommandToEncode) -> Self {
        Self { id, external_id: path.device.external_id.clone(), name, value }
    }
}

impl Inputs {
    /// What a device can set, sorted by name.
    pub async fn settables(&self, tenant: &Tenant, device: u64) -> Result<Vec<CommandRoute>, StoreError> {
        let mut routes = self.find_routes(tenant, device, None).await?;
        routes.retain(|route| !route.is_withdrawn());
        routes.dedup_by(|later, earlier| later.settable.name == earlier.settable.name);
        Ok(routes)
    }

    /// Whether an active announcement describes the value `name` of `device`.
    pub fn announces(&self, tenant: &Tenant, device: u64, name: &str) -> bool {
        let inputs = self.list(Some(tenant));
        let discoveries = inputs.iter().filter_map(|input| input.queue.discovery.as_ref());
        let mut entries = discoveries.flat_map(|it| it.entries_of_device(&self.context.app, tenant, device));
        entries.any(|entry| entry.entities().any(|(announced, _)| announced == name))
    }

    /// Returns `None` if no input can set the value `name` of `device`.
    pub async fn command_route(
        &self,
        tenant: &Tenant,
        device: u64,
        name: &str,
    ) -> Result<Option<CommandRoute>, StoreError> {
        Ok(self.find_routes(tenant, device, Some(name)).await?.into_iter().next())
    }

    pub(super) async fn site_device(&self, tenant: &Tenant, id: u64) -> Result<Option<SiteDevice>, StoreError> {
        let Some(sites) = &self.context.sites else { return Ok(None) };
        sites.find(tenant, id).await
    }

    /// If several inputs offer a value, the first route sends its commands: that of the oldest input. Those with
    /// discovery come later, and withdrawn routes last.
    pub(super) fn find_routes<'a>(
        &'a self,
        tenant: &'a Tenant,
        id: u64,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<CommandRoute>, StoreError>> {
        Box::pin(async move {
            // A local publisher must not get the commands of a site's device by using its id.
            if let Some(device) = self.site_device(tenant, id).await? {
                return Ok(site_routes(device, name));
            }
            let mut routes = Vec::new();
            let mut stored_names = None;
            for input_name in self.served.inputs_of(id) {
                let Some(input) = self.get(tenant, &input_name) else { continue };
                input.wait_until_loaded().await?;
                let device = self.served.get(input.queue.id, id);
                let Some(device) = device.filter(|device| is_still_named(&self.context.app, &input.queue, id, device))
                else {
                    continue;
                };
                let active = input.active();
                for settable in device.values.as_deref().unwrap_or(active.decoder.default_settables()) {
                    if name.is_some_and(|name| name != settable.name) {
                        continue;
                    }
                    if let Some(required) = settable.requires.as_ref().filter(|name| !device.has_values.contains(name))
                    {
                        if stored_names.is_none() {
                            stored_names = Some(value_names::of_device(&self.context.app.store, id).await?);
                        }
                        if !stored_names.iter().flatten().any(|(stored, _)| stored == required) {
                            continue;
                        }
                        self.served.record_value(input.queue.id, id, required);
                    }
                    let path = InputPath { input: input.clone(), device: device.clone(), is_withdrawn: false };
                    routes.push(CommandRoute { settable: settable.clone(), path: RoutePath::Input(path) });
                }
            }
            let inputs = self.list(Some(tenant));
            for input in &inputs {
                let announced = announced_routes(input, id, name);
                if !announced.is_empty() {
                    input.wait_until_loaded().await?;
                }
                routes.extend(announced);
            }
            routes.extend(inputs.iter().flat_map(|input| withdrawn_routes(input, id, name)));
            routes.sort_by(|left, right| left.settable.name.cmp(&right.settable.name));
            Ok(routes)
        })
    }

    /// Returns a result for each command, in order. The commands must belong to one input.
    pub(crate) async fn encode(&self, commands: Vec<CommandToEncode>) -> Vec<Result<CommandMessage, String>> {
        let Some(input) = commands.first().map(|command| command.path.input.clone()) else { return Vec::new() };
        let active = input.active();
        if active.spec.source.has_driver() {
            return commands.into_iter().map(|command| Ok(CommandMessage::Driver(command.into()))).collect();
        }
        let requests = commands.into_iter().map(EncodeRequest::from).collect();
        let encoded = self.context.app.plugins.encode(&active.decoder, requests).await;
        let checked = encoded.into_iter().map(|result| {
            let command = result.map_err(|fault| fault.to_string())?;
            check_topic(&input, &command.topic).map(|()| CommandMessage::Mqtt(command))
        });
        checked.collect()
    }

    /// Publishes a message where an input reads, or without one at the gateway's own broker. After an error, nothing
    /// has left, so even a message for at most one delivery can be sent again.
    pub(crate) fn send(&self, tenant: &Tenant, input: Option<&str>, message: Outbound) -> Result<Transmission, String> {
        let app = &self.context.app;
        let Some(name) = input else { return app.broker.publish(tenant, &message) };
        let input = self.get(tenant, name).ok_or_else(|| format!("the input '{name}' was deleted"))?;
        let active = input.active();
        // The input may have changed since the command was encoded.
        input.check_enabled()?;
        check_topic(&input, &message.topic)?;
        let Some(broker) = active.spec.source.remote_broker() else { return app.broker.publish(tenant, &message) };
        let receives_echo = |other: &Arc<Input>| {
            let spec = &other.active().spec;
            filters_overlap(&spec.topic, &message.topic) && spec.source.remote_broker().as_ref() == Some(&broker)
        };
        let receivers = self.list(Some(tenant)).into_iter().filter(receives_echo);
        let echoed_to = receivers.map(|other| other.outbox.echoes.clone()).collect();
        let transmission = input.outbox.push(message, echoed_to, &app.clock);
        transmission.ok_or_else(|| format!("the input '{name}' is not connected to {broker}"))
    }
}

fn site_routes(SiteDevice { queue, address, settable }: SiteDevice, wanted: Option<&str>) -> Vec<CommandRoute> {
    let mut routes = Vec::new();
    for offered in settable.unwrap_or_default() {
        if wanted.is_none_or(|wanted| wanted == offered.value.name) {
            let path = SitePath { queue: queue.clone(), address: address.clone(), has_driver: offered.has_driver };
            routes.push(CommandRoute { settable: offered.value, path: RoutePath::Site(path) });
        }
    }
    routes
}

/// What an input with discovery can set on a device.
fn announced_routes(input: &Arc<Input>, id: u64, wanted: Option<&str>) -> Vec<CommandRoute> {
    let Some(discovery) = &input.queue.discovery else { return Vec::new() };
    let mut routes = Vec::new();
    for entry in discovery.entries_of_device(&input.context.app, &input.queue.tenant, id) {
        for (name, command) in entry.commands() {
            if wanted.is_some_and(|wanted| wanted != name) || check_topic(input, &command.topic).is_err() {
                continue;
            }
            let device = Arc::new(entry.served_device(command));
            let mut settable = Settable { name: name.to_owned(), ..command.settable.clone() };
            settable.has_timer &= command.timer_topics.iter().all(|topic| check_topic(input, topic).is_ok());
            let path = RoutePath::Input(InputPath { input: input.clone(), device, is_withdrawn: false });
            routes.push(CommandRoute { settable, path });
        }
    }
    routes
}

fn withdrawn_routes(input: &Arc<Input>, id: u64, wanted: Option<&str>) -> Vec<CommandRoute> {
    let is_wanted = |it: &WithdrawnCommand| it.device == id && wanted.is_none_or(|wanted| wanted == it.settable.name);
    let to_route = |WithdrawnCommand { served, settable, .. }| {
        let path = InputPath { input: input.clone(), device: served, is_withdrawn: true };
        CommandRoute { settable, path: RoutePath::Input(path) }
    };
    input.queue.withdrawn.find(is_wanted).into_iter().map(to_route).collect()
}

/// Rights were checked for the declared filters, so a device's name must not take a command elsewhere.
fn check_topic(input: &Input, topic: &str) -> Result<(), String> {
    check_ordinary_topic(topic)?;
    let active = input.active();
    let is_announced = input.queue.discovery.as_ref().is_some_and(|discovery| discovery.has_command_topic(topic));
    if is_announced || input.queue.withdrawn.has_topic(topic) {
        return active.spec.check_announced_topic(&input.context.app, &input.queue.tenant, topic);
    }
    // A wildcard does not match the topics with which a broker is controlled.
    let matches = |filter: &String| filters_overlap(filter, topic) && filter.starts_with('$') == topic.starts_with('$');
    if !active.decoder.command_topics().iter().any(matches) {
        return Err(format!("the input's decoder has not declared the topic '{topic}' for commands"));
    }
    Ok(())
}
