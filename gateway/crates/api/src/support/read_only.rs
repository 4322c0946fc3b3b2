//! What a user with only `ROLE_TIDEGATE_CONFIG_READ` sees of an input, output, bridge, rule or plugin.

use serde::Serialize;
use serde_json::{Value, json};
use tidegate_core::App;
use tidegate_core::api::Api;
use tidegate_core::data_guard::{DataOwner, check_history};
use tidegate_engine::redaction::{HIDDEN_REASON, hide_texts};
use tidegate_rules::runtime::RuleStatus;
use tidegate_rules::spec::RuleSpec;
use tidegate_server::access::{Principal, Role};

/// Renders an input, an output or a bridge for a viewer.
pub(crate) fn visible_json(viewer: &Principal, admin_role: Role, item: &impl Serialize) -> String {
    render(viewer, admin_role, item, |item| hide_texts("", item))
}

/// Renders a rule for a viewer. Its definition is public, except for the settings of its plugin.
pub(crate) fn visible_rule_json(viewer: &Principal, admin_role: Role, rule: &impl Serialize) -> String {
    render(viewer, admin_role, rule, |rule| {
        if let Some(plugin) = rule.get_mut("plugin").filter(|plugin| plugin.is_object()) {
            plugin["settings"] = json!({});
        }
    })
}

/// A rule's problem can quote its values. That of a rule with a plugin can also quote the plugin's settings or state.
pub(crate) fn hide_unreadable_problem(app: &App, viewer: &Principal, spec: &RuleSpec, status: &mut RuleStatus) {
    let is_readable = match spec.plugin {
        Some(_) => DataOwner::Rule.may_read(app, viewer),
        None => check_history(viewer, Api::Measurements).is_ok(),
    };
    if !is_readable && let Some(problem) = &mut status.summary.problem {
        HIDDEN_REASON.clone_into(problem);
    }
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
