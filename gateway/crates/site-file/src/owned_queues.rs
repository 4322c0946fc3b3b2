//! The plugins and the limits of a feature's subscription, which has its own queue.

use serde_json::Value;
use tidegate_api::outputs::queues::limits::queue_settings;
use tidegate_api::outputs::queues::spec::OutputQueueSpec;
use tidegate_api::topics::store_settings;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::subscription_changes::PreparedUpdate;
use tidegate_engine::backlog::TopicSettings;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::{PluginRef, SubscriptionExtension};
use tidegate_feature::Gateway;
use tidegate_feature::site_file::SiteFileItem;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, to_text};
use tidegate_plugin::World;

use super::plan::{Planner, SiteFileChange};
use super::planned_plugin::PlannedPluginRef;
use super::plugin_refs::PluginCatalog;
use super::subscriptions::{
    PLUGIN_LISTS, PluginLists, add_plugin_lists, check_plugins, check_update, resolve_plugins, take_plugin_lists,
};
use super::topics::postpone_lower_limits;

const METADATA: &str = "metadata";
const LIMITS: [&str; 2] = ["quotaBytes", "ttlSeconds"];

/// A queue whose plugins may not be stored yet.
pub(super) struct OwnedQueue {
    lists: PluginLists,
    metadata: Option<PlannedPluginRef>,
    settings: TopicSettings,
}

impl OwnedQueue {
    /// Removes the queue's fields from the item, and checks them.
    pub(super) async fn take(
        planner: &mut Planner<'_>,
        catalog: &PluginCatalog,
        SiteFileItem { name, path, fields }: &mut SiteFileItem,
        route: Option<&SubscriptionRoute>,
    ) -> Result<Self, ApiError> {
        let (mut lists, _) = take_plugin_lists(planner, catalog, path, fields, route);
        check_plugins(planner, catalog, &mut lists, route, Some("these subscriptions do not support")).await?;
        for (field, _) in PLUGIN_LISTS {
            if fields.remove(field).is_some_and(|list| !list.is_array()) {
                planner.errors.add(&path.join(field), "must be a list");
            }
        }
        let stored = route.and_then(|route| route.extension.metadata.as_ref());
        let parse = |value| catalog.parse_ref(planner, path.join(METADATA), value, stored.as_slice());
        let mut metadata = fields.remove(METADATA).and_then(parse);
        if let Some(planned) = &mut metadata {
            match stored.filter(|stored| catalog.canonical(stored) == planned.canonical()) {
                Some(stored) => planned.named = stored.clone(),
                None => _ = catalog.check_ref(planner, World::Metadata, planned, stored).await?,
            }
        }
        let limits = LIMITS.into_iter().filter_map(|name| fields.remove_entry(name)).collect();
        let limits = planner.errors.parse(path, limits, |limits| OutputQueueSpec::parse(&to_text(limits)));
        let key = route.map_or_else(|| planner.topic_key(name, false), |route| route.topic.clone());
        let settings = queue_settings(planner.app, planner.caller, &key, &limits.unwrap_or_default())?;
        Ok(Self { lists, metadata, settings })
    }

    /// The form in which the queue is compared with [`render`].
    pub(super) fn canonical(&self) -> Fields {
        let mut fields = render_limits(self.settings);
        fields.extend(self.metadata.iter().map(|planned| (METADATA.to_owned(), planned.canonical())));
        add_plugin_lists(&mut fields, self.lists.each_ref().map(Vec::as_slice), PlannedPluginRef::canonical);
        fields
    }

    /// Checks the change of an existing subscription, notes its effects, and lets its plugins change with the tables.
    pub(super) fn plan_update(
        &mut self,
        planner: &mut Planner<'_>,
        path: &DocumentPath,
        route: &SubscriptionRoute,
        change: &mut SiteFileChange,
    ) {
        let (app, tenant, id) = (planner.app, planner.tenant, route.id);
        planner.changing_ids.insert(id);
        let metadata = self.metadata.as_ref().map(|planned| planned.named.clone());
        check_update(planner, path, route, &self.lists, metadata, change);
        postpone_lower_limits(app, &route.topic, &mut self.settings, change);
        if planner.table_step.includes_update(&change.fields) {
            let lists = self.lists.clone();
            planner.table_step.changes.push(format!("update the plugins of {}", change.label));
            planner.table_step.updates.push(Box::pin(async move {
                Ok(PreparedUpdate::load_plugins(app, tenant, id, resolve_plugins(app, tenant, lists).await?).await?)
            }));
        }
    }

    /// Fills in the versions of the plugins, which an earlier step may have uploaded.
    pub(super) async fn resolve_plugins(
        &self,
        app: &Gateway,
        tenant: &Tenant,
    ) -> Result<SubscriptionExtension, ApiError> {
        let [filters, transforms] = resolve_plugins(app, tenant, self.lists.clone()).await?;
        let metadata = match self.metadata.clone() {
            Some(planned) => Some(planned.resolve(app, tenant).await?),
            None => None,
        };
        Ok(SubscriptionExtension { filters, transforms, metadata, ..SubscriptionExtension::default() })
    }

    /// Stores the queue's quota and time to live. Store the subscription first, because that creates a new one's queue.
    pub(super) async fn store_limits(&self, app: &Gateway, tenant: &Tenant, name: &str) -> Result<(), ApiError> {
        match app.routes.topic_owned_by(tenant, name) {
            Some(key) if app.topics.topic_settings(&key) != self.settings => {
                store_settings(app, &key, |_| Ok(self.settings)).await
            }
            _ => Ok(()),
        }
    }
}

/// The fields of an existing queue.
pub(super) fn render(app: &Gateway, route: &SubscriptionRoute, render_plugin: impl Fn(&PluginRef) -> Value) -> Fields {
    let SubscriptionExtension { filters, transforms, metadata, .. } = &route.extension;
    let mut fields = render_limits(app.topics.topic_settings(&route.topic));
    fields.extend(metadata.iter().map(|named| (METADATA.to_owned(), render_plugin(named))));
    add_plugin_lists(&mut fields, [filters, transforms], render_plugin);
    fields
}

fn render_limits(settings: TopicSettings) -> Fields {
    let limits = LIMITS.into_iter().zip([settings.quota_bytes, settings.ttl_seconds]);
    limits.filter_map(|(name, limit)| Some((name.to_owned(), limit?.into()))).collect()
}
