//! `[topics.NAME]`, and the settings of the topics that a site file creates without such a table.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;
use tidegate_api::topics::queue_policy::{protect_backlog, settings_with_origin};
use tidegate_api::topics::{EffectiveSettings, apply_settings, store_settings};
use tidegate_base::json::JsonFields;
use tidegate_base::message::Tenant;
use tidegate_core::subscriptions::subscription::check_extended_name;
use tidegate_engine::backlog::{OnFull, QueueOrigin, TopicKey, TopicSettings};
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_server::http::request::json_limits;

use super::plan::{Planner, SiteFileChange};
use super::report::ChangeAction;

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
        let parse = |fields: &Fields| {
            let text = to_text(fields);
            apply_settings(TopicSettings::default(), &JsonFields::from_validated(&text, &json_limits(&app.config))?)
        };
        let Some(settings) = planner.errors.parse(&path, fields, parse) else { continue };
        let settings = with_default_origin(settings);
        let current = exists(app, &key).then(|| render(app, &key, app.topics.topic_settings(&key)));
        let Some(change) = planner.compare(KIND, &name, current.as_ref(), &render(app, &key, settings)) else {
            continue;
        };
        if !with_settings.contains(&key) {
            planner.count_new_topic(&path);
        }
        add_step(planner, change, key, settings);
    }

    let used: BTreeSet<_> = planner.subscription_topics.union(&planner.output_topics).cloned().collect();
    for key in used.union(&with_settings).filter(|key| is_describable(key) && !described.contains(*key)) {
        if used.contains(key) {
            plan_without_table(planner, key);
        } else {
            prune_unused(planner, key, with_output.contains(key));
        }
    }
}

/// A table that rejects messages describes one of Cumulocity's topics, unless it names an origin. Otherwise an abandoned
/// consumer would block the producers for ever.
fn with_default_origin(settings: TopicSettings) -> TopicSettings {
    match settings {
        TopicSettings { origin: Some(_), .. } => settings,
        TopicSettings { on_full: Some(OnFull::Reject), gap_messages, .. } => TopicSettings {
            origin: Some(QueueOrigin::Cumulocity),
            gap_messages: gap_messages.or(Some(true)),
            ..settings
        },
        _ => TopicSettings { origin: Some(QueueOrigin::Tidegate), ..settings },
    }
}

/// A topic gets its origin with its first subscription, whatever the user's roles. Otherwise it keeps its settings.
fn plan_without_table(planner: &mut Planner<'_>, key: &Arc<TopicKey>) {
    let app = planner.app;
    let current = app.topics.topic_settings(key);
    if let Some(settings) = settings_with_origin(app, key).filter(|_| planner.subscription_topics.contains(key)) {
        let mut change = SiteFileChange::new(ChangeAction::Create, KIND, &key.name);
        if exists(app, key) {
            change = SiteFileChange::new(ChangeAction::Update, KIND, &key.name);
            change.fields.push("origin".to_owned());
        }
        if current == TopicSettings::default() {
            planner.count_new_topic(&DocumentPath::default().join("subscriptions").join(&key.name));
        }
        add_step(planner, change, key.clone(), settings);
    } else if render(app, key, current) != render(app, key, current.reset())
        && let Some(mut change) = planner.prune(KIND, &key.name, false)
    {
        change.add_note("resets its settings to their defaults");
        add_step(planner, change, key.clone(), current.reset());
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
    app: &Gateway,
    key: &TopicKey,
    settings: &mut TopicSettings,
    change: &mut SiteFileChange,
) {
    for field in protect_backlog(app, key, settings) {
        change
            .add_note(&format!("keeps {field} for now, because waiting messages would be dropped; apply again later"));
    }
}

/// Exports what differs from the defaults of a topic's origin, and the origin where a table does not imply it.
pub(super) fn export(app: &Gateway, tenant: &Tenant) -> Vec<(String, Fields)> {
    let fed: BTreeSet<_> = app.routes.list(tenant).iter().map(|route| route.topic.clone()).collect();
    let with_output: BTreeSet<_> = app.outputs.list(tenant).iter().map(|output| output.topic.clone()).collect();
    let mut keys = &fed | &with_output;
    keys.extend(app.topics.keys_with_settings(tenant));
    let mut items = Vec::new();
    for key in keys.into_iter().filter(is_describable) {
        let settings = app.topics.topic_settings(&key);
        let defaults = render(app, &key, settings.reset());
        let names_origin = settings.origin != Some(QueueOrigin::Tidegate) || settings.on_full == Some(OnFull::Reject);
        let mut fields = render(app, &key, settings);
        fields.retain(|name, value| if name == "origin" { names_origin } else { defaults.get(name) != Some(value) });
        // Without a subscription, only its table makes the topic exist.
        if !fields.is_empty() || !fed.contains(&key) {
            items.push((key.name.to_string(), fields));
        }
    }
    items
}

/// Non-persistent queues have no settings, and those of NGSI-LD subscriptions are named after ids. An output's table
/// describes its own queue.
fn is_describable(key: &Arc<TopicKey>) -> bool {
    !key.non_persistent && !key.is_subscription_owned() && key.owning_output().is_none()
}

fn exists(app: &Gateway, key: &TopicKey) -> bool {
    app.topics.topic_settings(key) != TopicSettings::default()
        || app.topics.contains(key)
        || app.routes.has_route_to(key)
}

/// Topics are compared by their effective policy, whether it is inherited or their own.
fn render(app: &Gateway, key: &TopicKey, settings: TopicSettings) -> Fields {
    let policy = app.topics.resolve_settings(key, settings);
    let mut fields = into_fields(json!(EffectiveSettings::from(policy)));
    fields.insert("origin".to_owned(), json!(policy.origin));
    fields
}
