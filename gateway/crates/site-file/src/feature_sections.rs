//! Plans and exports the sections of features.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use serde_json::Value;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::output::kinds::UsedItem;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields};
use tidegate_feature::site_file::{ItemKind, Section, SectionPlan, SectionShape, SiteFileItem, StoredItem};

use super::owned_queues;
use super::owned_queues::OwnedQueue;
use super::plan::Planner;
use super::plugin_refs::{PluginCatalog, PluginLabels};
use super::report::ItemLabel;
use super::secrets::{SecretForm, SecretPath};
use super::table_step::add_kept_tables;

/// The items of a section that exist, but that the site file does not describe.
pub(super) struct UndescribedItems {
    section: &'static dyn Section,
    items: Vec<StoredItem>,
}

/// Takes the items of features out of `items`.
pub(super) async fn plan(
    planner: &mut Planner<'_>,
    items: &mut BTreeMap<ItemKind, Vec<SiteFileItem>>,
    catalog: &PluginCatalog,
) -> Result<Vec<UndescribedItems>, ApiError> {
    let mut undescribed = Vec::new();
    for section in planner.app.features.sections() {
        let outline = section.outline();
        let described = items.remove(&outline.kind);
        if described.is_none() && outline.shape == SectionShape::Optional {
            continue;
        }
        let stored = section.stored_items(planner.app, planner.tenant).await?;
        let mut item_count = stored.len();
        let mut stored: BTreeMap<_, _> = stored.into_iter().map(|item| (item.name.clone(), item)).collect();
        for item in described.unwrap_or_default() {
            let existing = stored.remove(&item.name);
            item_count += usize::from(existing.is_none());
            plan_item(planner, section, catalog, item, existing, item_count).await?;
        }
        undescribed.push(UndescribedItems { section, items: stored.into_values().collect() });
    }
    Ok(undescribed)
}

async fn plan_item(
    planner: &mut Planner<'_>,
    section: &dyn Section,
    catalog: &PluginCatalog,
    mut item: SiteFileItem,
    existing: Option<StoredItem>,
    item_count: usize,
) -> Result<(), ApiError> {
    let kind = section.outline().kind;
    let name = item.name.clone();
    let path = item.path.clone();
    let route = existing.as_ref().and_then(|existing| existing.route.as_deref());
    let (app, tenant) = (planner.app, planner.tenant);
    let mut queue = None;
    if section.has_subscriptions() {
        queue = Some(OwnedQueue::take(planner, catalog, &mut item, route).await?);
    }
    let mut section_plan = SectionPlan {
        app,
        caller: planner.caller,
        keeps_data: planner.prune && !planner.deletes_data(),
        item_count,
        errors: take(&mut planner.errors),
        connection_error: None,
        warnings: take(&mut planner.warnings),
    };
    let planned = section.plan(&mut section_plan, item).await?;
    planner.errors = section_plan.errors;
    planner.warnings = section_plan.warnings;
    if let Some(error) = section_plan.connection_error {
        planner.add_connection_error(&path, error);
    }
    let Some(mut planned) = planned else { return Ok(()) };

    planner.feature_items.insert((kind, name.clone()), planned.desired.clone());
    planned.desired.extend(queue.iter().flat_map(OwnedQueue::canonical));
    if let (Some(current), Some(route)) = (&mut planned.current, route) {
        current.extend(owned_queues::render(app, route, |named| catalog.canonical(named)));
        add_kept_tables(app, tenant, route.id, current);
    }
    let Some(mut change) = planner.compare(kind, &name, planned.current.as_ref(), &planned.desired) else {
        return Ok(());
    };
    if let (Some(queue), Some(route)) = (&mut queue, route) {
        queue.plan_update(planner, &path, route, &mut change);
    }
    let store = planned.store;
    planner.add_step(change, async move {
        let Some(queue) = queue else { return store(SubscriptionExtension::default()).await };
        store(queue.resolve_plugins(app, tenant).await?).await?;
        queue.store_limits(app, tenant, &name).await
    });
    Ok(())
}

/// Checks that an input or output may use a feature's item, as that will be once the site file is applied.
pub(super) fn check_use(
    planner: &mut Planner<'_>,
    path: &DocumentPath,
    item: &(ItemKind, String),
) -> Result<(), ApiError> {
    let Some(section) = planner.app.features.section(item.0) else { return Ok(()) };
    if let Some(reason) = section.refuse_use(planner.app, planner.caller, &item.1, planner.feature_items.get(item))? {
        planner.errors.add(path, reason);
    }
    Ok(())
}

/// An item stays if an input or output uses it. Those must have been pruned already.
pub(super) fn prune(planner: &mut Planner<'_>, undescribed: Vec<UndescribedItems>) {
    let (app, tenant) = (planner.app, planner.tenant);
    let mut used: BTreeSet<_> = planner.used.clone();
    for input in app.inputs.list(None).iter().filter(|input| !planner.changing_ids.contains(&input.queue.id)) {
        used.extend(feature_item(app, input.active().spec.source.used_item()));
    }
    for output in app.outputs.list(tenant).iter().filter(|output| !planner.changing_ids.contains(&output.id)) {
        used.extend(feature_item(app, output.settings().target.used_item()));
    }
    for UndescribedItems { section, items } in undescribed {
        let kind = section.outline().kind;
        for StoredItem { name, route, is_shared, data, .. } in items {
            let has_state = route.as_ref().is_some_and(|route| planner.keeps_data_of(route.id, 0));
            let keeps_data = has_state || (data.is_some() && !planner.deletes_data());
            let must_stay = is_shared || keeps_data || used.contains(&(kind, name.clone()));
            let change = match &route {
                Some(route) => planner.prune_route(kind, &ItemLabel::plain(&name), route.id, must_stay),
                None => planner.prune(kind, &name, must_stay),
            };
            let Some(mut change) = change else { continue };
            if let Some(data) = data {
                change.add_note(&format!("deletes {data}"));
            }
            planner.changing_ids.extend(route.map(|route| route.id));
            planner.add_step(change, section.delete(app, tenant, name));
        }
    }
}

/// The kind and the name of the item that an input or output uses.
pub(super) fn feature_item(app: &Gateway, used: Option<UsedItem<'_>>) -> Option<(ItemKind, String)> {
    let UsedItem { section, name } = used?;
    let outline = app.features.outlines().into_iter().find(|outline| outline.path == [section])?;
    Some((outline.kind, name.to_owned()))
}

pub(super) async fn export(
    app: &Gateway,
    tenant: &Tenant,
    section: &dyn Section,
    labels: &PluginLabels,
    secrets: SecretForm,
) -> Result<Vec<(String, Fields)>, ApiError> {
    let kind = section.outline().kind.to_string();
    let render = |StoredItem { name, mut fields, masked_fields, route, .. }| {
        if let Some(mut masked) = masked_fields.map(Value::Object) {
            SecretPath::new(&[&kind, &name], "").replace_redacted(&mut masked, &fields.into(), secrets);
            fields = into_fields(masked);
        }
        fields.extend(route.iter().flat_map(|route| owned_queues::render(app, route, |named| labels.render(named))));
        (name, fields)
    };
    Ok(section.stored_items(app, tenant).await?.into_iter().map(render).collect())
}
