//! Turns the effects that rules decide on into commands, alarms, events and values.

use serde_json::json;
use tidegate_base::reading::DiscreteValue;
use tidegate_base::text::shorten;
use tidegate_core::api::Api;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{ObjectLimits, ParsedObject};
use tidegate_core::reported::{Arrival, Reaction};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::{WriteError, WriterHealthError};
use tidegate_input::command::{CommandAction, StagedCommands};
use tidegate_plugin::DeviceValue;
use tidegate_server::http::caller::Caller;
use tidegate_store::WriteEffect;

use super::context::RuleContext;
use super::devices::{find, find_or_create, missing_device};
use super::firings::ActionOutcome;
use super::results::request_for;
use super::store_outage::UnsavedWork;
use crate::logic::{Cause, Effect, Firing};
use crate::spec::{FALLBACK_DEVICE, ValueRef};

/// The `type` of measurements with computed values.
const MEASUREMENT_TYPE: &str = "tidegate_Computed";
const MAX_STORED_TEXT_CHARS: usize = 255;

/// Collects the actions of one step.
pub(super) struct StagedActions<'a> {
    context: &'a RuleContext,
    caller: &'a Caller,
    pub(super) request: &'a mut PipelineRequest,
    pub(super) reaction: Reaction,
    /// In the order in which they must be activated.
    pub(super) commands: Vec<StagedCommands>,
    pub(super) has_stored_commands: bool,
}

impl<'a> StagedActions<'a> {
    pub(super) fn new(context: &'a RuleContext, caller: &'a Caller, request: &'a mut PipelineRequest) -> Self {
        Self {
            context,
            caller,
            request,
            reaction: Reaction::default(),
            commands: Vec::new(),
            has_stored_commands: false,
        }
    }

    /// Stages the effects of the firings, and returns an outcome for each effect. With `unsaved`, nothing is added to
    /// the request: alarms are kept there, and commands are not stored.
    pub(super) async fn stage(
        &mut self,
        firings: &[Firing],
        mut unsaved: Option<&mut UnsavedWork>,
    ) -> Result<Vec<Vec<ActionOutcome>>, ApiError> {
        let is_stored = unsaved.is_none();
        let mut outcomes = Vec::with_capacity(firings.len());
        let mut unstored = Vec::new();
        let mut stored = Vec::new();
        for (firing_index, firing) in firings.iter().enumerate() {
            outcomes.push(vec![ActionOutcome::default(); firing.effects.len()]);
            for (effect_index, effect) in firing.effects.iter().enumerate() {
                if unsaved.as_mut().is_some_and(|unsaved| unsaved.keep_alarm(effect, firing.time_ms)) {
                    continue;
                }
                match self.stage_effect(effect, firing.time_ms, is_stored).await {
                    Ok(None) => {}
                    Ok(Some(action)) => {
                        let list =
                            if is_stored && firing.cause != Cause::Refresh { &mut stored } else { &mut unstored };
                        list.push(((firing_index, effect_index), request_for(firing, effect, action)));
                    }
                    // The step fails and is repeated, so that the action is not lost.
                    Err(error) if is_stored && is_worth_repeating(&error) => return Err(error),
                    Err(error) => outcomes[firing_index][effect_index] = ActionOutcome::failed(error.to_string()),
                }
            }
        }
        // A refresh never follows a new command for its target in the same step, so it goes first.
        for (list, is_stored) in [(unstored, false), (stored, true)].into_iter().filter(|(list, _)| !list.is_empty()) {
            let (positions, requests): (Vec<_>, Vec<_>) = list.into_iter().unzip();
            let commands = &self.context.commands;
            let tenant = &self.caller.principal.tenant;
            let staged = if is_stored {
                commands.stage(tenant, requests, self.request).await?
            } else {
                commands.stage_unstored(tenant, requests).await?
            };
            for ((firing_index, effect_index), result) in positions.into_iter().zip(staged.outcomes()) {
                outcomes[firing_index][effect_index] = match result {
                    Ok(id) => ActionOutcome { command: Some(*id), ..ActionOutcome::default() },
                    Err(error) => ActionOutcome::failed(error.to_string()),
                };
            }
            self.has_stored_commands |= is_stored;
            self.commands.push(staged);
        }
        Ok(outcomes)
    }

    /// Stages the alarms that have waited for the store. One that has no device to go to is dropped.
    pub(super) async fn stage_unsaved(&mut self, unsaved: &UnsavedWork) -> Result<(), ApiError> {
        for (effect, time_ms) in unsaved.alarms() {
            if let Err(error) = self.stage_effect(effect, *time_ms, true).await
                && is_worth_repeating(&error)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Adds an effect to the reaction, or returns its command.
    async fn stage_effect(
        &mut self,
        effect: &Effect,
        time_ms: i64,
        is_stored: bool,
    ) -> Result<Option<CommandAction>, ApiError> {
        let app = &self.context.app;
        let tenant = &self.caller.principal.tenant;
        match effect {
            Effect::Set { target, to, .. } => {
                let device = find(app, tenant, &target.device).await?.ok_or_else(|| missing_device(&target.device))?;
                return Ok(Some(CommandAction::Set { device, name: target.value.to_string(), value: to.clone() }));
            }
            Effect::Publish { topic, payload, options, .. } => {
                let (topic, payload) = (topic.clone(), payload.clone());
                return Ok(Some(CommandAction::Publish { topic, payload, retain: options.retains }));
            }
            _ if !is_stored => return Err(self.store_error().into()),
            Effect::Alarm { device, kind, severity, text } => {
                let device = self.device_or_fallback(device).await?;
                let body = json!({"type": kind, "severity": severity.as_str(), "text": text});
                self.add_object(device, Api::Alarms, &body, time_ms)?;
            }
            Effect::ClearAlarm { device, kind } => {
                // The device may have appeared since the alarm was raised.
                let fallback = app.inventory.find_external_id(tenant, SERIAL_TYPE, FALLBACK_DEVICE);
                for device in find(app, tenant, device).await?.into_iter().chain(fallback) {
                    let alarm = ParsedObject::cleared_alarm(kind, time_ms, ObjectLimits::from(&app.config))?;
                    self.reaction.objects.push((device, alarm));
                }
            }
            Effect::Event { device, kind, text } => {
                self.allow_growth()?;
                let device = self.device_or_fallback(device).await?;
                self.add_object(device, Api::Events, &json!({"type": kind, "text": text}), time_ms)?;
            }
            Effect::Store { target, to, unit } => self.store_value(target, to, unit.as_deref(), time_ms).await?,
        }
        Ok(None)
    }

    fn store_error(&self) -> WriteError {
        match self.context.app.writer.health() {
            Err(WriterHealthError::RejectingWrites(error)) => error,
            _ => WriteError::Unwritable,
        }
    }

    /// Fails in a full store, where history would keep the step's commands from being committed.
    fn allow_growth(&mut self) -> Result<(), WriteError> {
        if self.context.app.writer.is_rejecting() {
            return Err(self.store_error());
        }
        self.request.change.effect = WriteEffect::Grows;
        Ok(())
    }

    /// Creating a device for an alarm would bring a deleted one back, and make a misspelled one look real.
    async fn device_or_fallback(&mut self, address: &str) -> Result<u64, ApiError> {
        match find(&self.context.app, &self.caller.principal.tenant, address).await? {
            Some(device) => Ok(device),
            None => find_or_create(&self.context.app, self.caller, FALLBACK_DEVICE).await,
        }
    }

    fn add_object(&mut self, device: u64, api: Api, body: &serde_json::Value, time_ms: i64) -> Result<(), ApiError> {
        let limits = ObjectLimits::from(&self.context.app.config);
        let object = ParsedObject::parse(api.as_str(), &body.to_string(), time_ms, limits)?;
        if matches!(&object, ParsedObject::Measurement(measurement) if measurement.series_hash == 0) {
            return Err(ApiError::unprocessable("The name of the value is reserved; choose another."));
        }
        self.reaction.objects.push((device, object));
        Ok(())
    }

    async fn store_value(
        &mut self,
        target: &ValueRef,
        value: &DeviceValue,
        unit: Option<&str>,
        time_ms: i64,
    ) -> Result<(), ApiError> {
        self.allow_growth()?;
        let device = find_or_create(&self.context.app, self.caller, &target.device).await?;
        let name = &*target.value;
        let discrete = match value {
            DeviceValue::OnOff(is_on) => DiscreteValue::OnOff(*is_on),
            DeviceValue::Text(text) => DiscreteValue::Text(shorten(text, MAX_STORED_TEXT_CHARS).into_owned()),
            DeviceValue::Number(_) => {
                let (fragment, series) = name.split_once('.').unwrap_or((name, name));
                let mut body = json!({"type": MEASUREMENT_TYPE, fragment: {series: {"value": value}}});
                if let Some(unit) = unit {
                    body[fragment][series]["unit"] = unit.into();
                }
                return self.add_object(device, Api::Measurements, &body, time_ms);
            }
        };
        let values = [(name.to_owned(), discrete)].into();
        let report = DiscreteReport { time_ms, values, has_objects: false, arrival: Arrival::default() };
        self.reaction.reports.push((device, report));
        Ok(())
    }
}

/// A full store will refuse the action again.
fn is_worth_repeating(error: &ApiError) -> bool {
    error.is_temporary() && *error != WriteError::StoreFull.into()
}
