//! Turns the effects that rules decide on into commands, alarms, events and values.

use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_base::reading::DiscreteValue;
use tidegate_base::text::shorten;
use tidegate_core::App;
use tidegate_core::api::Api;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{ObjectLimits, ParsedObject};
use tidegate_core::reported::{Arrival, Reaction};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::{WriteError, WriterHealthError};
use tidegate_input::command::{CommandAction, CommandIssuer, CommandRequest, CommandState, RuleResult, StagedCommands};
use tidegate_plugin::DeviceValue;
use tidegate_server::http::caller::Caller;
use tidegate_store::WriteEffect;

use super::context::RuleContext;
use super::devices::{find, find_or_create, missing_device};
use super::firings::ActionOutcome;
use crate::logic::{Cause, CommandResult, Effect, Event, Firing};
use crate::spec::{Action, FALLBACK_DEVICE, Rule, ValueRef};

/// The `type` of measurements with computed values.
const MEASUREMENT_TYPE: &str = "tidegate_Computed";
const MAX_STORED_TEXT_CHARS: usize = 255;

pub(super) fn is_store_full(app: &App) -> bool {
    !app.writer.accepts_growth()
        && app.writer.health() == Err(WriterHealthError::RejectingWrites(WriteError::StoreFull))
}

/// Collects the actions of one step.
pub(super) struct StagedActions<'a> {
    pub(super) context: &'a RuleContext,
    pub(super) caller: &'a Caller,
    pub(super) request: &'a mut PipelineRequest,
    pub(super) reaction: Reaction,
    pub(super) commands: Vec<StagedCommands>,
}

impl StagedActions<'_> {
    /// Stages the effects of the firings, and returns an outcome for each effect.
    pub(super) async fn stage(&mut self, firings: &[Firing]) -> Result<Vec<Vec<ActionOutcome>>, ApiError> {
        let mut outcomes = Vec::with_capacity(firings.len());
        let mut requests = Vec::new();
        let mut positions = Vec::new();
        for (firing_index, firing) in firings.iter().enumerate() {
            outcomes.push(vec![ActionOutcome::default(); firing.effects.len()]);
            for (effect_index, effect) in firing.effects.iter().enumerate() {
                match self.stage_effect(firing, effect).await {
                    Ok(None) => {}
                    Ok(Some(request)) => {
                        requests.push(request);
                        positions.push((firing_index, effect_index));
                    }
                    // The step fails and is repeated, so that the action is not lost.
                    Err(error) if error.is_temporary() && error != WriteError::StoreFull.into() => return Err(error),
                    Err(error) => outcomes[firing_index][effect_index] = ActionOutcome::failed(error.to_string()),
                }
            }
        }
        if requests.is_empty() {
            return Ok(outcomes);
        }
        let staged = self.context.commands.stage(&self.caller.principal.tenant, requests, self.request).await?;
        for ((firing_index, effect_index), result) in positions.into_iter().zip(staged.outcomes()) {
            outcomes[firing_index][effect_index] = match result {
                Ok(id) => ActionOutcome { command: Some(*id), ..ActionOutcome::default() },
                Err(error) => ActionOutcome::failed(error.to_string()),
            };
        }
        self.commands.push(staged);
        Ok(outcomes)
    }

    /// Adds an effect to the reaction, or returns its command.
    async fn stage_effect(&mut self, firing: &Firing, effect: &Effect) -> Result<Option<CommandRequest>, ApiError> {
        let app = &self.context.app;
        let tenant = &self.caller.principal.tenant;
        // No instance is left to take the result, or to repeat a refused command.
        let is_last = firing.cause == Cause::Removed;
        let command = |action, timeout_ms, tag| {
            let tag = if is_last { String::new() } else { tag };
            let origin = CommandIssuer::Rule { name: firing.rule.to_string(), tag };
            Ok(Some(CommandRequest { action, timeout_ms, origin, skips_rate_limit: is_last }))
        };
        match effect {
            Effect::Set { target, to, timeout_ms } => {
                let device = find(app, tenant, &target.device).await?.ok_or_else(|| missing_device(&target.device))?;
                let action = CommandAction::Set { device, name: target.value.to_string(), value: to.clone() };
                // The result must name the device as the rule does.
                return command(action, *timeout_ms, json!([&*firing.instance, &*target.device]).to_string());
            }
            Effect::Publish { topic, payload, timeout_ms } => {
                let action = CommandAction::Publish { topic: topic.clone(), payload: payload.clone() };
                return command(action, *timeout_ms, String::new());
            }
            Effect::Alarm { device, kind, severity, text } => {
                let device = self.device_or_fallback(device).await?;
                let body = json!({"type": kind, "severity": severity.as_str(), "text": text});
                self.add_object(device, Api::Alarms, &body, firing.time_ms)?;
            }
            Effect::ClearAlarm { device, kind } => {
                let body = json!({"type": kind, "severity": "MAJOR", "text": "", "status": "CLEARED"});
                // The device may have appeared since the alarm was raised.
                let fallback = app.inventory.find_external_id(tenant, SERIAL_TYPE, FALLBACK_DEVICE);
                for device in find(app, tenant, device).await?.into_iter().chain(fallback) {
                    self.add_object(device, Api::Alarms, &body, firing.time_ms)?;
                }
            }
            Effect::Event { device, kind, text } => {
                self.allow_growth()?;
                let device = self.device_or_fallback(device).await?;
                self.add_object(device, Api::Events, &json!({"type": kind, "text": text}), firing.time_ms)?;
            }
            Effect::Store { target, to, unit } => self.store_value(target, to, unit.as_deref(), firing.time_ms).await?,
        }
        Ok(None)
    }

    /// Fails in a full store, where history would keep the step's commands from being committed.
    fn allow_growth(&mut self) -> Result<(), WriteError> {
        if is_store_full(&self.context.app) {
            return Err(WriteError::StoreFull);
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

    /// The event for a `set` that has not become a command.
    pub(super) async fn refusal(
        &mut self,
        firing: &Firing,
        target: &ValueRef,
        to: &DeviceValue,
        reason: &str,
    ) -> Event {
        let is_repeatable = is_repeatable(self.context, &self.caller.principal.tenant, target).await.unwrap_or(true);
        Event::CommandFinished {
            rule: firing.rule.clone(),
            instance: firing.instance.clone(),
            target: target.clone(),
            to: to.clone(),
            result: CommandResult::Failed { reason: reason.to_owned(), is_repeatable },
        }
    }
}

/// `None` if the value cannot be set yet.
async fn is_repeatable(context: &RuleContext, tenant: &Tenant, target: &ValueRef) -> Option<bool> {
    let device = find(&context.app, tenant, &target.device).await.ok()??;
    let route = context.inputs.command_route(tenant, device, &target.value).await.ok()??;
    Some(!route.settable.at_most_once)
}

/// Whether a command of the rule switches something on, other than at the end of a sequence such as a power cycle.
pub(super) fn switches_on(rule: &Rule, command: &CommandAction) -> bool {
    let is_on = |value: &DeviceValue| value.as_on_off() == Some(true);
    match command {
        CommandAction::Set { name, value, .. } => {
            let mut ends = rule.actions.iter().filter(|action| action.ends_sequence).filter_map(Action::constant_set);
            is_on(value) && !ends.any(|(target, to)| *target.value == **name && to == value)
        }
        CommandAction::Publish { payload, .. } => is_on(&DeviceValue::Text(payload.as_str().into())),
    }
}

/// The event for the result of a `set`, if an instance waits for it.
pub(super) fn finished_event(finished: &RuleResult) -> Option<Event> {
    let CommandAction::Set { name, value, .. } = &finished.action else { return None };
    let (instance, address): (String, String) = serde_json::from_str(&finished.tag).ok()?;
    let reason = finished.reason.clone().unwrap_or_default();
    let result = match finished.state {
        CommandState::Pending => return None,
        CommandState::Confirmed | CommandState::Sent => CommandResult::Confirmed,
        CommandState::Replaced | CommandState::Cancelled => CommandResult::Cancelled,
        CommandState::Discarded => CommandResult::Discarded,
        CommandState::Failed | CommandState::Unknown => {
            CommandResult::Failed { reason, is_repeatable: !finished.at_most_once }
        }
    };
    let target = ValueRef::new(&address, name);
    Some(Event::CommandFinished {
        rule: finished.rule.as_str().into(),
        instance: instance.into(),
        target,
        to: value.clone(),
        result,
    })
}
