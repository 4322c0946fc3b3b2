//! What a user with only `ROLE_TIDEGATE_CONFIG_READ` sees of an input, output, bridge, rule or plugin.

use serde::Serialize;
use serde_json::{Value, json};
use tidegate_engine::redaction::{HIDDEN_REASON, hide_texts};
use tidegate_server::access::{Principal, Role};

/// Renders an input, an output or a bridge for a viewer.
pub(crate) fn visible_json(viewer: &Principal, admin_role: Role, item: &impl Serialize) -> String {
    render(viewer, admin_role, item, |item| hide_texts("", item))
}

/// Renders a rule for a viewer. Its definition is public, except for the settings of its plugin.
pub(crate) fn visible_rule_json(viewer: &Principal, admin_role: Role, rule: &impl Serialize) -> String {
    render(viewer, admin_role, rule, |rule| {
        let Some(plugin) = rule.get_mut("plugin").filter(|plugin| plugin.is_object()) else { return };
        plugin["settings"] = json!({});
        if let Some(problem) = rule.pointer_mut("/status/problem") {
            *problem = HIDDEN_REASON.into();
        }
    })
}

/// A plugin's error text can quote its settings, its code or a raw message. The administrators of plugins and of what
/// uses them see it.
pub(crate) fn visible_plugin_error(viewer: &Principal, reason: Box<str>) -> Box<str> {
    let roles =
        [Role::TidegatePluginAdmin, Role::Notification2Admin, Role::TidegateInputAdmin, Role::TidegateRuleAdmin];
    if roles.into_iter().any(|role| viewer.allows(role)) { reason } else { HIDDEN_REASON.into() }
}

/// Administrators get the item without a tree, which would change the digits of its numbers.
fn render(viewer: &Principal, admin_role: Role, item: &impl Serialize, hide: impl FnOnce(&mut Value)) -> String {
    if viewer.allows(admin_role) {
        return serde_json::to_string(item).expect("invariant: an item has only string keys");
    }
    // Plugin settings can contain a number that a tree cannot hold.
    let mut item = serde_json::to_value(item).unwrap_or_else(|_| json!({}));
    hide(&mut item);
    item.to_string()
}
