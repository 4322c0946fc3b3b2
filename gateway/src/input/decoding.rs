//! Decodes a batch, and decides for each message whether it is stored, held or dropped. Nothing is committed here.

use std::collections::HashSet;
use std::sync::Arc;

use super::devices::{DevicePlan, PlannedDevice, parse_objects};
use super::held::HeldIndex;
use super::queue::QueuedMessage;
use super::spec::ActiveInput;
use crate::base::message::SourceId;
use crate::base::raw_message::RawMessage;
use crate::cumulocity::App;
use crate::cumulocity::mixed_batch::ParsedObject;
use crate::engine::plugin_state::{SourceState, StateChanges, StateLimits, StateTable};
use crate::engine::stateful_calls::call_stateful;
use crate::engine::subscription_extension::OnFault;
use crate::plugin::{PluginFault, PluginInstance, StatefulEvent, StatefulInput, StatefulOutcome};

/// Where the messages of a batch come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchKind {
    New,
    /// Held messages.
    Retry,
    /// Held messages, of which those that fail are dropped.
    Discard,
}

/// What happens to one message.
pub(super) enum Disposition {
    /// Its objects are stored.
    Decoded,
    /// It waits behind an earlier message of its source.
    Blocked,
    /// It failed for this reason, and is held.
    Held(String),
    /// It failed for this reason, and is deleted.
    Dropped(String),
}

/// The messages to decode, with their sources.
pub(super) struct Batch {
    pub(super) kind: BatchKind,
    pub(super) messages: Vec<QueuedMessage>,
    pub(super) sources: Vec<SourceId>,
}

/// The result of decoding a batch.
pub(super) struct DecodedBatch<'a> {
    /// For the first messages of the batch. The rest were not evaluated.
    pub(super) dispositions: Vec<Disposition>,
    pub(super) objects: Vec<(PlannedDevice, ParsedObject)>,
    pub(super) devices: DevicePlan<'a>,
    pub(super) states: StateChanges,
    /// The decoded messages with what the decoder returned, for the input's notices.
    pub(super) outcomes: Vec<(Arc<RawMessage>, Arc<StatefulOutcome>)>,
}

/// What decoding a batch depends on.
pub(super) struct BatchDecoder<'a> {
    pub(super) app: &'a App,
    pub(super) active: &'a ActiveInput,
    pub(super) held: &'a HeldIndex,
    pub(super) states: &'a StateTable,
}

impl BatchDecoder<'_> {
    /// With `refusal`, the messages fail for that reason instead of being stored.
    pub(super) async fn decode<'p>(
        &self,
        batch: &Batch,
        devices: DevicePlan<'p>,
        refusal: Option<&str>,
    ) -> DecodedBatch<'p> {
        let is_blocked = |source: &SourceId| batch.kind == BatchKind::New && self.held.has_source(source);
        let items = || batch.messages.iter().zip(&batch.sources);
        let inputs = items().filter(|(_, source)| !is_blocked(source)).filter_map(|(queued, source)| {
            let message = queued.message.clone()?;
            let (state, now_ms) = (self.states.get(&(0, source.clone())), message.time_ms);
            let event = StatefulEvent::Raw(message, self.active.filter.clone());
            Some(StatefulInput { source: source.clone(), state, event, now_ms })
        });
        let inputs = inputs.collect();
        let ActiveInput { decoder, canary, .. } = self.active;
        let validate = |outcome: &StatefulOutcome| parse_objects(outcome, 0, &self.app.config).map(drop);
        let mut results =
            call_stateful(&self.app.plugins, decoder, canary.as_deref(), inputs, validate).await.into_iter();

        let mut decoded = DecodedBatch {
            dispositions: Vec::new(),
            objects: Vec::new(),
            devices,
            states: StateChanges::default(),
            outcomes: Vec::new(),
        };
        let mut failed = HashSet::new();
        // Sources whose later results build on a state that was rejected. The next batch decodes them again.
        let mut outdated = HashSet::new();
        for (queued, source) in items() {
            if outdated.contains(source) && !failed.contains(source) {
                break;
            }
            let Some(message) = &queued.message else {
                decoded.dispositions.push(Disposition::Dropped("the stored message is damaged".to_owned()));
                continue;
            };
            let result = if is_blocked(source) { None } else { results.next() };
            let disposition = match result.filter(|_| !failed.contains(source)) {
                None => Disposition::Blocked,
                Some(Err(PluginFault::Stopped | PluginFault::Loading)) => break,
                // The plugin was not called and the message may be valid, so a discard must not delete it.
                Some(Err(fault @ (PluginFault::Quarantined(_) | PluginFault::Unavailable(_)))) => {
                    self.on_fault(BatchKind::Retry, fault.to_string())
                }
                Some(Err(fault)) => self.on_fault(batch.kind, fault.to_string()),
                Some(Ok(outcome)) => {
                    let added = match refusal {
                        Some(reason) => Err(reason.to_owned()),
                        None => decoded.add(self, source, &outcome, message),
                    };
                    if added.is_err() && outcome.state != self.states.get_staged(&decoded.states, &(0, source.clone()))
                    {
                        outdated.insert(source);
                    }
                    added.map_or_else(|reason| self.on_fault(batch.kind, reason), |()| Disposition::Decoded)
                }
            };
            failed.extend(matches!(disposition, Disposition::Held(_)).then_some(source));
            decoded.dispositions.push(disposition);
        }
        decoded
    }

    fn on_fault(&self, kind: BatchKind, reason: String) -> Disposition {
        if kind == BatchKind::Discard || self.active.spec.on_fault == OnFault::Drop {
            Disposition::Dropped(reason)
        } else {
            Disposition::Held(reason)
        }
    }
}

impl DecodedBatch<'_> {
    /// Adds all results of one message, or none of them.
    fn add(
        &mut self,
        decoder: &BatchDecoder<'_>,
        source: &SourceId,
        outcome: &Arc<StatefulOutcome>,
        message: &Arc<RawMessage>,
    ) -> Result<(), String> {
        let (config, instance) = (&decoder.app.config, &decoder.active.decoder);
        let objects = parse_objects(outcome, message.time_ms, config).map_err(|fault| reject(instance, &fault))?;
        let devices_before = self.devices.new_count();
        let objects = self.devices.add(objects)?;
        let state = SourceState { bytes: outcome.state.clone(), wake_ms: None };
        if let Err(fault) =
            decoder.states.stage(&mut self.states, (0, source.clone()), state, Some(StateLimits::from(config)))
        {
            self.devices.truncate(devices_before);
            return Err(reject(instance, &fault));
        }
        self.objects.extend(objects);
        self.outcomes.push((message.clone(), outcome.clone()));
        Ok(())
    }
}

fn reject(decoder: &PluginInstance, fault: &PluginFault) -> String {
    decoder.record_rejected_result(fault);
    fault.to_string()
}
