//! The checks of a new or changed subscription that need the gateway's state. They change nothing.

use std::sync::Arc;

use serde_json::{Map, Value};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_server::access::Principal;
use tidegate_server::http::problem::{Problem, ProblemKind as Common};

use super::changes::InlineContext;
use super::endpoint::EndpointAddress;
use super::spec::SubscriptionSpec;
use super::{NgsiSubscription, SubscriptionSettings};
use crate::NgsiApp;
use crate::context::{JsonLdContext, registry};
use crate::error::Error;
use crate::names::is_uri;
use crate::settings::NgsiConfig;
use crate::visibility::{EntityVisibility, has_mirrored_entities};

pub(super) fn invalid_id() -> InvalidInput {
    InvalidInput::new("id", "must be a URI, such as urn:ngsi-ld:Subscription:1")
}

/// Parses the field `tidegate` of a subscription's JSON. `***` stands for a secret that `existing` has.
pub(super) fn parse_extension(
    app: &NgsiApp,
    json: &[u8],
    existing: Option<&NgsiSubscription>,
) -> Result<SubscriptionExtension, InvalidInput> {
    let mut extension = SubscriptionExtension::from_request(json)?;
    let active = existing.and_then(|existing| app.routes.get(&existing.topic.tenant, existing.row_id));
    extension.keep_secrets(active.as_ref().map(|route| &route.extension))?;
    let cumulocity_fields = [
        ("tidegate.inventoryUpdates", extension.inventory_updates.is_some()),
        ("tidegate.includeStates", extension.include_states.is_some()),
        ("tidegate.onlyDevice", extension.only_device.is_some()),
        ("tidegate.onlyDeviceIdType", extension.only_device_id_type.is_some()),
    ];
    match cumulocity_fields.into_iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => Err(InvalidInput::new(field, "is for Cumulocity subscriptions")),
        None => Ok(extension),
    }
}

/// If `context` has no URL, gives it one below `base_url`, and returns what the gateway must then host.
pub(super) fn assign_context_url(
    context: &mut Arc<JsonLdContext>,
    json: Value,
    base_url: &str,
) -> Result<Option<InlineContext>, Error> {
    let Some(id) = registry::implicit_id(context, &json)? else { return Ok(None) };
    *context = Arc::new(context.with_url(&format!("{base_url}{}{id}", registry::PATH)));
    Ok(Some(InlineContext { id, json }))
}

/// Parses the fields of a subscription, which are in the terms of `context`.
pub(super) async fn parse_settings(
    app: &NgsiApp,
    tenant: &Tenant,
    fields: Map<String, Value>,
    context: Arc<JsonLdContext>,
    subscriber: Option<Arc<str>>,
) -> Result<SubscriptionSettings, Error> {
    let notification_context = match fields.get("jsonldContext") {
        None => context.clone(),
        Some(url @ Value::String(text)) if is_uri(text) => app.contexts.resolve(tenant, url).await?,
        Some(_) => return Err(InvalidInput::new("jsonldContext", "must be a URL").into()),
    };
    let spec = SubscriptionSpec::parse(&fields, &context)?;
    Ok(SubscriptionSettings { fields, context, notification_context, spec, subscriber })
}

pub(super) fn check_not_expired(app: &NgsiApp, settings: &SubscriptionSettings) -> Result<(), InvalidInput> {
    if settings.spec.expires_ms.is_some_and(|expires_ms| expires_ms <= app.clock.now_ms()) {
        return Err(InvalidInput::new("expiresAt", "must be in the future"));
    }
    Ok(())
}

/// Rejects an endpoint to which notifications could never be sent.
pub(super) fn check_endpoint(app: &NgsiApp, settings: &SubscriptionSettings) -> Result<(), InvalidInput> {
    let endpoint = &settings.spec.endpoint;
    let checked = app.outputs.check(&endpoint.remote_endpoint()).and_then(|()| match &endpoint.address {
        EndpointAddress::Mqtt(address) => address.check(),
        EndpointAddress::Http(_) => Ok(()),
    });
    checked.map_err(|invalid| invalid.within("notification.endpoint"))
}

/// Returns the user whose permissions apply to a subscription after `principal` has changed it.
///
/// A user who may not read all devices must not gain the permissions of another subscriber by redirecting that user's
/// notifications, including those that are already queued.
pub(super) async fn subscriber_after_change(
    app: &NgsiApp,
    principal: Option<&Principal>,
    old: &SubscriptionSettings,
) -> Result<Option<Arc<str>>, Error> {
    let Some(principal) = principal else { return Ok(old.subscriber.clone()) };
    if EntityVisibility::for_principal(principal) == EntityVisibility::All
        || old.subscriber.as_ref() == Some(&principal.user)
    {
        return Ok(old.subscriber.clone());
    }
    if app.config.section::<NgsiConfig>().mirror || has_mirrored_entities(&app.store, &principal.tenant).await? {
        let message = "Access is denied. This subscription belongs to another user and may deliver data of devices. \
                       Changing it needs ROLE_INVENTORY_READ, ROLE_MEASUREMENT_READ, ROLE_EVENT_READ and \
                       ROLE_ALARM_READ.";
        return Err(Problem::new(Common::Forbidden, message).into());
    }
    Ok(Some(principal.user.clone()))
}
