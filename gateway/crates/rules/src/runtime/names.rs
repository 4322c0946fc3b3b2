//! Puts the names that people use into the texts of the rules' logic, which knows only addresses.
//!
//! A value that nobody has named keeps its address, so such texts stay as earlier versions wrote them.

use std::cmp::Reverse;

use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_core::App;
use tidegate_core::devices::descriptions;

use super::devices::find;
use super::rule_set::RuleSet;
use crate::logic::{Effect, Firing};
use crate::spec::{Name, Rule, ValueRef};

const MAX_NAME_CHARS: usize = 60;

/// Rewrites the alarm for a failed command.
pub(super) async fn rewrite_failure(app: &App, tenant: &Tenant, set: &RuleSet, firing: &mut Firing) {
    let Some(Ok(rule)) = set.definitions.get(&firing.rule).map(|definition| &definition.rule) else { return };
    for effect in &mut firing.effects {
        let Effect::Alarm { text, .. } = effect else { continue };
        *text = with_value_names(app, tenant, rule, &firing.instance, text).await;
        if let Some(label) = &rule.label {
            *text = text.replacen(&format!("The rule {}", rule.name), &format!("The rule \"{label}\""), 1);
        }
    }
}

/// Replaces the addresses of the values that the instance reads or sets.
pub(super) async fn with_value_names(app: &App, tenant: &Tenant, rule: &Rule, instance: &Name, text: &str) -> String {
    let mut values: Vec<_> = rule.watches().into_iter().map(|value| value.for_instance(instance)).collect();
    // `plug/POWER` is also the start of `plug/POWER2`.
    values.sort_by_key(|value| Reverse(value.device.len() + value.value.len()));
    for value in values {
        let address = value.to_string();
        if text.contains(&address) {
            return text.replace(&address, &title_of(app, tenant, &value).await.unwrap_or_else(|| address.clone()));
        }
    }
    text.to_owned()
}

/// Such as `Fan: Switch`. `None` if neither part has a name, or the store cannot be read.
async fn title_of(app: &App, tenant: &Tenant, value: &ValueRef) -> Option<String> {
    let id = find(app, tenant, &value.device).await.ok()??;
    let device = app.inventory.name(id).filter(|name| !name.is_empty() && *name != value.device);
    let mut description = descriptions::load(app, tenant, &[id]).await.ok()?.remove(&id).unwrap_or_default();
    let label = description.values.remove(&*value.value).and_then(|described| described.label);
    if device.is_none() && label.is_none() {
        return None;
    }
    let device = shorten(device.as_deref().unwrap_or(&value.device), MAX_NAME_CHARS);
    let label = label.unwrap_or_else(|| default_label(&value.value));
    Some(format!("{device}: {}", shorten(&label, MAX_NAME_CHARS)))
}

/// Like the console, this calls Tasmota's relay a switch, because "power" reads as its consumption.
fn default_label(name: &str) -> String {
    match name.strip_prefix("POWER").filter(|rest| rest.bytes().all(|byte| byte.is_ascii_digit())) {
        Some(number) => format!("Switch {number}").trim_end().to_owned(),
        None => name.replace('_', " "),
    }
}
