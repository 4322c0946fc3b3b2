//! Has an input's decoder turn commands into messages.

use std::sync::Arc;
use std::time::Duration;

use tidegate_plugin::DeviceValue;

use super::model::Command;
use super::{Commands, values};
use crate::{CommandMessage, CommandRoute, CommandToEncode};

/// Keeps the queue of an input bounded if its decoder never loads.
const ENCODE_TIMEOUT: Duration = Duration::from_secs(120);

/// The message of each command, by its id. `None` means that the decoder or the store is unavailable for now.
pub(super) type EncodedBatch = Vec<(u64, Option<Result<CommandMessage, String>>)>;

impl Commands {
    /// Encodes commands of one input.
    pub(super) async fn encode(&self, batch: Vec<Arc<Command>>) -> EncodedBatch {
        let encoded = tokio::time::timeout(ENCODE_TIMEOUT, self.route_and_encode(&batch)).await;
        encoded.unwrap_or_else(|_| batch.iter().map(|command| (command.id, None)).collect())
    }

    async fn route_and_encode(&self, batch: &[Arc<Command>]) -> EncodedBatch {
        let mut results = Vec::with_capacity(batch.len());
        let mut requests = Vec::with_capacity(batch.len());
        for command in batch {
            let Command { id, body, .. } = &**command;
            let deadline_ms = body.policy.deadline_ms;
            let (device, name) = command.target().expect("invariant: publications are not encoded");
            match self.inputs.command_route(&command.tenant, device, name).await {
                Ok(Some(route)) if still_fits(command, &route) => {
                    requests.push(CommandToEncode { route, id: *id, value: body.value.clone(), deadline_ms });
                }
                Ok(_) => results.push((*id, Some(Err("the commands of its input have changed".to_owned())))),
                Err(_) => results.push((*id, None)),
            }
        }
        let ids: Vec<u64> = requests.iter().map(|request| request.id).collect();
        let messages = self.inputs.encode(requests).await;
        results.extend(ids.into_iter().zip(messages.into_iter().map(Some)));
        results
    }
}

/// The input may have changed since the command was accepted, especially across a restart.
fn still_fits(command: &Command, route: &CommandRoute) -> bool {
    let body = &command.body;
    let requested = body.value.clone().unwrap_or(DeviceValue::OnOff(true));
    body.input.as_deref() == Some(&**route.input_name())
        && body.policy.at_most_once == route.settable.at_most_once
        && values::convert(&route.settable.kind, &requested).is_ok_and(|value| value == body.value)
}
