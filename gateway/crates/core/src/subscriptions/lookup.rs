//! Finds a subscription by its id or its name, for the routes below `/tidegate/v1/subscriptions/{id}`.

use std::sync::Arc;

use hyper::StatusCode;
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_server::http::openapi::Parameter;

use super::errors::not_found;
use crate::App;
use crate::error::ApiError;
use crate::fields::parse_id;

const MAX_LISTED_IDS: usize = 10;
const MAX_QUOTED_CHARS: usize = 100;

/// Describes the path parameter that [`find_route`] and [`find_subscription_route`] read.
pub fn id_parameter() -> Parameter {
    let description =
        "The id of a subscription, or else its name or URN. A name that several have is refused with 409.";
    Parameter::path("id", description)
}

/// Finds the route of a subscription of any protocol family, or of an output with its own queue.
pub fn find_route(app: &App, tenant: &Tenant, id_or_name: &str) -> Result<Arc<SubscriptionRoute>, ApiError> {
    find(app, tenant, id_or_name, |_| true)
}

/// Like [`find_route`], but leaves out outputs, and refuses the subscriptions that another API defines.
pub fn find_subscription_route(
    app: &App,
    tenant: &Tenant,
    id_or_name: &str,
) -> Result<Arc<SubscriptionRoute>, ApiError> {
    let route = find(app, tenant, id_or_name, |topic| topic.owning_output().is_none())?;
    let Some(subscription) = &route.protocol else { return Ok(route) };
    Err(ApiError::unprocessable(format!(
        "The subscription '{}' belongs to another API. Read, change or delete it at {}.",
        subscription.name(),
        subscription.api_path()
    )))
}

fn find(
    app: &App,
    tenant: &Tenant,
    id_or_name: &str,
    is_candidate: fn(&TopicKey) -> bool,
) -> Result<Arc<SubscriptionRoute>, ApiError> {
    let id = parse_id(id_or_name);
    if let Some(route) = id.and_then(|id| app.routes.get(tenant, id)).filter(|route| is_candidate(&route.topic)) {
        return Ok(route);
    }
    let has_name = |route: &SubscriptionRoute| {
        route.name() == id_or_name || (route.protocol.is_some() && *route.topic.name == *id_or_name)
    };
    let mut named = app.routes.list(tenant);
    named.retain(|route| is_candidate(&route.topic) && has_name(route));
    let name = shorten(id_or_name, MAX_QUOTED_CHARS);
    if named.len() > 1 {
        let message = format!("The name '{name}' is ambiguous; use one of the ids {}.", describe_ids(&mut named));
        return Err(ApiError::new(StatusCode::CONFLICT, "reliable-notification/Conflict", message));
    }
    named.pop().ok_or_else(|| match id {
        Some(_) => not_found(),
        None => {
            // Only the subscriptions of protocol families have a URN as their name.
            let subject = if id_or_name.contains(':') { "queue" } else { "subscription" };
            let message = format!("There is no subscription '{name}'. `tidegate {subject} list` lists them.");
            ApiError::not_found("reliable-notification", message)
        }
    })
}

fn describe_ids(routes: &mut [Arc<SubscriptionRoute>]) -> String {
    routes.sort_by_key(|route| route.id);
    let describe = |route: &Arc<SubscriptionRoute>| match route.topic.owning_output() {
        Some(_) => format!("{} (the output)", route.id),
        None => route.id.to_string(),
    };
    let listed = routes.iter().take(MAX_LISTED_IDS).map(describe).collect::<Vec<_>>().join(", ");
    match routes.len().saturating_sub(MAX_LISTED_IDS) {
        0 => listed,
        rest => format!("{listed} and {rest} more"),
    }
}
