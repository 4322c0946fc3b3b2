//! `[ngsiSubscriptions."URN"]` in the site file. A table has the subscription's [definition](super::definition), except that
//! `filters` and `transforms` stand beside the field `tidegate`, as in the other subscriptions of a site file.

use std::future::ready;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_base::text::pluralize;
use tidegate_core::error::ApiError;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::Fields;
use tidegate_feature::site_file::{
    ItemKind, PlannedItem, Section, SectionOutline, SectionPlan, SectionShape, SiteFileItem, StoredItem,
};
use tidegate_server::access::Principal;

use super::definition::{self, EXTENSION, SubscriptionDefinition};
use crate::NgsiApp;
use crate::request::WRITE_ROLE;

const PLUGIN_LISTS: [&str; 2] = ["filters", "transforms"];

pub(crate) struct SubscriptionSection;

impl Section for SubscriptionSection {
    /// Optional, because applications create and delete their own subscriptions.
    fn outline(&self) -> SectionOutline {
        SectionOutline::new(
            ItemKind::of_feature("ngsiSubscription"),
            &["ngsiSubscriptions"],
            WRITE_ROLE,
            SectionShape::Optional,
        )
    }

    fn item_schema(&self, api: &Value) -> Value {
        let plugins = &api["NewSubscriptionExtension"]["properties"];
        json!({
            "type": "object",
            "description": "An NGSI-LD subscription as its API takes it, without `id`.",
            "required": ["notification"],
            "properties": {"filters": plugins["filters"], "transforms": plugins["transforms"]},
        })
    }

    fn has_plugins(&self) -> bool {
        true
    }

    fn stored_items<'a>(
        &self,
        app: &'a Gateway,
        tenant: &'a Tenant,
    ) -> BoxFuture<'a, Result<Vec<StoredItem>, ApiError>> {
        let ngsi = app.state::<NgsiApp>();
        let to_item = |subscription: &_| {
            let SubscriptionDefinition { urn, fields, masked } = SubscriptionDefinition::of_active(ngsi, subscription)?;
            let waiting = app.topics.topic_statistics(&subscription.topic).map_or(0, |queue| queue.messages);
            Some(StoredItem {
                name: urn,
                fields: without_plugins(fields),
                masked_fields: Some(without_plugins(masked)),
                route: app.routes.get(tenant, subscription.row_id),
                is_shared: false,
                data: (waiting > 0).then(|| pluralize(waiting, "undelivered notification")),
            })
        };
        let subscriptions = ngsi.subscriptions.list(tenant);
        Box::pin(ready(Ok(subscriptions.iter().map(|subscription| &**subscription).filter_map(to_item).collect())))
    }

    fn plan<'p, 'a: 'p>(
        &self,
        plan: &'p mut SectionPlan<'a>,
        SiteFileItem { name, path, fields }: SiteFileItem,
    ) -> BoxFuture<'p, Result<Option<PlannedItem<'a>>, ApiError>> {
        Box::pin(async move {
            let app = plan.app.state::<NgsiApp>();
            let user = &plan.caller.principal;
            for list in PLUGIN_LISTS {
                if fields.get(EXTENSION).is_some_and(|extension| extension.get(list).is_some()) {
                    plan.errors
                        .add(&path.join(EXTENSION).join(list), format!("belongs beside '{EXTENSION}', not in it"));
                }
            }
            let existing = app.subscriptions.get(&user.tenant, &name);
            let current = existing.and_then(|existing| SubscriptionDefinition::of_active(app, &existing));
            let desired = match definition::prepare(app, user, &name, fields.clone()).await {
                Ok((desired, _)) => desired.fields,
                Err(error) => {
                    plan.errors.add_invalid(&path, error);
                    return Ok(None);
                }
            };
            if current.is_none() {
                let limit = app.config.limits.subscriptions_per_tenant;
                plan.errors.check_limit(&path, plan.item_count, limit, "limits.subscriptions_per_tenant");
            }
            Ok(Some(PlannedItem {
                current: current.map(|current| without_plugins(current.fields)),
                desired: without_plugins(desired),
                store: Box::new(move |plugins| Box::pin(store(app, user, name, fields, plugins))),
            }))
        })
    }

    fn delete<'a>(&self, app: &'a Gateway, tenant: &'a Tenant, name: String) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move { Ok(definition::remove(app.state::<NgsiApp>(), tenant, &name).await?) })
    }
}

/// The versions of the plugins are known only now, because an earlier step may have uploaded them.
async fn store(
    app: &NgsiApp,
    user: &Principal,
    urn: String,
    mut fields: Fields,
    plugins: [Vec<PluginRef>; 2],
) -> Result<(), ApiError> {
    for (name, list) in PLUGIN_LISTS.into_iter().zip(plugins).filter(|(_, list)| !list.is_empty()) {
        fields.entry(EXTENSION).or_insert(Value::Null)[name] = json!(list);
    }
    let (_, prepared) = definition::prepare(app, user, &urn, fields).await?;
    Ok(definition::store(app, prepared).await?)
}

fn without_plugins(mut fields: Fields) -> Fields {
    if let Some(Value::Object(extension)) = fields.get_mut(EXTENSION) {
        extension.retain(|name, _| !PLUGIN_LISTS.contains(&name.as_str()));
        if extension.is_empty() {
            fields.remove(EXTENSION);
        }
    }
    fields
}
