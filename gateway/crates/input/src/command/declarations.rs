//! Learns from a decoder's results which devices its input serves, what they can set, and which commands they
//! have answered.

use std::sync::Arc;
use std::time::Duration;

use serde::de::IgnoredAny;
use tidegate_base::raw_message::RawMessage;
use tidegate_broker::{LastMessage, MAX_PREVIEW_BYTES, OWN_CLIENT_ID};
use tidegate_core::App;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::operations::executor::executor;
use tidegate_plugin::{
    CommandAcknowledgement, PluginError, Settable, SettableDeclaration, StatefulEvent, StatefulOutcome, Verdict,
};
use tidegate_server::mqtt::topics::filters_overlap;
use tokio::time::timeout;

use super::served_devices::{MAX_TENANT_BYTES, ServedDevice, ServedDevices};
use super::withdrawn::WithdrawnCommand;
use crate::queue::InputQueue;
use crate::spec::ActiveInput;

/// The limits on decoding earlier messages, during which the input decodes no new ones.
const MAX_EARLIER_MESSAGES: usize = 10_000;
const MAX_EARLIER_TIME: Duration = Duration::from_secs(5);

/// Records what the decoder of one input says about commands.
pub(crate) struct DeclarationRecorder<'a> {
    pub(crate) app: &'a App,
    pub(crate) served: &'a ServedDevices,
    pub(crate) queue: &'a InputQueue,
    pub(crate) active: &'a ActiveInput,
}

impl DeclarationRecorder<'_> {
    /// Call this once the devices of the messages exist. Repeating it after a failed commit is harmless.
    pub(crate) fn record_decoded(&self, decoded: &[(Arc<RawMessage>, Arc<StatefulOutcome>)]) {
        let sends_commands = self.active.sends_commands();
        for (message, outcome) in decoded {
            if sends_commands {
                self.record(outcome);
            }
            if message.is_replay {
                continue;
            }
            // The answer may arrive through another input than the one that has sent the command.
            for acknowledgement in &outcome.acknowledgements {
                self.acknowledge(acknowledgement);
            }
        }
    }

    fn acknowledge(&self, acknowledgement: &CommandAcknowledgement) {
        let CommandAcknowledgement { external_id, external_id_type, id, failure } = acknowledgement;
        let kind = external_id_type.as_deref().unwrap_or(SERIAL_TYPE);
        if let Ok(commands) = executor(self.app)
            && let Some(device) = self.app.inventory.find_external_id(&self.queue.tenant, kind, external_id)
        {
            commands.acknowledge(device, *id, failure.as_deref());
        }
    }

    /// Records the existing devices that a message names.
    fn record(&self, outcome: &StatefulOutcome) {
        for declared in &outcome.declarations {
            self.record_device(&declared.external_id, declared.external_id_type.as_deref(), Some(declared), outcome);
        }
        for object in &outcome.objects {
            self.record_device(&object.external_id, object.external_id_type.as_deref(), None, outcome);
        }
        for reported in &outcome.values {
            self.record_device(&reported.external_id, reported.external_id_type.as_deref(), None, outcome);
        }
    }

    fn record_device(
        &self,
        external_id: &str,
        kind: Option<&str>,
        declared: Option<&SettableDeclaration>,
        outcome: &StatefulOutcome,
    ) {
        let kind = kind.unwrap_or(SERIAL_TYPE);
        let Some(id) = self.app.inventory.find_external_id(&self.queue.tenant, kind, external_id) else { return };
        let known = self.served.get(self.queue.id, id);
        if known.as_ref().is_some_and(|known| self.is_current(id, known, declared)) {
            return;
        }
        let values = declared.and_then(|declared| declared.values.clone());
        let settables = values.as_deref().unwrap_or(self.active.decoder.default_settables());
        let withdrawn = known.as_ref().map(|known| self.withdrawn_commands(id, known, settables)).unwrap_or_default();
        // The current version still encodes the commands, so a canary must not take one from the rules that use it.
        if self.active.canary.is_some() && !withdrawn.is_empty() {
            return;
        }
        let required = settables.iter().filter_map(|settable| settable.requires.clone());
        // The values of this message are not stored yet.
        let has_values = required.filter(|name| has_value(outcome, external_id, name)).collect();
        let device = ServedDevice {
            external_id: external_id.to_owned(),
            external_id_type: kind.to_owned(),
            values,
            context: declared.map(|declared| declared.context.clone()).or_else(|| known?.context.clone()),
            is_outdated: false,
            has_values,
        };
        self.put(id, device);
        // A driver cannot write a value that it has dropped.
        if !self.active.spec.source.has_driver() {
            self.queue.withdrawn.hand_to_rules(self.app, &self.queue.tenant, withdrawn);
        }
    }

    fn is_current(&self, id: u64, known: &ServedDevice, declared: Option<&SettableDeclaration>) -> bool {
        let is_same = |declared: &SettableDeclaration| {
            declared.values == known.values && Some(&declared.context) == known.context.as_ref()
        };
        !known.is_outdated && declared.is_none_or(is_same) && is_still_named(self.app, self.queue, id, known)
    }

    /// The device's commands that are not among `settables`. Those of an earlier decoder were secured before its change.
    fn withdrawn_commands(&self, id: u64, known: &Arc<ServedDevice>, settables: &[Settable]) -> Vec<WithdrawnCommand> {
        if known.is_outdated || !is_still_named(self.app, self.queue, id, known) {
            return Vec::new();
        }
        let previous = known.values.as_deref().unwrap_or(self.active.decoder.default_settables());
        let dropped = previous.iter().filter(|old| settables.iter().all(|new| new.name != old.name)).cloned();
        dropped.map(|settable| WithdrawnCommand { device: id, served: known.clone(), settable, topic: None }).collect()
    }

    fn put(&self, id: u64, device: ServedDevice) {
        let InputQueue { id: input, tenant, name, notices, .. } = self.queue;
        if self.served.put((*input, tenant, name), id, device) {
            return;
        }
        // If this frees memory, the device's next message succeeds.
        let inventory = &self.app.inventory;
        self.served.prune(inventory.revision(), |tenant, id| inventory.exists(tenant, id));
        let text = format!(
            "some devices cannot be set, because the memory for settable values is full ({} MiB per tenant); delete \
             unused devices, or declare fewer values",
            MAX_TENANT_BYTES >> 20
        );
        notices.report("commands:limit", &text, self.app.clock.now_ms());
    }

    /// Decodes earlier messages on a trial instance, so that new commands work without waiting for each device's next
    /// message. The caller must hold the input's idle worker.
    pub(crate) async fn record_earlier_messages(&self) {
        // Devices that are missed here are recorded with their next message.
        let _ = timeout(MAX_EARLIER_TIME, self.decode_earlier_messages()).await;
        let mut statements = Vec::new();
        let unsaved = self.served.take_unsaved(self.queue.id, &mut statements);
        if !statements.is_empty() && self.app.writer.commit_rows(statements).await.is_err() {
            self.served.restore_unsaved(self.queue.id, unsaved);
        }
    }

    async fn decode_earlier_messages(&self) -> Result<(), PluginError> {
        let ActiveInput { decoder, filter, .. } = self.active;
        let mut messages = self.last_messages_of_topics().await;
        messages.extend(self.queue.samples().await.unwrap_or_default());
        messages.retain(|message| filters_overlap(filter, &message.topic));
        if messages.is_empty() {
            return Ok(());
        }
        messages.sort_by_key(|message| message.time_ms);
        let mut runner =
            self.app.plugins.start_trials(&self.queue.tenant, decoder.plugin(), decoder.settings()).await?;
        for message in messages {
            let source = self.active.source_of(&message);
            let time_ms = message.time_ms;
            let event = StatefulEvent::Raw(Arc::new(message), filter.clone());
            if let Ok(Verdict::Results(outcome)) = runner.run_stateful(source, event, time_ms).await?.outcome {
                self.record(&outcome);
            }
        }
        Ok(())
    }

    async fn last_messages_of_topics(&self) -> Vec<RawMessage> {
        let Some(filter) = self.active.spec.local_filter() else { return Vec::new() };
        let last = self.app.broker.last_messages(&self.queue.tenant, filter, MAX_EARLIER_MESSAGES).await;
        // A longer payload may be truncated.
        let is_usable = |last: &LastMessage| {
            last.payload_bytes <= MAX_PREVIEW_BYTES && last.client_id.as_deref() != Some(OWN_CLIENT_ID)
        };
        let to_raw = |LastMessage { message, client_id, time_ms, .. }: LastMessage| RawMessage {
            topic: message.topic.clone(),
            client_id: client_id.as_deref().unwrap_or_default().to_owned(),
            payload: message.payload.clone(),
            time_ms,
            transport: self.active.spec.source.kind().transport.to_owned(),
            ..RawMessage::default()
        };
        last.unwrap_or_default().into_iter().filter(is_usable).map(to_raw).collect()
    }
}

/// Whether the entry's external id still belongs to the device. Otherwise a command could switch another device.
pub(crate) fn is_still_named(app: &App, queue: &InputQueue, id: u64, device: &ServedDevice) -> bool {
    app.inventory.find_external_id(&queue.tenant, &device.external_id_type, &device.external_id) == Some(id)
}

/// The measurements of an earlier message have not been validated, and an invalid one has no values.
fn has_value(outcome: &StatefulOutcome, external_id: &str, name: &str) -> bool {
    let reports = outcome.values.iter().filter(|reported| *reported.external_id == *external_id);
    let mut is_found = reports.flat_map(|reported| reported.values.iter()).any(|(reported, _)| reported == name);
    for object in &outcome.objects {
        if *object.external_id == *external_id && serde_json::from_str::<IgnoredAny>(&object.body.to_json()).is_ok() {
            object.for_each_name(&mut |found| is_found |= found.is_displayed_as(name));
        }
    }
    is_found
}
