//! Passes reported values to the commands that they may confirm, and to the rules that use them.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_core::devices::address::all_addresses;
use tidegate_core::error::ApiError;
use tidegate_core::gate::Power;
use tidegate_core::reported::{
    FinishSecuring, ObserverNeed, Reaction, ReportedIter, ReportedValues, TargetLossPolicy, ValueObserver, ValueReport,
};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_input::command::RouteLoss;
use tidegate_plugin::DeviceValue;

use super::registry::Rules;
use super::tenant::Notification;
use super::watched::{DeviceWatch, WatchedValues};
use crate::logic::{ClearedAlarm, Event, MAX_CURRENT_DELAY_MS, alarm_owner};

impl Rules {
    pub(super) fn watched(&self, tenant: &Tenant) -> Option<Arc<WatchedValues>> {
        Some(self.of_tenant(tenant)?.published.read().watched.clone())
    }

    fn watch_of<'a>(&self, watched: Option<&'a WatchedValues>, device: u64) -> Option<DeviceWatch<'a>> {
        Some(watched?.of_device(&self.context.app.inventory, device)).filter(|watch| !watch.is_empty())
    }

    fn note_unstored(&self, device: u64, values: ReportedValues<'_>) {
        let Some(report) = values.extract(device, |_| true) else { return };
        for (name, value) in report.values() {
            self.context.commands.note_unstored_report(device, name, value, report.arrival.received_ms);
        }
    }

    fn confirm_commands(&self, device: u64, values: ReportedValues<'_>) {
        let Some(report) = values.extract(device, |_| true) else { return };
        for (name, value) in report.values() {
            self.context.commands.observe(device, name, value, report.arrival.received_ms);
        }
    }
}

impl ValueObserver for Rules {
    fn need(&self, tenant: &Tenant, reported: &mut ReportedIter<'_>) -> ObserverNeed {
        let watched = self.watched(tenant);
        let mut is_used = false;
        for (device, values) in reported {
            if self.context.commands.awaits(device) {
                return ObserverNeed::Commit;
            }
            if !is_used && let Some(watch) = self.watch_of(watched.as_deref(), device) {
                is_used = values.extract(device, |name| watch.contains(name)).is_some();
            }
        }
        if !is_used {
            return ObserverNeed::Nothing;
        }
        // An edited rule starts from the stored values. While the store fails, inputs use `react_unstored`.
        let is_edited = self.of_tenant(tenant).is_some_and(|rules| rules.published.read().edited.is_some());
        if is_edited || self.context.app.writer.is_rejecting() { ObserverNeed::Commit } else { ObserverNeed::Preview }
    }

    fn observe(&self, tenant: &Tenant, reported: &mut ReportedIter<'_>) -> Vec<ValueReport> {
        let watched = self.watched(tenant);
        let mut reports = Vec::new();
        let is_store_failing = self.context.app.writer.is_rejecting();
        for (device, values) in reported {
            let arrival = values.arrival();
            let is_old = arrival.is_retained || i64::from(arrival.max_delay_ms) > MAX_CURRENT_DELAY_MS;
            if is_old || is_store_failing {
                self.context.commands.note_unreliable_report(device, arrival.received_ms);
            }
            if !is_old && self.context.commands.awaits(device) {
                self.confirm_commands(device, values);
            }
            if is_store_failing {
                self.note_unstored(device, values);
            }
            if let Some(watch) = self.watch_of(watched.as_deref(), device) {
                // One value, whichever it is, shows that a target's device is back.
                let mut needs_any = watch.is_target();
                // These include its availability, and whether a limit is enabled.
                let needs_all = watch.is_target() && matches!(values, ReportedValues::Discrete(_));
                let is_wanted = |name: &str| std::mem::take(&mut needs_any) || needs_all || watch.contains(name);
                reports.extend(values.extract_with_units(device, is_wanted, |name| watch.contains(name)));
            }
        }
        merge_by_message(&mut reports);
        reports
    }

    fn react<'a>(
        &'a self,
        tenant: &'a Tenant,
        reports: Vec<ValueReport>,
        request: &'a mut PipelineRequest,
    ) -> BoxFuture<'a, Result<Reaction, ApiError>> {
        let reacting = async move {
            match self.of_tenant(tenant) {
                Some(rules) => rules.react(reports, request).await,
                None => Ok(Reaction::default()),
            }
        };
        reacting.boxed()
    }

    fn react_unstored<'a>(&'a self, tenant: &'a Tenant, reports: Vec<ValueReport>) -> BoxFuture<'a, ()> {
        let reacting = async move {
            if let Some(rules) = self.of_tenant(tenant)
                && let Err(error) = rules.react_unstored(reports).await
            {
                tracing::debug!(%error, "rules cannot act on a reading");
            }
        };
        reacting.boxed()
    }

    fn observe_deletion<'a>(
        &'a self,
        tenant: &'a Tenant,
        source: Option<u64>,
        deletion: BoxFuture<'a, Result<(), ApiError>>,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        self.forget_deleted_measurements(tenant, source, deletion).boxed()
    }

    fn on_hardware_changed<'a>(&'a self, tenant: &'a Tenant, device: u64, time_ms: i64) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(rules) = self.of_tenant(tenant)
                && let Err(error) = rules.follow_hardware_change(device, time_ms).await
            {
                tracing::warn!(%error, device, "rules cannot start new baselines for a replaced device");
            }
        })
    }

    fn settable_names<'a>(&'a self, tenant: &'a Tenant, device: u64) -> BoxFuture<'a, Result<Vec<String>, ApiError>> {
        Box::pin(async move {
            let routes = self.context.inputs.settables(tenant, device).await?;
            Ok(routes.into_iter().map(|route| route.settable.name).collect())
        })
    }

    fn has_rules(&self, tenant: &Tenant) -> bool {
        self.of_tenant(tenant).is_some()
    }

    fn secure_devices<'a>(
        &'a self,
        tenant: &'a Tenant,
        devices: BTreeSet<u64>,
        policy: TargetLossPolicy,
    ) -> BoxFuture<'a, Result<FinishSecuring, ApiError>> {
        Box::pin(async move {
            let secured = self.secure_before(tenant, &RouteLoss::Devices(devices), policy).await?;
            let finish: FinishSecuring = Box::new(move || secured.finish());
            Ok(finish)
        })
    }

    fn on_commands_withdrawn(&self, tenant: &Tenant, devices: BTreeSet<u64>, routes: Box<dyn Send>) {
        self.secure_withdrawn(tenant, devices, routes);
    }

    fn uses_address(&self, tenant: &Tenant, address: &str) -> bool {
        let uses =
            |watched: &WatchedValues| watched.of_every_device.is_some() || watched.by_external_id.contains_key(address);
        self.watched(tenant).as_deref().is_some_and(uses)
    }

    fn powers_of_rules(&self, tenant: &Tenant, action: &str, selects: &dyn Fn(&str, &str) -> bool) -> Vec<Power> {
        let mut rules = self.all_compiled(tenant);
        rules.retain(|rule| rule.used_values().iter().any(|used| selects(&used.device, &used.value)));
        rules.iter().flat_map(|rule| rule.powers_of_influence(action)).collect()
    }

    fn on_manual_set(&self, tenant: &Tenant, device: u64, name: &str, value: &DeviceValue) {
        if let Some(rules) = self.of_tenant(tenant) {
            let time_ms = self.context.app.clock.now_ms();
            let values = vec![(name.into(), value.clone())];
            rules.notify(Notification::ManualSet(ValueReport::new(device, time_ms, values)));
        }
    }

    fn on_alarm_acknowledged(&self, tenant: &Tenant, kind: &str) {
        if let Some((rule, instance)) = alarm_owner(kind)
            && let Some(rules) = self.of_tenant(tenant)
        {
            rules.notify(Notification::Event(Event::Acknowledged { rule: rule.into(), instance: instance.into() }));
        }
    }

    fn on_alarm_cleared(&self, tenant: &Tenant, device: u64, kind: &str) {
        if let Some(rules) = self.of_tenant(tenant).filter(|_| ClearedAlarm::is_of_rule(kind)) {
            let addresses = all_addresses(&self.context.app, device);
            let event = Event::AlarmCleared(ClearedAlarm { kind: kind.to_owned(), addresses });
            rules.notify(Notification::Event(event));
        }
    }
}

/// Restores the order of the messages, and joins the numbers and discrete values of each. Otherwise a rule would see a
/// combination that the device has never reported.
fn merge_by_message(reports: &mut Vec<ValueReport>) {
    let key = |report: &ValueReport| (report.arrival.sequence, report.time_ms, report.device);
    reports.sort_by_key(key);
    reports.dedup_by(|later, earlier| {
        let is_same_message = key(later) == key(earlier);
        if is_same_message {
            // An on/off value can come with its number, which is meant for outputs.
            for (name, _) in later.values().filter(|(_, value)| matches!(value, DeviceValue::OnOff(_))) {
                earlier.readings.retain(|own| &*own.name != name || !matches!(own.value, Some(DeviceValue::Number(_))));
            }
            earlier.readings.append(&mut later.readings);
        }
        is_same_message
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_off_value_and_its_number_are_one_arrival() {
        let report = |name: &str, value| {
            let values = vec![(name.into(), value)];
            ValueReport::new(1, 1, values)
        };
        let mut reports = vec![
            report("relay", DeviceValue::Number(1.0)),
            report("power", DeviceValue::Number(40.0)),
            report("relay", DeviceValue::OnOff(true)),
        ];
        merge_by_message(&mut reports);
        let values: Vec<_> = reports[0].values().map(|(_, value)| value.clone()).collect();
        assert_eq!(values, [DeviceValue::Number(40.0), DeviceValue::OnOff(true)]);
    }
}
