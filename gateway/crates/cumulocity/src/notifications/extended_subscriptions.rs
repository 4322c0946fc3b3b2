//! `POST /tidegate/v1/subscriptions`: creates a subscription as the site file does, where Cumulocity's route would give
//! it a queue that one forgotten consumer can block.

use axum::extract::{Request, State};
use axum::response::Response;
use tidegate_api::topics::queue_policy::settings_with_origin;
use tidegate_api::topics::store_settings;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::subscription::{ROLE, check_extended_name};
use tidegate_engine::audit;
use tidegate_engine::backlog::TopicSettings;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::openapi::Operation;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::notifications::subscription_handlers::NewSubscription;

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new("/tidegate/v1/subscriptions").post(Access::Role(ROLE), create, describe_create)]
}

fn describe_create() -> Operation {
    NewSubscription::describe("Create a subscription").description(
        "Like `POST /notification2/subscriptions`, but the name can also have hyphens and underscores. A new persistent \
         queue gets the origin `tidegate`: it keeps messages for its first consumer, they do not expire, and it may use \
         its share of the store.",
    )
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let new = NewSubscription::read(&app, request, check_extended_name).await?.with_default_states();
    let key = new.queue(&caller);
    let Some(settings) = settings_with_origin(&app, &key) else { return new.create(&app, &caller).await };
    let store_origin =
        |origin| audit::suspended(store_settings(&app, &key, move |current| Ok(TopicSettings { origin, ..current })));
    // The origin comes first, because it does no harm without the subscription.
    store_origin(settings.origin).await?;
    let created = new.create(&app, &caller).await;
    if created.is_err() && !app.routes.has_route_to(&key) {
        // The caller needs the first error.
        let _ = store_origin(None).await;
    }
    created
}
