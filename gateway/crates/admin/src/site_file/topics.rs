//! `[topics.NAME]`, and the settings of the topics that a site file creates without such a table.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_base::json::JsonFields;
use tidegate_base::message::Tenant;
use tidegate_core::subscriptions::subscription::check_extended_name;
use tidegate_engine::backlog::{TopicKey, TopicSettings};
use tidegate_server::http::request::json_limits;

use super::document::{ItemKind, SiteFileItem};
use super::field_errors::{DocumentPath, Fields, into_fields, to_text};
use super::plan::{Planner, SiteFileChange};
use super::queue_policy::{policy_of, protect_backlog, site_file_defaults};
use super::report::ChangeAction;
use crate::AdminState;
use crate::api::topics::{EffectiveSettings, apply_settings, store_settings};

const KIND: ItemKind = ItemKind::Topic;

pub(super) fn plan_and_prune(planner: &mut Planner<'_>, items: Vec<SiteFileItem>) {
    let (app, tenant) = (planner.app, planner.tenant);
    let staying_outputs =
        app.outputs.list(tenant).into_iter().filter(|output| !planner.changing_ids.contains(&output.id));
    let mut with_output = planner.output_topics.clone();
    with_output.extend(staying_outputs.map(|output| output.topic.clone()));
    let with_settings: BTreeSet<_> = app.topics.keys_with_settings(tenant).into_iter().filter(is_describable).collect();

    let mut described = BTreeSet::new();
    for SiteFileItem { name, path, fields } in items {
        planner.errors.check_name(&path, check_extended_name("", &name));
        let key = planner.topic_key(&name, false);
        described.insert(key.clone());
        let defaults = site_file_defaults(app, tenant, with_output.contains(&key));
        let parse = |fields: &Fields| {
            apply_settings(defaults, &JsonFields::from_validated(&to_text(fields), &json_limits(&app.config))?)
        };
        let Some(settings) = planner.errors.parse(&path, fields, parse) else { continue };
        let current = exists(app, &key).then(|| render(app, tenant, app.topics.topic_settings(&key)));
        let Some(change) = planner.compare(KIND, &name, current.as_ref(), &render(app, tenant, settings)) else {
            continue;
        };
        if !with_settings.contains(&key) {
            planner.count_new_topic(&path);
        }
        add_step(planner, change, key, settings);
    }

    let used: BTreeSet<_> = planner.subscription_topics.union(&planner.output_topics).cloned().collect();
    for key in used.union(&with_settings).filter(|key| is_describable(key) && !described.contains(*key)) {
        if !used.contains(key) {
            prune_unused(planner, key, with_output.contains(key));
        } else if exists(app, key) {
            plan_without_table(planner, key, with_output.contains(key));
        } else {
            planner.count_new_topic(&DocumentPath::default().join("subscriptions").join(&key.name));
            plan_new_without_table(planner, key, with_output.contains(key));
        }
    }
}

/// Any user who can create a topic gets the site file's policy, but only an operator gets more of the shared disk.
fn plan_new_without_table(planner: &mut Planner<'_>, key: &Arc<TopicKey>, has_output: bool) {
    let is_operator = planner.caller.principal.allows(KIND.role());
    let mut change = SiteFileChange::new(ChangeAction::Create, KIND, &key.name);
    if has_output && !is_operator {
        change.add_note(&format!("keeps the usual quota, because a larger one needs the role {}", KIND.role()));
    }
    add_step(planner, change, key.clone(), site_file_defaults(planner.app, planner.tenant, has_output && is_operator));
}

/// An existing topic keeps its settings, except that the site file's defaults grow with a first output.
fn plan_without_table(planner: &mut Planner<'_>, key: &Arc<TopicKey>, has_output: bool) {
    let (app, tenant) = (planner.app, planner.tenant);
    let (current, defaults) = (app.topics.topic_settings(key), site_file_defaults(app, tenant, has_output));
    if current == TopicSettings::default() || policy_of(app, tenant, current) == policy_of(app, tenant, defaults) {
        return;
    }
    let change = if current == site_file_defaults(app, tenant, false) {
        let mut change = SiteFileChange::new(ChangeAction::Update, KIND, &key.name);
        change.fields.push("quotaBytes".to_owned());
        planner.caller.principal.allows(KIND.role()).then_some(change)
    } else {
        planner.prune(KIND, &key.name, false).map(|mut change| {
            change.add_note("resets its settings to the defaults of the site file");
            change
        })
    };
    if let Some(change) = change {
        add_step(planner, change, key.clone(), defaults);
    }
}

/// The settings stay as long as the topic has a subscription, an output, or messages that need them.
fn prune_unused(planner: &mut Planner<'_>, key: &Arc<TopicKey>, has_output: bool) {
    let app = planner.app;
    let routes = app.routes.list(planner.tenant);
    let is_fed = routes.iter().any(|route| route.topic == *key && !planner.changing_ids.contains(&route.id));
    let output_count = app.outputs.list(planner.tenant).iter().filter(|output| output.topic == *key).count();
    let has_other_consumers =
        app.topics.topic_statistics(key).is_some_and(|stats| stats.consumers.len() > output_count);
    let needs_settings = has_other_consumers && !protect_backlog(app, key, &mut TopicSettings::default()).is_empty();
    let Some(change) = planner.prune(KIND, &key.name, is_fed || has_output || needs_settings) else { return };
    let key = key.clone();
    planner.add_step(change, async move { store_settings(app, &key, |_| Ok(TopicSettings::default())).await });
}

fn add_step(planner: &mut Planner<'_>, mut change: SiteFileChange, key: Arc<TopicKey>, mut settings: TopicSettings) {
    let app = planner.app;
    postpone_lower_limits(app, &key, &mut settings, &mut change);
    planner.add_step(change, async move { store_settings(app, &key, |_| Ok(settings)).await });
}

pub(super) fn postpone_lower_limits(
    app: &AdminState,
    key: &TopicKey,
    settings: &mut TopicSettings,
    change: &mut SiteFileChange,
) {
    for field in protect_backlog(app, key, settings) {
        change
            .add_note(&format!("keeps {field} for now, because waiting messages would be dropped; apply again later"));
    }
}

/// Exports what differs from the site file's defaults. So a topic that was created through the API shows its policy.
pub(super) fn export(app: &AdminState, tenant: &Tenant) -> Vec<(String, Fields)> {
    let fed: BTreeSet<_> = app.routes.list(tenant).iter().map(|route| route.topic.clone()).collect();
    let with_output: BTreeSet<_> = app.outputs.list(tenant).iter().map(|output| output.topic.clone()).collect();
    let mut keys = &fed | &with_output;
    keys.extend(app.topics.keys_with_settings(tenant));
    let mut items = Vec::new();
    for key in keys.into_iter().filter(is_describable) {
        let defaults = render(app, tenant, site_file_defaults(app, tenant, with_output.contains(&key)));
        let mut fields = render(app, tenant, app.topics.topic_settings(&key));
        fields.retain(|name, value| defaults.get(name) != Some(value));
        // Without a subscription, only its table makes the topic exist.
        if !fields.is_empty() || !fed.contains(&key) {
            items.push((key.name.to_string(), fields));
        }
    }
    items
}

/// Non-persistent topics have no settings, and those of NGSI-LD subscriptions are named after ids. An output's table
/// describes its own queue.
fn is_describable(key: &Arc<TopicKey>) -> bool {
    !key.non_persistent && !key.is_subscription_owned() && key.owning_output().is_none()
}

fn exists(app: &AdminState, key: &TopicKey) -> bool {
    app.topics.topic_settings(key) != TopicSettings::default()
        || app.topics.contains(key)
        || app.routes.has_route_to(key)
}

/// Topics are compared by their effective policy, whether it is inherited or their own.
fn render(app: &AdminState, tenant: &Tenant, settings: TopicSettings) -> Fields {
    into_fields(serde_json::json!(EffectiveSettings::from(policy_of(app, tenant, settings))))
}
