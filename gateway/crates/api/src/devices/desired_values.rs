//! The values that rules, users and uplinks want a device to have.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::data_guard::DataOwner;
use tidegate_feature::Gateway;
use tidegate_input::command::PendingValue;
use tidegate_plugin::DeviceValue;
use tidegate_rules::runtime::DesiredStatus;
use tidegate_server::access::{Principal, Role};

use super::commands::number_units;

/// The key of a rule in `by`.
const RULE: &str = "rule";

/// The desired values of one device.
#[derive(Default)]
pub(super) struct DesiredValues {
    pub(super) by_name: BTreeMap<String, DesiredValue>,
    /// Whether the values of rules are missing.
    pub(super) is_incomplete: bool,
}

/// A value that a device is meant to have.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DesiredValue {
    /// What was asked for. A number is in the unit of the device's `settable`.
    pub value: DeviceValue,
    /// Has one field, `rule`, `user` or `uplink`, which names the author. A rule may have been deleted since.
    pub by: BTreeMap<String, String>,
    /// When it was asked for.
    #[schemars(extend("format" = "date-time"))]
    pub since: String,
    /// Since when the device has had another value, or has not confirmed this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub differs_since: Option<String>,
    /// Whether it is a rule's safe state.
    pub safe: bool,
    /// Whether the gateway is still trying to set it. If not, a difference is a manual change.
    pub pending: bool,
    /// Why it could not be set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl DesiredValues {
    pub(super) async fn load(app: &Gateway, viewer: &Principal, device: u64) -> Self {
        if !viewer.allows(Role::DeviceControlRead) && !viewer.allows(Role::TidegateValueSet) {
            return Self::default();
        }
        let of_rules = app.rules.desired_values(&viewer.tenant, device).await;
        let is_incomplete = of_rules.is_none();
        let mut of_rules = of_rules.unwrap_or_default();
        // Rules can name a device by several addresses. The latest request wins.
        of_rules.sort_by(|left, right| left.since.cmp(&right.since));
        let mut by_name = BTreeMap::new();
        let units = number_units(app, &viewer.tenant, device).await;
        for mut status in of_rules {
            if let Some(units) = units.get(&status.name) {
                units.show(&mut status.value, status.unit.as_deref());
            }
            by_name.insert(status.name.clone(), DesiredValue::of_rule(app, status, viewer));
        }
        for mut command in app.commands.pending_values(&viewer.tenant, device) {
            if let Some(units) = units.get(&command.name) {
                units.show(&mut command.value, None);
            }
            if !command.by.contains_key(RULE) {
                by_name.insert(command.name.clone(), DesiredValue::of_command(command));
            }
        }
        Self { by_name, is_incomplete }
    }
}

impl DesiredValue {
    fn of_rule(app: &Gateway, status: DesiredStatus, viewer: &Principal) -> Self {
        // A reason can quote an encoder or a device. Users who set values get the same texts for their own commands.
        let sees_reason = viewer.allows(Role::TidegateValueSet) || DataOwner::Rule.may_read(app, viewer);
        let visible =
            |reason: String| if sees_reason { reason } else { DataOwner::Input.visible_error(app, viewer, reason) };
        Self {
            value: status.value,
            by: BTreeMap::from([(RULE.to_owned(), status.rule)]),
            since: status.since,
            differs_since: status.differs_since,
            safe: status.is_safe,
            pending: status.is_pending,
            reason: status.reason.map(visible),
        }
    }

    fn of_command(PendingValue { value, by, created_ms, .. }: PendingValue) -> Self {
        let since = format_ms(created_ms);
        Self { value, by, differs_since: Some(since.clone()), since, safe: false, pending: true, reason: None }
    }
}
