//! Decodes a batch, and decides for each message whether it is stored, held or dropped. Nothing is committed here.
//!
//! The plugin's threads decode and validate the messages in parallel. The decisions then follow in the batch's order,
//! because sources share the limits on devices and state.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_base::message::SourceId;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::App;
use tidegate_core::current_values::value_names::reported_online;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::mixed_batch::{ObjectLimits, ParsedObject};
use tidegate_core::reported::Arrival;
use tidegate_engine::decoder_keys::DecoderKeysGuard;
use tidegate_engine::plugin_state::{SourceState, StateChanges, StateKey, StateTable};
use tidegate_engine::state_limits::StateLimits;
use tidegate_engine::stateful_calls::call_and_parse;
use tidegate_engine::subscription_state::{StateScope, key_entry};
use tidegate_plugin::{KeyWrite, MAX_DECODING_TIME, PluginFault, PluginInstance, StatefulInput, StatefulOutcome};
use tokio::time::Instant;

use super::batch::{Batch, BatchKind, BatchMessage, Disposition};
use super::device_states::{NO_DEVICE, device_after};
use super::devices::{CreatedDevices, DevicePlan, ParsedObjects, PlannedDevice, parse_objects};
use super::late_results::LateMessage;
use super::online_reports::online_reports;
use super::repetitions::ResentMessage;
use super::state_shares::StateShares;
use crate::hubs::HubTracker;
use crate::queue::InputQueue;
use crate::queue::fair_share::Origin;
use crate::spec::{ActiveInput, InputOnFault};

/// Roughly what a trap costs, including the new instance.
const TRAP_TIME: Duration = Duration::from_millis(5);

/// The result of decoding a batch.
pub(crate) struct DecodedBatch<'a> {
    /// For the first messages of the batch. The rest were not evaluated.
    pub(crate) dispositions: Vec<Disposition>,
    pub(crate) objects: Vec<(PlannedDevice, ParsedObject)>,
    pub(crate) reports: Vec<(PlannedDevice, DiscreteReport)>,
    /// Reports of being online, which join `reports` if their device is offline.
    recoveries: Vec<(u64, DiscreteReport)>,
    /// Why some on/off or text values have no device.
    pub(crate) missing_device: Option<String>,
    pub(crate) devices: DevicePlan<'a>,
    pub(crate) states: StateChanges,
    /// What each sender adds with `states`.
    pub(crate) state_shares: StateShares,
    /// The decoded messages with what the decoder returned, for the input's notices.
    pub(crate) outcomes: Vec<(Arc<RawMessage>, Arc<StatefulOutcome>)>,
    /// The decoded messages that had been set aside.
    pub(crate) late_messages: Vec<LateMessage>,
    /// The decoded messages that may be repetitions.
    pub(crate) resent_messages: Vec<ResentMessage>,
    /// The senders of the messages that crashed the decoder, and an estimate of the time that this took.
    pub(crate) crashes: Vec<Origin>,
    pub(crate) crash_time: Duration,
    /// The sources whose further messages wait behind one of this batch.
    blocked: HashSet<SourceId>,
}

/// What decoding a batch depends on.
pub(crate) struct BatchDecoder<'a, 'b> {
    pub(crate) app: &'a App,
    pub(crate) queue: &'a InputQueue,
    pub(crate) active: &'a ActiveInput,
    pub(crate) states: &'a Arc<StateTable>,
    pub(crate) state_shares: &'a StateShares,
    pub(crate) batch: &'b Batch,
    /// If present, the messages fail for this reason instead of being stored.
    pub(crate) refusal: Option<&'a str>,
}

impl<'a> BatchDecoder<'a, '_> {
    /// Decodes for about [`MAX_DECODING_TIME`] at most.
    pub(crate) async fn decode(&self, created: &'a CreatedDevices) -> DecodedBatch<'a> {
        let started = Instant::now();
        let size = self.batch.messages.len();
        let mut decoded = DecodedBatch {
            dispositions: Vec::with_capacity(size),
            objects: Vec::with_capacity(size),
            reports: Vec::new(),
            recoveries: Vec::new(),
            missing_device: None,
            devices: DevicePlan::new(self.app, &self.queue.tenant, &self.active.spec, created),
            states: StateChanges::default(),
            state_shares: StateShares::default(),
            outcomes: Vec::with_capacity(size),
            late_messages: Vec::new(),
            resent_messages: Vec::new(),
            crashes: Vec::new(),
            crash_time: Duration::ZERO,
            blocked: HashSet::new(),
        };
        let max_round_size = self.active.messages_per_call().min(size);
        let mut round_size = max_round_size;
        loop {
            let done = decoded.dispositions.len();
            let rest = &self.batch.messages[done..];
            let can_continue = self.decode_round(&rest[..round_size.min(rest.len())], &mut decoded).await;
            let is_complete = decoded.dispositions.len() == size;
            if is_complete || !can_continue || started.elapsed() >= MAX_DECODING_TIME {
                break;
            }
            // The next round may end as early, and then its further calls are wasted.
            round_size = max_round_size.min(2 * (decoded.dispositions.len() - done));
        }
        decoded.crash_time = decoded.crash_time.min(started.elapsed());
        self.add_recoveries(&mut decoded).await;
        decoded
    }

    async fn add_recoveries(&self, decoded: &mut DecodedBatch<'_>) {
        if decoded.recoveries.is_empty() {
            return;
        }
        let devices: Vec<u64> = decoded.recoveries.iter().map(|(device, _)| *device).collect();
        // Each of these devices has just sent a reading, so if the query fails, all of them go online.
        if let Ok(online) = reported_online(self.app, &devices).await {
            decoded.recoveries.retain(|(device, _)| online.get(device) == Some(&false));
        }
        // They go first, because a later message of the batch may take the device offline again.
        let recoveries = decoded.recoveries.drain(..).map(|(device, report)| (PlannedDevice::Existing(device), report));
        decoded.reports.splice(..0, recoveries);
    }

    /// Calls the decoder, and evaluates its results up to the first that builds on a state which is not kept. Returns
    /// `false` if the decoder has left messages to a later batch.
    async fn decode_round(&self, messages: &[BatchMessage], decoded: &mut DecodedBatch<'_>) -> bool {
        let inputs: Vec<_> = messages.iter().map(|claimed| self.input_for(claimed, decoded)).collect();
        let is_called: Vec<_> = inputs.iter().map(Option::is_some).collect();
        let inputs = inputs.into_iter().flatten().collect();
        let keys = DecoderKeysGuard::new(self.states, &mut decoded.states, self.app.topics.now_ms());
        let (decoder, canary) = (keys.attach(&self.active.decoder), self.active.canary.as_deref());
        let limits = ObjectLimits::from(&self.app.config);
        let parse = move |outcome: &StatefulOutcome, time_ms| parse_objects(outcome, time_ms, limits);
        let mut results = call_and_parse(&self.app.plugins, &decoder, canary, inputs, parse).await.into_iter();
        drop(keys);

        let mut outdated = HashSet::new();
        for (claimed, is_called) in messages.iter().zip(is_called) {
            let result = if is_called { results.next() } else { None };
            let result = result.filter(|_| !decoded.is_blocked(claimed));
            let disposition = match (&claimed.message, result) {
                (None, _) => Disposition::Dropped("the stored message is damaged".to_owned()),
                (_, None) => Disposition::Blocked,
                (_, Some(Err(PluginFault::Stopped | PluginFault::Loading))) => return false,
                _ if outdated.contains(&claimed.source) => return true,
                (_, Some(Err(fault))) => self.on_plugin_fault(claimed, &fault, decoded),
                (Some(message), Some(Ok((outcome, objects)))) => {
                    let added = match self.refusal {
                        Some(reason) => Err(reason.to_owned()),
                        None => decoded.add(self, claimed, message, &outcome, objects),
                    };
                    let is_state_kept = added.is_ok() && !claimed.is_overtaken();
                    if !is_state_kept && outcome.state != self.state_of(claimed, decoded) {
                        outdated.insert(&claimed.source);
                    }
                    added.map_or_else(|reason| self.on_fault(claimed, reason, decoded), |()| Disposition::Decoded)
                }
            };
            let is_skipped = !matches!(disposition, Disposition::Decoded) && !decoded.is_blocked(claimed);
            if is_skipped && !claimed.is_overtaken() && self.queue.sessions().is_some() {
                // The message may have announced how to read the following ones.
                let key = (0, claimed.source.clone());
                let deleted = self.states.stage(&mut decoded.states, key, SourceState::default(), None);
                deleted.expect("invariant: no limits apply");
                outdated.insert(&claimed.source);
            }
            decoded.dispositions.push(disposition);
        }
        true
    }

    fn state_of(&self, claimed: &BatchMessage, decoded: &DecodedBatch<'_>) -> Bytes {
        self.states.get_staged(&decoded.states, &(0, claimed.source.clone()))
    }

    /// `None` if the message is blocked or damaged.
    fn input_for(&self, claimed: &BatchMessage, decoded: &DecodedBatch<'_>) -> Option<StatefulInput> {
        let message = claimed.message.clone().filter(|_| !decoded.is_blocked(claimed))?;
        Some(StatefulInput {
            source: claimed.source.clone(),
            state: self.state_of(claimed, decoded),
            now_ms: message.time_ms,
            event: self.queue.event_for(message, self.active),
        })
    }

    fn on_plugin_fault(
        &self,
        claimed: &BatchMessage,
        fault: &PluginFault,
        decoded: &mut DecodedBatch<'_>,
    ) -> Disposition {
        let crash_time = match fault {
            PluginFault::Quarantined(_) | PluginFault::Unavailable(_) => {
                return self.on_outage(claimed, fault, decoded);
            }
            // The call was repeated on a new instance.
            PluginFault::Deadline | PluginFault::Memory => {
                Some(2 * Duration::from_millis(self.app.config.plugins.call_ms))
            }
            PluginFault::Trap(_) => Some(TRAP_TIME),
            _ => None,
        };
        if let Some(time) = crash_time {
            decoded.crashes.push(claimed.origin);
            decoded.crash_time += time;
        }
        self.on_fault(claimed, fault.to_string(), decoded)
    }

    /// The decoder was not called and the message may be valid, so it is neither discarded nor set aside.
    fn on_outage(&self, claimed: &BatchMessage, fault: &PluginFault, decoded: &mut DecodedBatch<'_>) -> Disposition {
        decoded.block_source_of(claimed);
        if self.was_set_aside(claimed) { Disposition::Blocked } else { Disposition::Held(fault.to_string()) }
    }

    fn on_fault(&self, claimed: &BatchMessage, reason: String, decoded: &mut DecodedBatch<'_>) -> Disposition {
        match (self.batch.kind, self.active.spec.on_fault) {
            (BatchKind::Discard, _) | (_, InputOnFault::Drop) => return Disposition::Dropped(reason),
            (_, InputOnFault::Hold) => decoded.block_source_of(claimed),
            (_, InputOnFault::SetAside) => {}
        }
        Disposition::Held(reason)
    }

    fn was_set_aside(&self, claimed: &BatchMessage) -> bool {
        let sets_aside = self.active.spec.on_fault == InputOnFault::SetAside;
        claimed.held.is_some_and(|held| held.is_overtaken || (sets_aside && held.has_failed()))
    }
}

impl DecodedBatch<'_> {
    fn is_blocked(&self, claimed: &BatchMessage) -> bool {
        claimed.is_blocked || (!claimed.is_overtaken() && self.blocked.contains(&claimed.source))
    }

    fn block_source_of(&mut self, claimed: &BatchMessage) {
        if !claimed.is_overtaken() {
            self.blocked.insert(claimed.source.clone());
        }
    }

    /// Adds all results of one message, or none of them.
    fn add(
        &mut self,
        decoder: &BatchDecoder<'_, '_>,
        claimed: &BatchMessage,
        message: &Arc<RawMessage>,
        outcome: &Arc<StatefulOutcome>,
        objects: Result<ParsedObjects, PluginFault>,
    ) -> Result<(), String> {
        let objects = objects.map_err(|fault| reject(&decoder.active.decoder, &fault))?;
        let devices_before = self.devices.new_count();
        let objects = self.devices.add(objects, message)?;
        if let Err(reason) = self.stage_state(decoder, claimed, message, outcome) {
            self.devices.truncate(devices_before);
            return Err(reason);
        }
        let indices = self.objects.len()..self.objects.len() + objects.len();
        if message.is_resent {
            let resent = ResentMessage { seq: claimed.seq, received_ms: message.time_ms, objects: indices.clone() };
            self.resent_messages.push(resent);
        }
        if decoder.was_set_aside(claimed) {
            self.late_messages.push(LateMessage {
                objects: indices,
                failed_ms: claimed.failed_ms.unwrap_or(message.time_ms),
                is_overtaken: claimed.is_overtaken(),
            });
        }
        let arrival =
            Arrival { is_late: claimed.held.is_some(), is_live: outcome.is_live, ..arrival_of(message, claimed.seq) };
        self.objects.extend(objects.into_iter().map(|(device, object)| (device, object.with_arrival(arrival))));
        let exists = |kind: &str, value: &str| self.devices.has(kind, value);
        let hubs = HubTracker { app: decoder.app, queue: decoder.queue, states: decoder.states, exists: &exists };
        let online = online_reports(&hubs, decoder.active, &mut self.states, message, outcome, claimed.is_overtaken());
        for reported in &online.recoveries {
            if let Ok(Some((PlannedDevice::Existing(device), report))) =
                self.devices.add_values(reported, true, arrival, message)
            {
                self.recoveries.push((device, report));
            }
        }
        for reported in outcome.values.iter().chain(&online.changes) {
            match self.devices.add_values(reported, !outcome.objects.is_empty(), arrival, message) {
                Ok(report) => self.reports.extend(report),
                // As faults, the status messages of foreign devices would fill the input with held messages.
                Err(reason) => self.missing_device = Some(reason),
            }
        }
        self.outcomes.push((message.clone(), outcome.clone()));
        Ok(())
    }

    /// Stages the new state of a source and the changed keys, unless that exceeds a limit or the sender's share of it.
    fn stage_state(
        &mut self,
        decoder: &BatchDecoder<'_, '_>,
        claimed: &BatchMessage,
        message: &RawMessage,
        outcome: &StatefulOutcome,
    ) -> Result<(), String> {
        let config = &decoder.app.config;
        // The state of an overtaken message is older than the source's.
        let source = (!claimed.is_overtaken()).then(|| claimed.source.clone());
        // The state of a session says how to read the messages of all its devices.
        let device = if outcome.state.is_empty() || decoder.queue.sessions().is_some() {
            NO_DEVICE
        } else {
            let before = decoder.states.find_staged(&self.states, &(0, claimed.source.clone()));
            device_after(before.map_or(NO_DEVICE, |state| state.device), outcome, |kind, value| {
                self.devices.has(kind, value)
            })
        };
        let entries = state_entries(decoder.app, source, device, outcome);
        let check = |usage, growth| {
            // Without users, all messages of an input have the same sender.
            if let Some(user) = &message.user
                && let Some(setting) =
                    decoder.state_shares.exhausted_setting(&self.state_shares, &claimed.origin, usage, growth, config)
            {
                return Err(format!("the user '{user}' has used its share of the decoder's state ({setting})"));
            }
            let admitted = decoder.states.admit(StateLimits::from(config), usage, growth);
            admitted.map_err(|fault| reject(&decoder.active.decoder, &fault))
        };
        let growth = decoder.states.stage_all(&mut self.states, entries, check)?;
        self.state_shares.add(&claimed.origin, growth);
        Ok(())
    }
}

/// The entries that a decoder's call changes: the state of `source`, and keys.
pub(crate) fn state_entries(
    app: &App,
    source: Option<SourceId>,
    device: u64,
    outcome: &StatefulOutcome,
) -> Vec<(StateKey, SourceState)> {
    let state = source.map(|source| ((0, source), SourceState { bytes: outcome.state.clone(), wake_ms: None, device }));
    let to_entry = |write: &KeyWrite| key_entry(StateScope::DECODER, write.clone(), app.topics.now_ms());
    state.into_iter().chain(outcome.key_writes.iter().map(to_entry)).collect()
}

pub(crate) fn arrival_of(message: &RawMessage, sequence: u64) -> Arrival {
    Arrival {
        received_ms: message.time_ms,
        sequence,
        is_retained: message.is_replay,
        max_delay_ms: message.max_delay_ms,
        ..Arrival::default()
    }
}

fn reject(decoder: &PluginInstance, fault: &PluginFault) -> String {
    decoder.record_rejected_result(fault);
    fault.to_string()
}
