//! Decodes new messages for rules and commands while the store fails, so that control does not depend on the disk.
//!
//! Nothing is committed or acknowledged, no device is created, and the decoder's state changes only in a scratch copy.
//! A message that is stored after all is decoded again as usual, and the rules then ignore the repetition.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tidegate_base::raw_message::RawMessage;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::mixed_batch::{ObjectLimits, show_unstored};
use tidegate_core::reported::Arrival;
use tidegate_engine::decoder_keys::DecoderKeysGuard;
use tidegate_engine::plugin_state::{StateChanges, StateTable};
use tidegate_engine::state_limits::StateLimits;
use tidegate_engine::stateful_calls::call_and_parse;
use tidegate_plugin::{PluginFault, StatefulInput, StatefulOutcome};

use super::commit::BatchCommitter;
use super::decoding::{arrival_of, state_entries};
use super::device_states::NO_DEVICE;
use super::devices::parse_objects;
use super::online_reports::online_reports;
use crate::command::declarations::DeclarationRecorder;
use crate::hubs::HubTracker;
use crate::spec::ActiveInput;

const MAX_BATCH_MESSAGES: usize = 256;

#[derive(Default)]
pub(crate) struct UnstoredDecoder {
    /// What the outage so far has changed in the decoder's state.
    scratch_states: StateChanges,
    /// Messages that have been taken from the queue, but that the decoder has left to a later call.
    pending: Vec<Arc<RawMessage>>,
    /// From the real arrival of the last message to the one that the rules were given.
    last_arrival_ms: Option<RangeInclusive<i64>>,
}

impl UnstoredDecoder {
    /// Shows the next batch to the observer. Returns whether more messages wait.
    pub(crate) async fn step(
        &mut self,
        input: &BatchCommitter,
        active: &ActiveInput,
        states: &Arc<StateTable>,
    ) -> bool {
        let queue = &input.queue;
        if self.pending.is_empty() {
            self.pending = queue.take_unstored(MAX_BATCH_MESSAGES);
        }
        if self.pending.is_empty() {
            if self.last_arrival_ms.is_some() && !queue.is_store_failing() {
                *self = Self::default();
            }
            return false;
        }
        Box::pin(self.show_pending(input, active, states)).await;
        !self.pending.is_empty() || queue.inspect(|state| !state.unstored.is_empty())
    }

    async fn show_pending(&mut self, input: &BatchCommitter, active: &ActiveInput, states: &Arc<StateTable>) {
        let BatchCommitter { context, queue, served, origins, .. } = input;
        let app = &context.app;
        self.pending.retain(|message| !queue.is_blocked(&queue.source_of(message)));
        let to_input = |message: &Arc<RawMessage>| {
            let source = queue.source_of(message);
            let state = states.get_staged(&self.scratch_states, &(0, source.clone()));
            StatefulInput { source, state, now_ms: message.time_ms, event: queue.event_for(message.clone(), active) }
        };
        let inputs = self.pending.iter().take(active.messages_per_call()).map(to_input).collect();
        let limits = ObjectLimits::from(&app.config);
        let parse = move |outcome: &StatefulOutcome, time_ms| parse_objects(outcome, time_ms, limits);
        let keys = DecoderKeysGuard::new(states, &mut self.scratch_states, app.topics.now_ms());
        let results = call_and_parse(&app.plugins, &keys.attach(&active.decoder), None, inputs, parse).await;
        drop(keys);
        let evaluated = results.iter().take_while(|result| !matches!(result, Err(PluginFault::Stopped))).count();
        // A decoder that evaluates nothing is stopping.
        let done = if evaluated == 0 { self.pending.len() } else { evaluated };
        let messages: Vec<_> = self.pending.drain(..done).collect();

        let find = |kind: &str, value: &str| {
            let is_reserved = app.inventory.site_prefixes().covers(&queue.tenant, value);
            app.inventory.find_external_id(&queue.tenant, kind, value).filter(|_| !is_reserved)
        };
        let previous_arrival_ms = self.last_arrival_ms.clone();
        let mut objects = Vec::new();
        let mut reports = Vec::new();
        let mut outcomes = Vec::new();
        for (sequence, (message, result)) in (0..).zip(messages.into_iter().zip(results)) {
            // A fault is reported if the message is ever stored.
            let Ok((outcome, Ok(parsed))) = result else { continue };
            let entries = state_entries(app, Some(queue.source_of(&message)), NO_DEVICE, &outcome);
            let check = |usage, growth| states.admit(StateLimits::from(&app.config), usage, growth);
            if states.stage_all(&mut self.scratch_states, entries, check).is_err() {
                continue;
            }
            // The rules would take a message of the same millisecond as the previous batch for a repetition.
            let received_ms = match &previous_arrival_ms {
                Some(previous) if previous.contains(&message.time_ms) => previous.end() + 1,
                _ => message.time_ms,
            };
            self.last_arrival_ms = Some(message.time_ms..=received_ms);
            let arrival = Arrival { received_ms, is_live: outcome.is_live, ..arrival_of(&message, sequence) };
            for (id, object) in parsed {
                objects.extend(find(&id.kind, &id.value).map(|device| (device, object.with_arrival(arrival))));
            }
            queue.failed_polls.reset();
            let hubs = HubTracker { app, queue, states, exists: &|kind, value| find(kind, value).is_some() };
            let online = online_reports(&hubs, active, &mut self.scratch_states, &message, &outcome, false);
            // Recoveries need the store, and follow with the first reading that is stored.
            for reported in outcome.values.iter().chain(&online.changes) {
                let kind = reported.external_id_type.as_deref().unwrap_or(SERIAL_TYPE);
                let Some(device) = find(kind, &reported.external_id) else { continue };
                let values = reported.values.clone();
                let has_objects = !outcome.objects.is_empty();
                reports.push((device, DiscreteReport { time_ms: reported.time_ms, values, has_objects, arrival }));
            }
            outcomes.push((message, outcome));
        }
        if let Some(sessions) = queue.sessions() {
            sessions.record(&outcomes);
        }
        DeclarationRecorder { app, served, queue, active }.record_decoded(&outcomes);
        active.replace_impossible_times(app, &mut objects, &mut reports);
        if active.spec.monitors_source() {
            origins.record(queue, 0, &objects, &reports);
        }
        origins.add_to_session_ends(queue, &mut reports);
        show_unstored(app, &queue.tenant, objects, reports).await;
    }
}
