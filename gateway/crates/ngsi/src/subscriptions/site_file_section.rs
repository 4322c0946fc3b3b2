//! `[ngsiSubscriptions."URN"]` in the site file. A table has the subscription's [definition](super::definition), and its
//! plugins as the other subscriptions of a site file name them.

use std::future::ready;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_base::text::pluralize;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::{
    ItemKind, PlannedItem, Section, SectionOutline, SectionPlan, SectionShape, SiteFileItem, StoredItem,
};

use super::definition::{SUBSCRIBER, SubscriptionDefinition};
use super::{NgsiSubscription, definition, validation};
use crate::NgsiApp;
use crate::request::WRITE_ROLE;
use crate::visibility::EntityVisibility;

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
        let limit = json!({"type": "integer", "minimum": 1});
        json!({
            "type": "object",
            "description": "An NGSI-LD subscription as its API takes it, without `id`.",
            "required": ["notification"],
            "properties": {"filters": plugins["filters"], "transforms": plugins["transforms"], "metadata": plugins["filters"]["items"], "subscriber": {"type": "string"}, "quotaBytes": limit, "ttlSeconds": limit},
        })
    }

    fn has_subscriptions(&self) -> bool {
        true
    }

    fn stored_items<'a>(
        &self,
        app: &'a Gateway,
        tenant: &'a Tenant,
    ) -> BoxFuture<'a, Result<Vec<StoredItem>, ApiError>> {
        let ngsi = app.state::<NgsiApp>();
        let to_item = |subscription: &NgsiSubscription| {
            let SubscriptionDefinition { fields, masked } = SubscriptionDefinition::of_active(ngsi, subscription)?;
            let waiting = app.topics.topic_statistics(&subscription.topic).map_or(0, |queue| queue.messages);
            Some(StoredItem {
                name: subscription.id.to_string(),
                fields,
                masked_fields: Some(masked),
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
            let caller = plan.caller;
            let existing = app.subscriptions.get(&caller.principal.tenant, &name);
            let current = existing.and_then(|existing| SubscriptionDefinition::of_active(app, &existing));
            let (desired, prepared) = match definition::prepare(app, caller, &name, fields.clone()).await {
                Ok(prepared) => prepared,
                Err(error) => {
                    plan.errors.add_invalid(&path, error.into_invalid_input());
                    return Ok(None);
                }
            };
            plan.connection_error = validation::check_endpoint(app, &prepared.settings).err();
            if prepared.settings.visibility(app, &prepared.tenant) == EntityVisibility::NoDevices {
                let warning = "is not a user of this tenant, so the subscription gets no entities of devices";
                plan.warnings.add(&path.join(SUBSCRIBER), warning);
            }
            if prepared.settings.spec.is_expired(&app.clock) {
                plan.warnings.add(&path.join("expiresAt"), "has passed, so the subscription sends nothing");
            }
            if current.is_none() {
                let limit = app.config.limits.subscriptions_per_tenant;
                plan.errors.check_limit(&path, plan.item_count, limit, "limits.subscriptions_per_tenant");
            }
            Ok(Some(PlannedItem {
                current: current.map(|current| current.fields),
                desired: desired.fields,
                store: Box::new(move |plugins| {
                    Box::pin(async move { definition::store(app, caller, &name, fields, plugins).await })
                }),
            }))
        })
    }

    fn delete<'a>(&self, app: &'a Gateway, tenant: &'a Tenant, name: String) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move { Ok(definition::remove(app.state::<NgsiApp>(), tenant, &name).await?) })
    }
}
