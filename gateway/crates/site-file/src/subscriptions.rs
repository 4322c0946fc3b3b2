//! `[subscriptions.TOPIC]`. A subscription is identified by its topic and its device.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use tidegate_api::plugins::usage::{state_ends_with_settings, with_changed_settings};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::output_powers::{check_readers, check_subscription_change};
use tidegate_core::subscriptions::filter_units::only_device;
use tidegate_core::subscriptions::subscription::{Subscription, check_extended_name};
use tidegate_core::subscriptions::subscription_changes;
use tidegate_core::subscriptions::subscription_changes::PreparedUpdate;
use tidegate_core::subscriptions::subscription_plugins::build_route;
use tidegate_engine::pipeline::{OrphanedState, RouteChangeError};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::{PluginPosition, PluginRef, SubscriptionExtension};
use tidegate_engine::subscription_plugin_loader::{LoadMode, PluginLoadError, SubscriptionPluginLoader};
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_monitoring::status::unread_messages;
use tidegate_plugin::{BuiltInPlugin, World};

use super::filter_units;
use super::plan::{Planner, SiteFileChange};
use super::planned_plugin::PlannedPluginRef;
use super::plugin_refs::{PluginCatalog, PluginLabels};
use super::report::ItemLabel;
use super::subscription_source::SubscriptionSource;
use super::table_step::add_kept_tables;

const KIND: ItemKind = ItemKind::Subscription;
pub(super) const PLUGIN_LISTS: [(&str, World); 2] = [("filters", World::Filter), ("transforms", World::Transform)];

/// The filters and the transforms.
pub(super) type PluginLists = [Vec<PlannedPluginRef>; 2];

pub(super) async fn plan(
    planner: &mut Planner<'_>,
    items: Vec<SiteFileItem>,
    catalog: &PluginCatalog,
) -> Result<(), ApiError> {
    let app = planner.app;
    let caller = planner.caller;
    let tenant = planner.tenant;
    let existing: BTreeMap<_, _> = list(app, tenant)
        .into_iter()
        .map(|(subscription, route)| ((route.topic.clone(), subscription.source), (subscription, route)))
        .collect();
    let mut seen = BTreeSet::new();
    for SiteFileItem { name, path, mut fields } in items {
        planner.errors.check_name(&path, check_extended_name("", &name));
        let non_persistent = planner.errors.take_flag(&path, &mut fields, "nonPersistent");
        let topic = planner.topic_key(&name, non_persistent);
        planner.subscription_topics.insert(topic.clone());
        let source = SubscriptionSource::take(planner, &path, &mut fields).await?;
        let source_id = source.find(app, tenant);
        if !seen.insert((topic.clone(), source_id.map_or_else(|| source.clone(), SubscriptionSource::Object))) {
            planner.errors.add(&path, "has the same queue and device as an earlier subscription");
        }
        let is_new_device = source_id.is_none() && source != SubscriptionSource::Tenant;
        let current = existing.get(&(topic, source_id)).filter(|_| !is_new_device);
        planner.described_ids.extend(current.map(|(subscription, _)| subscription.id));

        let active = current.map(|(_, route)| &**route);
        let (mut lists, is_complete) = take_plugin_lists(planner, catalog, &path, &mut fields, active);
        let parsed = parse(planner, &path, fields, &source, non_persistent);
        let refusal = non_persistent.then_some("needs a persistent queue; remove 'nonPersistent'");
        check_plugins(planner, catalog, &mut lists, active, refusal).await?;
        let Some((mut subscription, mut extension)) = parsed.filter(|_| is_complete) else { continue };
        subscription.complete_include_states(&mut extension, current.map(|(existing, _)| &**existing));
        let mut desired = render(&subscription, &extension);
        add_plugin_lists(&mut desired, lists.each_ref().map(Vec::as_slice), PlannedPluginRef::canonical);
        let current_fields = current.map(|(subscription, route)| {
            let mut fields = render_with_plugins(subscription, &route.extension, |named| catalog.canonical(named));
            add_kept_tables(app, tenant, subscription.id, &mut fields);
            fields
        });
        let Some(mut change) = planner.compare(KIND, &name, current_fields.as_ref(), &desired) else { continue };
        change.label = label(&name, &source, non_persistent);
        check_subscription_change(app, &caller.principal, &name, non_persistent)?;
        check_built_in_plugins(planner, &path, &subscription, &lists[1]).await?;
        let device = match (&source, source_id) {
            (_, Some(id)) => Some(format!("id:{id}")),
            (SubscriptionSource::Device(external_id), None) => Some(external_id.value.to_string()),
            _ => only_device(app, tenant, &subscription),
        };
        filter_units::note(planner, current.map(|(current, _)| current.id), device.as_deref(), &lists[0]);
        if let Some((current, route)) = current {
            subscription.id = current.id;
            planner.changing_ids.insert(current.id);
            check_update(planner, &path, route, &lists, None, &mut change);
        } else {
            planner.count_new_subscription(&path);
        }
        if is_new_device {
            source.plan_creation(planner, &path, &mut change).await?;
        }
        subscription.subscription = name;
        let orphaned_state = planner.orphaned_state();
        if planner.table_step.includes_update(&change.fields) {
            subscription.source = source_id;
            planner.add_to_table_step(change).updates.push(Box::pin(async move {
                [extension.filters, extension.transforms] = resolve_plugins(app, tenant, lists).await?;
                Ok(PreparedUpdate::load(app, tenant, subscription, extension, orphaned_state).await?)
            }));
            continue;
        }
        planner.add_step(change, async move {
            [extension.filters, extension.transforms] = resolve_plugins(app, tenant, lists).await?;
            subscription.source = source.find_or_create(app, caller).await?;
            if subscription.id == 0 {
                subscription_changes::create(app, tenant, subscription, extension).await?;
            } else {
                subscription_changes::update(app, tenant, subscription, extension, orphaned_state).await?;
            }
            Ok(())
        });
    }
    Ok(())
}

/// Fills in the versions of the filters and the transforms.
pub(super) async fn resolve_plugins(
    app: &Gateway,
    tenant: &Tenant,
    lists: PluginLists,
) -> Result<[Vec<PluginRef>; 2], ApiError> {
    let mut resolved_lists = [Vec::new(), Vec::new()];
    for (resolved, planned) in resolved_lists.iter_mut().zip(lists) {
        for named in planned {
            resolved.push(named.resolve(app, tenant).await?);
        }
    }
    Ok(resolved_lists)
}

/// Parses the references to plugins, and leaves placeholders in `fields`. Also returns whether all were valid.
pub(super) fn take_plugin_lists(
    planner: &mut Planner<'_>,
    catalog: &PluginCatalog,
    path: &DocumentPath,
    fields: &mut Fields,
    active: Option<&SubscriptionRoute>,
) -> (PluginLists, bool) {
    let stored: Vec<_> =
        active.iter().flat_map(|route| route.extension.filters.iter().chain(&route.extension.transforms)).collect();
    let mut is_complete = true;
    let lists = PLUGIN_LISTS.map(|(name, _)| {
        let mut list = Vec::new();
        for (index, value) in fields.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten().enumerate() {
            let value = std::mem::replace(value, json!({"plugin": ""}));
            let parsed = catalog.parse_ref(planner, path.join(name).join(&index.to_string()), value, &stored);
            is_complete &= parsed.is_some();
            list.extend(parsed);
        }
        list
    });
    (lists, is_complete)
}

/// Parses the fields as the request that they stand for. The topic's name and the source's id are placeholders.
fn parse(
    planner: &mut Planner<'_>,
    path: &DocumentPath,
    fields: Fields,
    source: &SubscriptionSource,
    non_persistent: bool,
) -> Option<(Subscription, SubscriptionExtension)> {
    let is_tenant_wide = *source == SubscriptionSource::Tenant;
    planner.errors.parse(path, fields, |fields| {
        let mut extension = fields.clone();
        let request = json!({
            "context": if is_tenant_wide { "tenant" } else { "mo" },
            "source": (!is_tenant_wide).then(|| json!({"id": "1"})),
            "subscription": "topic",
            "nonPersistent": non_persistent,
            "subscriptionFilter": {"apis": extension.remove("apis"), "typeFilter": extension.remove("typeFilter")},
            "fragmentsToCopy": extension.remove("fragmentsToCopy"),
            "tidegate": extension,
        });
        Subscription::parse(to_text(&into_fields(request)).as_bytes()).map_err(|mut error| {
            error.field = ["tidegate.", "subscriptionFilter."].iter().fold(error.field, |field, parent| {
                field.strip_prefix(parent).map_or_else(|| field.clone(), str::to_owned)
            });
            error
        })
    })
}

/// Checks the references that differ from the active ones. The others keep their stored version and text, so that they
/// also keep their instances.
pub(super) async fn check_plugins(
    planner: &mut Planner<'_>,
    catalog: &PluginCatalog,
    lists: &mut PluginLists,
    active: Option<&SubscriptionRoute>,
    processor_refusal: Option<&str>,
) -> Result<(), ApiError> {
    for ((_, world), list) in PLUGIN_LISTS.into_iter().zip(lists) {
        for (at, planned) in list.iter_mut().enumerate() {
            let stored = active.and_then(|route| route.extension.plugin_at(PluginPosition { world, at }));
            if let Some(stored) = stored.filter(|stored| catalog.canonical(stored) == planned.canonical()) {
                planned.named = stored.clone();
                if let Some(route) = active {
                    planner.stateful_uses.add_unchanged(route, stored);
                }
            } else if !(world == World::Transform && is_fragments_marker(planned))
                && matches!(catalog.check_ref(planner, world, planned, stored).await?, Some((World::Processor, _)))
                && let Some(refusal) = processor_refusal
            {
                planner.errors.add(&planned.path.join("plugin"), format!("is a processor, which {refusal}"));
            }
        }
    }
    Ok(())
}

fn is_fragments_marker(planned: &PlannedPluginRef) -> bool {
    planned.named.plugin == BuiltInPlugin::FragmentsToCopy.name()
}

/// Checks `typeFilter` and `fragmentsToCopy`, by building a route with only the plugins that implement them.
pub(super) async fn check_built_in_plugins(
    planner: &mut Planner<'_>,
    path: &DocumentPath,
    subscription: &Subscription,
    transforms: &[PlannedPluginRef],
) -> Result<(), ApiError> {
    let markers = transforms.iter().filter(|planned| is_fragments_marker(planned)).map(|planned| planned.named.clone());
    let extension = SubscriptionExtension { transforms: markers.collect(), ..SubscriptionExtension::default() };
    let loader =
        SubscriptionPluginLoader { registry: &planner.app.registry, tenant: planner.tenant, mode: LoadMode::Strict };
    match build_route(loader, subscription, extension).await {
        Ok(_) => {}
        Err(PluginLoadError::Invalid(error)) if !error.field.is_empty() => {
            planner.errors.add(&path.join("transforms"), format!("'fragments-to-copy' {}", error.reason));
        }
        // These plugins start their errors with the name of their field.
        Err(PluginLoadError::Invalid(error)) => {
            let field = if error.reason.starts_with("fragmentsToCopy") { "fragmentsToCopy" } else { "typeFilter" };
            let named = error.reason.split_once(": ").filter(|(name, _)| name.ends_with(field));
            planner.errors.add(&path.join(field), named.map_or(error.reason.as_str(), |(_, reason)| reason));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Checks the update against a running canary, and notes the state that it deletes.
pub(super) fn check_update(
    planner: &mut Planner<'_>,
    path: &DocumentPath,
    active: &SubscriptionRoute,
    lists: &PluginLists,
    metadata: Option<PluginRef>,
    change: &mut SiteFileChange,
) {
    let [filters, transforms] = lists.each_ref().map(|list| list.iter().map(|planned| planned.named.clone()).collect());
    let extension = SubscriptionExtension { filters, transforms, metadata, ..SubscriptionExtension::default() };
    if let Some(position) = active.extension.canary.as_ref().map(|canary| canary.place)
        && extension.plugin_at(position) != active.extension.plugin_at(position)
    {
        planner.errors.add(path, subscription_changes::SubscriptionError::CanaryRunning(position).to_string());
        return;
    }
    for world in [World::Filter, World::Transform] {
        let [old, new] = [&active.extension, &extension]
            .map(|extension| if world == World::Filter { &extension.filters } else { &extension.transforms });
        for plugin in with_changed_settings(old, new) {
            let mut instances = active.instances(world).iter();
            if instances.any(|instance| *instance.plugin().id().name == *plugin && state_ends_with_settings(instance)) {
                change.add_note(&format!("deletes the state of '{plugin}', because its settings change"));
            }
        }
    }
    let updated = SubscriptionRoute { extension, ..active.without_canary(None) };
    if let Err(RouteChangeError::OrphanedState { plugin, .. }) = planner.app.pipeline.check_state_is_kept(&updated) {
        let effect = format!("deletes the state of the processor '{plugin}', such as open windows");
        if matches!(planner.orphaned_state(), OrphanedState::Discard) {
            change.add_note(&effect);
        } else {
            // A trial could not bring the state back.
            let options = if planner.prune { "--prune and --trial 0" } else { "--prune" };
            planner.errors.add(&path.join("transforms"), format!("this change {effect}; allow that with {options}"));
        }
    }
}

/// A subscription stays if an output of the site file relies on it.
pub(super) async fn prune(planner: &mut Planner<'_>) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    for (subscription, route) in list(app, tenant) {
        let (id, topic) = (subscription.id, &route.topic);
        if planner.described_ids.contains(&id) {
            continue;
        }
        let label = label(&topic.name, &SubscriptionSource::of(app, &subscription).await?, topic.non_persistent);
        let feeds_output = planner.output_topics.contains(topic) && !planner.subscription_topics.contains(topic);
        let held = app.topics.held_statistics(topic, id).messages;
        // A queue without a consumer is deleted with its last subscription.
        let is_last = !planner.subscription_topics.contains(topic);
        let unread = app.topics.topic_statistics(topic).filter(|stats| is_last && stats.awaits_first_consumer);
        let (messages, noun) = unread.map_or((held, "held message"), |stats| (unread_messages(&stats), "message"));
        let must_stay = feeds_output
            || planner.keeps_data_of(id, messages)
            || check_readers(app, &planner.caller.principal, &topic.name, topic.non_persistent, None).is_err();
        let Some(mut change) = planner.prune_route(KIND, &label, id, must_stay) else { continue };
        change.note_deletion(messages, noun);
        planner.changing_ids.insert(id);
        planner.add_step(change, async move {
            subscription_changes::delete(app, tenant, move |subscription| subscription.id == id).await?;
            Ok(())
        });
    }
    Ok(())
}

pub(super) async fn export(
    app: &Gateway,
    tenant: &Tenant,
    labels: &PluginLabels,
) -> Result<Vec<(String, Fields)>, ApiError> {
    let mut sorted = BTreeMap::new();
    for (subscription, route) in list(app, tenant) {
        let source = SubscriptionSource::of(app, &subscription).await?;
        let mut fields = render_with_plugins(&subscription, &route.extension, |named| labels.render(named));
        source.add_to(app, tenant, &mut fields).await?;
        sorted.insert((route.topic.clone(), source), (subscription.subscription.clone(), fields));
    }
    Ok(sorted.into_values().collect())
}

fn list(app: &Gateway, tenant: &Tenant) -> Vec<(Arc<Subscription>, Arc<SubscriptionRoute>)> {
    let subscriptions =
        app.subscription_index.list(tenant, |subscription| !subscription.belongs_to_output()).into_iter();
    subscriptions
        .filter_map(|subscription| app.routes.get(tenant, subscription.id).map(|route| (subscription, route)))
        .collect()
}

/// For example, `cloud` or `cloud (device pump1)`.
fn label(topic: &str, source: &SubscriptionSource, non_persistent: bool) -> ItemLabel {
    let details: Vec<_> =
        source.describe().into_iter().chain(non_persistent.then(|| "non-persistent".to_owned())).collect();
    ItemLabel { name: topic.to_owned(), details }
}

/// The fields that are set, except for the source and the plugins.
fn render(subscription: &Subscription, extension: &SubscriptionExtension) -> Fields {
    let options = SubscriptionExtension { filters: Vec::new(), transforms: Vec::new(), ..extension.clone() };
    let shows_states = subscription.include_states || subscription.includes_states_by_default();
    let mut fields = into_fields(json!(options.to_json()));
    fields.extend(into_fields(json!({
        "apis": subscription.apis,
        "typeFilter": subscription.type_filter,
        "fragmentsToCopy": subscription.fragments_to_copy,
        "nonPersistent": subscription.non_persistent.then_some(true),
        "includeStates": shows_states.then_some(subscription.include_states),
    })));
    fields.retain(|_, value| !value.is_null() && *value != json!([]));
    fields
}

fn render_with_plugins(
    subscription: &Subscription,
    extension: &SubscriptionExtension,
    render_plugin: impl Fn(&PluginRef) -> Value,
) -> Fields {
    let mut fields = render(subscription, extension);
    add_plugin_lists(&mut fields, [&extension.filters, &extension.transforms], render_plugin);
    fields
}

pub(super) fn add_plugin_lists<T>(fields: &mut Fields, lists: [&[T]; 2], render_plugin: impl Fn(&T) -> Value) {
    for ((name, _), list) in PLUGIN_LISTS.into_iter().zip(lists).filter(|(_, list)| !list.is_empty()) {
        fields.insert(name.to_owned(), list.iter().map(&render_plugin).collect());
    }
}
