//! `POST /tidegate/v1/subscriptions`: creates a subscription as the site file does, where Cumulocity's route would give
//! it a queue that one forgotten consumer can block.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::subscription::{ROLE, Subscription, check_extended_name};
use tidegate_cumulocity::notifications::subscription_handlers::NewSubscription;
use tidegate_engine::audit;
use tidegate_engine::backlog::{TopicKey, TopicSettings};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::openapi::Operation;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::topics::store_settings;
use crate::site_file::queue_policy::site_file_defaults;
use crate::{AdminRoute, AdminStateExtractor};

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![HttpRoute::new("/tidegate/v1/subscriptions").post(Access::Role(ROLE), create, describe_create)]
}

fn describe_create() -> Operation {
    NewSubscription::describe("Create a subscription").description(
        "Like `POST /notification2/subscriptions`, but the name can also have hyphens and underscores. A new persistent \
         topic drops its oldest messages when it is full, and has gap messages, unless the tenant has other defaults.",
    )
}

async fn create(State(app): AdminStateExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let new = NewSubscription::read(&app, request, check_extended_name).await?;
    let tenant = &caller.principal.tenant;
    let Subscription { subscription: name, non_persistent, .. } = &new.subscription;
    let key =
        Arc::new(TopicKey { tenant: tenant.clone(), name: name.as_str().into(), non_persistent: *non_persistent });
    let is_unused = || !app.routes.has_route_to(&key) && app.topics.get(&key).is_none();
    if key.non_persistent || !is_unused() || app.topics.topic_settings(&key) != TopicSettings::default() {
        return new.create(&app, &caller).await;
    }
    // The settings come first, because they do no harm without the subscription.
    audit::suspended(store_settings(&app, &key, |_| Ok(site_file_defaults(&app, tenant, false)))).await?;
    let created = new.create(&app, &caller).await;
    if created.is_err() && is_unused() {
        // The caller needs the first error.
        let _ = audit::suspended(store_settings(&app, &key, |_| Ok(TopicSettings::default()))).await;
    }
    created
}
