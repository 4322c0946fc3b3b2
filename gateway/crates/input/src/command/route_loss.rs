//! Which values can no longer be set after a change of devices or inputs. Rules switch them off before that change.
//!
//! Only a device's next message shows what a changed input can set, and by then the old route is gone. So a route counts
//! as kept only if nothing that concerns it changes.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use serde_json::{Map, Value};
use tidegate_base::message::Tenant;
use tidegate_plugin::Settable;
use tidegate_store::StoreError;

use super::Commands;
use super::model::{CommandIssuer, CommandOutcome, CommandState};
use crate::handle::Input;
use crate::spec::InputSpec;
use crate::{CommandRoute, Inputs};

/// Why a rule's command for a closed target is cancelled or refused.
pub(super) const TARGET_CLOSED: &str = "its device or input is being changed, disabled or deleted";

/// The id of a device, and the name of one of its values.
pub type CommandTarget = (u64, String);

/// A change that takes away routes of commands.
pub enum RouteLoss {
    /// These devices are deleted.
    Devices(BTreeSet<u64>),
    /// These inputs are changed or deleted.
    Inputs(Vec<InputLoss>),
    /// These devices have withdrawn commands. See `withdrawn.rs`.
    Withdrawn(BTreeSet<u64>),
    /// The tenant is removed.
    Tenant,
}

/// Whether commands can reach a value after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteOutlook {
    /// The change does not concern the route, or another input takes over.
    Kept,
    /// The change may break the route, or repair it.
    Uncertain,
    /// No command will reach the value.
    Lost,
}

/// A change of one input that may take away its commands.
pub struct InputLoss {
    input: Arc<Input>,
    kind: InputLossKind,
}

enum InputLossKind {
    Deleted,
    Disabled,
    Edited(Box<InputDifference>),
}

/// How an input differs after an edit.
struct InputDifference {
    /// Whether it reads other topics, connects in another way, or has another plugin.
    is_moved: bool,
    /// `None` if the decoder or driver stays as it is.
    plugin: Option<PluginDifference>,
}

struct PluginDifference {
    is_other_version: bool,
    old_settings: Value,
    new_settings: Value,
    /// The names of the values that it will offer for all devices.
    offered: Vec<String>,
}

impl InputLoss {
    /// Returns `None` if the input sends no commands anyway.
    pub fn of_deletion(input: &Arc<Input>) -> Option<Self> {
        input.active().spec.enabled.then(|| Self { input: input.clone(), kind: InputLossKind::Deleted })
    }

    /// `offered` are the default settables of the plugin in `after`. Returns `None` if the edit concerns no command.
    pub fn of_edit(input: &Arc<Input>, after: &InputSpec, offered: &[Settable]) -> Option<Self> {
        let before = &input.active().spec;
        if !before.enabled {
            return None;
        }
        if !after.enabled {
            return Some(Self { input: input.clone(), kind: InputLossKind::Disabled });
        }
        let connects = before.source.has_driver() || before.source.remote_broker().is_some();
        let is_moved = after.reads_elsewhere(before)
            || (connects && before.source.differs_from(&*after.source))
            || before.secrets != after.secrets
            || before.decoder.plugin != after.decoder.plugin;
        // Announced commands are stored, and outlast a new version.
        let plugin = (before.decoder != after.decoder && before.discovery.is_none()).then(|| PluginDifference {
            is_other_version: before.decoder.version != after.decoder.version,
            old_settings: without_timing(before.decoder.settings.as_str()),
            new_settings: without_timing(after.decoder.settings.as_str()),
            offered: offered.iter().map(|settable| settable.name.clone()).collect(),
        });
        if !is_moved && plugin.is_none() {
            return None;
        }
        Some(Self { input: input.clone(), kind: InputLossKind::Edited(Box::new(InputDifference { is_moved, plugin })) })
    }

    fn concerns(&self, route: &CommandRoute) -> bool {
        !route.leads_to_site() && *route.input_name() == self.input.queue.name
    }

    fn outlook(&self, route: &CommandRoute) -> RouteOutlook {
        let InputLossKind::Edited(difference) = &self.kind else { return RouteOutlook::Lost };
        let name = &route.settable.name;
        let was_offered = self.input.active().decoder.default_settables().iter().any(|it| it.name == *name);
        let outlook = difference.plugin.as_ref().map(|plugin| plugin.outlook(name, was_offered, route.has_driver()));
        match outlook.unwrap_or(RouteOutlook::Kept) {
            RouteOutlook::Kept if difference.is_moved => RouteOutlook::Uncertain,
            outlook => outlook,
        }
    }
}

impl PluginDifference {
    /// `was_offered` says whether the value has been one of the default settables.
    fn outlook(&self, name: &str, was_offered: bool, has_driver: bool) -> RouteOutlook {
        let is_offered = self.offered.iter().any(|offered| offered == name);
        let old_part = settings_about(&self.old_settings, name);
        let new_part = settings_about(&self.new_settings, name);
        let has_left_driver = has_driver && old_part.is_some() && new_part.is_none();
        if !is_offered && (was_offered || has_left_driver) {
            return RouteOutlook::Lost;
        }
        let has_same_settings = old_part == new_part
            && plain_fields(&self.old_settings).eq(plain_fields(&self.new_settings))
            && (!has_driver || self.keeps_other_lists(name));
        if has_same_settings && (is_offered || !self.is_other_version) {
            RouteOutlook::Kept
        } else {
            RouteOutlook::Uncertain
        }
    }

    /// Whether the lists that do not name the value have only grown. One of them may say which unit has its register map.
    fn keeps_other_lists(&self, name: &str) -> bool {
        self.old_settings.as_object().into_iter().flatten().all(|(key, old)| match (old, &self.new_settings[key]) {
            _ if settings_about(old, name).is_some() => true,
            (Value::Array(old), Value::Array(new)) => old.iter().all(|entry| new.contains(entry)),
            (old, new) => old == new,
        })
    }
}

/// Parses a plugin's settings without its own intervals and timeouts, which cannot send a command elsewhere.
fn without_timing(settings: &str) -> Value {
    let mut fields: Map<String, Value> = serde_json::from_str(settings).unwrap_or_default();
    fields.retain(|key, _| key != "seconds" && !key.ends_with("Seconds") && !key.ends_with("Ms"));
    Value::Object(fields)
}

/// The fields that hold no list or table.
fn plain_fields(settings: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let is_csv = |field: &Value| field.as_str().is_some_and(|text| text.contains('\n'));
    let fields = settings.as_object().into_iter().flatten();
    fields.filter(move |(_, field)| !field.is_array() && !field.is_object() && !is_csv(field))
}

/// The part of a plugin's settings that concerns the value `name`: the entries that name it, and the plain fields of the
/// tables around those, such as a unit id. Adding or editing another register or command leaves that part as it is.
/// Returns `None` if the settings do not name the value.
fn settings_about(settings: &Value, name: &str) -> Option<Value> {
    match settings {
        Value::Array(entries) => {
            let parts: Vec<_> = entries.iter().filter_map(|entry| settings_about(entry, name)).collect();
            (!parts.is_empty()).then_some(Value::Array(parts))
        }
        Value::Object(fields) if fields.values().any(|field| field == name) => Some(settings.clone()),
        Value::Object(fields) => {
            let mut part = Map::new();
            for (key, field) in fields {
                let about = if key == name { Some(field.clone()) } else { settings_about(field, name) };
                part.extend(about.map(|about| (key.clone(), about)));
            }
            if part.is_empty() {
                return None;
            }
            part.extend(plain_fields(settings).map(|(key, field)| (key.clone(), field.clone())));
            Some(Value::Object(part))
        }
        // A register map can be a table in CSV.
        Value::String(text) => {
            let has_name = |line: &&str| line.split([',', ';', '\t']).any(|cell| cell.trim_matches([' ', '"']) == name);
            let lines: Vec<_> = text.lines().filter(has_name).collect();
            (!lines.is_empty()).then(|| lines.into())
        }
        _ => None,
    }
}

impl RouteLoss {
    /// Whether the change leaves all routes.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Devices(devices) | Self::Withdrawn(devices) => devices.is_empty(),
            Self::Tenant => false,
            Self::Inputs(inputs) => inputs.is_empty(),
        }
    }
}

impl Inputs {
    /// What the change does to the commands for the value `name` of `device`. A value without a route has none to lose.
    pub async fn route_outlook(
        &self,
        tenant: &Tenant,
        loss: &RouteLoss,
        device: u64,
        name: &str,
    ) -> Result<RouteOutlook, StoreError> {
        let losses = match loss {
            RouteLoss::Devices(devices) | RouteLoss::Withdrawn(devices) if !devices.contains(&device) => {
                return Ok(RouteOutlook::Kept);
            }
            RouteLoss::Withdrawn(_) => {
                let is_lost = self.command_route(tenant, device, name).await?.is_some_and(|it| it.is_withdrawn());
                return Ok(if is_lost { RouteOutlook::Lost } else { RouteOutlook::Kept });
            }
            RouteLoss::Devices(_) | RouteLoss::Tenant => None,
            RouteLoss::Inputs(losses) => Some(losses),
        };
        let routes = self.find_routes(tenant, device, Some(name)).await?;
        // The next input that offers the value takes over if it is enabled, but not from one that is only disabled.
        for (index, route) in routes.iter().enumerate() {
            let Some(losses) = losses else { break };
            let loss = losses.iter().find(|loss| loss.concerns(route));
            match loss.map_or(RouteOutlook::Kept, |loss| loss.outlook(route)) {
                RouteOutlook::Kept if index > 0 && route.check_enabled().is_err() => break,
                RouteOutlook::Lost if loss.is_some_and(|loss| matches!(loss.kind, InputLossKind::Disabled)) => break,
                RouteOutlook::Lost => {}
                outlook => return Ok(outlook),
            }
        }
        Ok(if routes.is_empty() { RouteOutlook::Kept } else { RouteOutlook::Lost })
    }
}

/// Until this is dropped, rules can send only safe commands to these targets. Otherwise a reading could switch one on
/// again, just before its route is gone.
#[derive(Default)]
#[must_use]
pub struct ClosedTargets(Arc<BTreeSet<CommandTarget>>);

impl ClosedTargets {
    fn contains(&self, (device, name): (u64, &str)) -> bool {
        self.0.contains(&(device, name.to_owned()))
    }
}

impl Commands {
    /// Also cancels the pending commands with which rules switch these targets on.
    pub fn close_targets(&self, tenant: &Tenant, targets: BTreeSet<CommandTarget>) -> ClosedTargets {
        let closed = ClosedTargets(Arc::new(targets));
        self.outbox.closed.lock().push(Arc::downgrade(&closed.0));
        self.outbox.update(|outbox| {
            for id in outbox.pending_ids(tenant) {
                let Some(pending) = outbox.get_mut(id) else { continue };
                let command = &pending.command;
                let is_of_rule = matches!(command.body.origin, CommandIssuer::Rule { .. });
                let is_closed = command.target().is_some_and(|target| closed.contains(target));
                if is_of_rule && is_closed && !command.body.policy.is_safe && command.switches_on() {
                    outbox.finish(id, CommandOutcome::new(CommandState::Cancelled, TARGET_CLOSED));
                }
            }
        });
        closed
    }

    /// The targets that have a pending command for a safe state.
    pub fn pending_safe_targets(&self, tenant: &Tenant) -> BTreeSet<CommandTarget> {
        let mut outbox = self.outbox.state.lock();
        let mut targets = BTreeSet::new();
        for id in outbox.pending_ids(tenant) {
            let Some(pending) = outbox.get_mut(id).filter(|pending| pending.command.body.policy.is_safe) else {
                continue;
            };
            targets.extend(pending.command.target().map(|(device, name)| (device, name.to_owned())));
        }
        targets
    }

    pub(super) fn is_closed(&self, device: u64, name: &str) -> bool {
        let mut closed = self.outbox.closed.lock();
        closed.retain(|targets| targets.strong_count() > 0);
        closed.iter().filter_map(Weak::upgrade).any(|targets| ClosedTargets(targets).contains((device, name)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    fn edit(old_settings: Value, new_settings: Value, offered: &[&str]) -> PluginDifference {
        let offered = offered.iter().map(|name| (*name).to_owned()).collect();
        PluginDifference { is_other_version: false, old_settings, new_settings, offered }
    }

    #[test]
    fn register_is_kept_only_while_its_entry_and_its_unit_stay() {
        let relay = json!({"name": "relay", "address": 1, "writable": true});
        let settings = |unit: u8, registers: Value| json!({"devices": [{"unit": unit, "registers": registers}]});
        for (after, expected) in [
            (settings(1, json!([{"name": "t", "address": 9}, relay])), RouteOutlook::Kept),
            (settings(2, json!([relay])), RouteOutlook::Uncertain),
            (settings(1, json!([{"name": "relay", "address": 1}])), RouteOutlook::Uncertain),
            (settings(1, json!([{"name": "t", "address": 9}])), RouteOutlook::Lost),
        ] {
            let difference = edit(settings(1, json!([relay])), after.clone(), &[]);
            assert_eq!(difference.outlook("relay", false, true), expected, "{after}");
        }
    }

    #[test]
    fn row_of_a_register_map_is_kept_only_while_its_units_stay() {
        let settings = |rows: &str, units: &[u8]| {
            let units: Vec<_> = units.iter().map(|id| json!({"id": id, "map": "m"})).collect();
            json!({"maps": {"m": format!("name,address\n{rows}")}, "units": units})
        };
        for (after, expected) in [
            (settings("t,9\nrelay,1", &[1, 2]), RouteOutlook::Kept),
            (settings("relay,1", &[2]), RouteOutlook::Uncertain),
            (settings("relay,2", &[1]), RouteOutlook::Uncertain),
            (settings("relay2,1", &[1]), RouteOutlook::Lost),
        ] {
            let difference = edit(settings("relay,1", &[1]), after.clone(), &[]);
            assert_eq!(difference.outlook("relay", false, true), expected, "{after}");
        }
    }

    #[test]
    fn command_is_kept_only_while_its_topic_stays() {
        let before = json!({"device": "{1}", "commands": {"power": {"topic": "down/{device}"}}});
        let outlook = |pointer: &str, value: Value, offered: &[&str]| {
            let mut after = before.clone();
            *after.pointer_mut(pointer).unwrap() = value;
            edit(before.clone(), after, offered).outlook("power", true, false)
        };
        let both = json!({"power": before["commands"]["power"], "beep": {"topic": "beep"}});
        assert_eq!(outlook("/commands", both, &["beep", "power"]), RouteOutlook::Kept);
        assert_eq!(outlook("/commands/power/topic", json!("dwon/{device}"), &["power"]), RouteOutlook::Uncertain);
        assert_eq!(outlook("/device", json!("{2}"), &["power"]), RouteOutlook::Uncertain);
        assert_eq!(outlook("/commands", json!({}), &[]), RouteOutlook::Lost);
    }

    #[test]
    fn timing_and_unrelated_lists_keep_a_value_that_the_settings_do_not_name() {
        let outlook = |after: &str| {
            let before = without_timing(r#"{"family":"a","seconds":5}"#);
            edit(before, without_timing(after), &[]).outlook("state", false, false)
        };
        assert_eq!(outlook(r#"{"family":"a","timeoutMs":9,"exclude":["voltage"]}"#), RouteOutlook::Kept);
        assert_eq!(outlook(r#"{"family":"a","exclude":["state"]}"#), RouteOutlook::Uncertain);
        assert_eq!(outlook(r#"{"family":"b"}"#), RouteOutlook::Uncertain);
    }

    #[test]
    fn new_version_keeps_only_what_it_offers_for_all_devices() {
        let difference = PluginDifference { is_other_version: true, ..edit(json!({}), json!({}), &["power"]) };
        assert_eq!(difference.outlook("power", true, false), RouteOutlook::Kept);
        assert_eq!(difference.outlook("declared", false, false), RouteOutlook::Uncertain);
        assert_eq!(difference.outlook("dropped", true, false), RouteOutlook::Lost);
    }
}
