//! Has an input's decoder turn commands into messages, and meanwhile reads what is known about their devices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::reading::Quality;
use tidegate_core::current_values::CurrentValue;
use tidegate_core::current_values::get_for_command;
use tidegate_core::discrete::ONLINE;
use tidegate_plugin::{DeviceValue, TimerRequest};
use tokio::time::timeout;

use super::lifecycle::{DeviceState, LastReport};
use super::model::Command;
use super::routes::RoutePath;
use super::{Commands, values};
use crate::{CommandMessage, CommandRoute, CommandToEncode};

/// Keeps the queue of an input bounded if its decoder never loads.
const ENCODE_TIMEOUT: Duration = Duration::from_secs(120);
/// After this time, commands are sent without knowing the state of their devices.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A command that waits for its input's encoder.
pub(super) struct EncodingJob {
    pub(super) command: Arc<Command>,
    pub(super) timer: Option<TimerRequest>,
}

pub(super) struct EncodingResult {
    pub(super) id: u64,
    /// `None` means that the decoder or the store is unavailable for now.
    pub(super) message: Option<Result<CommandMessage, String>>,
    pub(super) device: DeviceState,
}

impl Commands {
    /// Encodes commands of one input.
    pub(super) async fn encode(&self, batch: Vec<EncodingJob>) -> Vec<EncodingResult> {
        let (messages, values) =
            tokio::join!(timeout(ENCODE_TIMEOUT, self.route_and_encode(&batch)), self.read_values(&batch));
        let mut messages = messages.unwrap_or_default();
        let now_ms = self.app.clock.now_ms();
        let to_result = |EncodingJob { command, .. }: EncodingJob| {
            let (device, name) = target(&command);
            let device = values.get(&device).map(|values| device_state(values, name, now_ms)).unwrap_or_default();
            EncodingResult { id: command.id, message: messages.remove(&command.id), device }
        };
        batch.into_iter().map(to_result).collect()
    }

    /// Returns the messages by the ids of their commands.
    async fn route_and_encode(&self, batch: &[EncodingJob]) -> BTreeMap<u64, Result<CommandMessage, String>> {
        let mut results = BTreeMap::new();
        let mut requests = Vec::with_capacity(batch.len());
        for EncodingJob { command, timer } in batch {
            let Command { id, body, .. } = &**command;
            let deadline_ms = body.policy.deadline_ms;
            let (device, name) = target(command);
            match self.inputs.command_route(&command.tenant, device, name).await {
                Ok(Some(route)) if still_fits(command, &route) => match route.path {
                    RoutePath::Input(path) => {
                        let timer = timer.filter(|_| route.settable.has_timer);
                        let name = route.settable.name;
                        requests.push(CommandToEncode {
                            path,
                            id: *id,
                            name,
                            value: body.value.clone(),
                            deadline_ms,
                            timer,
                        });
                    }
                    RoutePath::Site(path) => {
                        results.insert(*id, Ok(CommandMessage::Site(path)));
                    }
                },
                Ok(_) => {
                    results.insert(*id, Err("the commands of its input have changed".to_owned()));
                }
                Err(_) => {}
            }
        }
        let ids: Vec<u64> = requests.iter().map(|request| request.id).collect();
        let messages = self.inputs.encode(requests).await;
        results.extend(ids.into_iter().zip(messages));
        results
    }

    /// The current values of the commands' devices, as far as they can be read quickly. Drivers and sites need none.
    async fn read_values(&self, batch: &[EncodingJob]) -> BTreeMap<u64, Vec<CurrentValue>> {
        let mut devices = BTreeSet::new();
        let mut names = BTreeSet::from([ONLINE]);
        for EncodingJob { command, .. } in batch {
            let (device, name) = target(command);
            if !command.body.policy.is_for_driver && !command.body.policy.is_for_site {
                devices.insert(device);
                names.insert(name);
            }
        }
        if devices.is_empty() {
            return BTreeMap::new();
        }
        let devices = Vec::from_iter(devices);
        let names = Vec::from_iter(names);
        match timeout(READ_TIMEOUT, get_for_command(&self.app, &devices, &names)).await {
            Ok(Ok(values)) => devices.iter().copied().zip(values).collect(),
            _ => BTreeMap::new(),
        }
    }
}

fn target(command: &Command) -> (u64, &str) {
    command.target().expect("invariant: publications are not encoded")
}

fn device_state(values: &[CurrentValue], name: &str, now_ms: i64) -> DeviceState {
    let last_report = |name: &str| {
        let current = values.iter().find(|value| value.name().is_displayed_as(name))?;
        let value = current.data.to_device_value().filter(|_| current.quality == Quality::Good)?;
        // A time in the future comes from a wrong clock, and says nothing about the report's age.
        let is_replay = current.is_retained || current.time_ms > now_ms;
        Some(LastReport { value, time_ms: current.time_ms.min(now_ms), is_replay })
    };
    let availability = last_report(ONLINE);
    DeviceState {
        is_online: availability.as_ref().and_then(|report| report.value.as_on_off()),
        availability_ms: availability.map_or(i64::MIN, |report| report.time_ms),
        report: last_report(name),
    }
}

/// The input may have changed since the command was accepted, especially across a restart.
fn still_fits(command: &Command, route: &CommandRoute) -> bool {
    let body = &command.body;
    let requested = body.value.clone().unwrap_or(DeviceValue::OnOff(true));
    body.input.as_deref() == Some(&**route.input_name())
        && body.policy.at_most_once == route.settable.is_at_most_once_for(body.value.as_ref())
        && body.policy.is_for_driver == route.has_driver()
        && (body.policy.lease_ms.is_none() || route.settable.has_timer)
        && values::convert(&route.settable, &requested).is_ok_and(|value| value == body.value)
}
