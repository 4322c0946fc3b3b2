//! Has an input's decoder turn commands into messages.

use std::sync::Arc;
use std::time::Duration;

use super::model::Command;
use super::{Commands, values};
use crate::input::{CommandRoute, CommandToEncode};
use crate::plugin::{DeviceValue, EncodedCommand};

/// Keeps the queue of an input bounded if its decoder never loads.
const ENCODE_TIMEOUT: Duration = Duration::from_secs(120);

/// The message of each command, by its id.
pub(super) type EncodedBatch = Vec<(u64, Result<EncodedCommand, String>)>;

impl Commands {
    /// Encodes commands of one input.
    pub(super) async fn encode(&self, batch: Vec<Arc<Command>>) -> EncodedBatch {
        let timed_out = |command: &Arc<Command>| (command.id, Err("the decoder is not running".to_owned()));
        let encoded = tokio::time::timeout(ENCODE_TIMEOUT, self.route_and_encode(&batch)).await;
        encoded.unwrap_or_else(|_| batch.iter().map(timed_out).collect())
    }

    async fn route_and_encode(&self, batch: &[Arc<Command>]) -> EncodedBatch {
        let mut results = Vec::with_capacity(batch.len());
        let mut requests = Vec::with_capacity(batch.len());
        for command in batch {
            let Command { id, body, .. } = &**command;
            let deadline_ms = body.policy.deadline_ms;
            match self.current_route(command).await {
                Ok(route) => requests.push(CommandToEncode { route, id: *id, value: body.value.clone(), deadline_ms }),
                Err(reason) => results.push((*id, Err(reason))),
            }
        }
        let ids: Vec<u64> = requests.iter().map(|request| request.id).collect();
        let messages = self.inputs.encode(requests).await;
        results.extend(ids.into_iter().zip(messages));
        results
    }

    /// The input may have changed since the command was accepted, especially across a restart.
    async fn current_route(&self, command: &Command) -> Result<CommandRoute, String> {
        let (device, name) = command.target().expect("invariant: publications are not encoded");
        let route = self.inputs.command_route(&command.tenant, device, name).await;
        let route = route.map_err(|_| "the store failed".to_owned())?;
        route.filter(|route| still_fits(command, route)).ok_or_else(|| "the commands of its input have changed".into())
    }
}

fn still_fits(command: &Command, route: &CommandRoute) -> bool {
    let body = &command.body;
    let requested = body.value.clone().unwrap_or(DeviceValue::OnOff(true));
    body.input.as_deref() == Some(&**route.input_name())
        && body.policy.at_most_once == route.settable.at_most_once
        && values::convert(&route.settable.kind, &requested).is_ok_and(|value| value == body.value)
}
