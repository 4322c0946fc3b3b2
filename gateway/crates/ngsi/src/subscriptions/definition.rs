//! Subscriptions as a site file defines them: by the JSON that the API takes, without `id` and the plugins.
//!
//! The *canonical form* of that JSON needs no context that a gateway has stored, so it can be applied to an empty
//! gateway. It therefore gives `@context` and `jsonldContext` as objects of terms. Such an object's `@id` is the URL to
//! which notifications link. Without `@id`, the gateway hosts the terms itself.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;

use super::changes::{InlineContext, PreparedSubscription};
use super::spec::{READ_ONLY_FIELDS, normalize_fields};
use super::{NgsiSubscription, SubscriptionSettings, changes, secrets, unsupported, validation};
use crate::NgsiApp;
use crate::context::JsonLdContext;
use crate::context::core::is_core_context_url;
use crate::context::registry::ContextKind;
use crate::error::Error;
use crate::names::is_uri;
use crate::visibility::EntityVisibility;

const CONTEXT: &str = "@context";
const NOTIFICATION_CONTEXT: &str = "jsonldContext";
const CONTEXT_URL: &str = "@id";
const EXTENSION: &str = "tidegate";
/// Names the user whose rights limit the notifications. Without it, a copy of the subscription would send more.
pub(super) const SUBSCRIBER: &str = "subscriber";

/// A subscription in the canonical form.
pub(crate) struct SubscriptionDefinition {
    pub(crate) fields: Map<String, Value>,
    /// The same fields, with `***` in place of secrets.
    pub(crate) masked: Map<String, Value>,
}

impl SubscriptionDefinition {
    /// `is_hosted` says whether this gateway serves the subscription's context.
    fn new(
        app: &NgsiApp,
        tenant: &Tenant,
        settings: &SubscriptionSettings,
        extension: &SubscriptionExtension,
        is_hosted: bool,
    ) -> Self {
        let mut fields = settings.fields.clone();
        if *settings.context != JsonLdContext::default() {
            fields.insert(CONTEXT.to_owned(), canonical_context(&settings.context, is_hosted));
        }
        if let Some(context) = fields.get_mut(NOTIFICATION_CONTEXT) {
            *context = canonical_context(&settings.notification_context, false);
        }
        if settings.visibility(app, tenant) != EntityVisibility::All {
            fields.insert(SUBSCRIBER.to_owned(), settings.subscriber.as_deref().into());
        }
        let options = with_plugins(extension.clone(), SubscriptionExtension::default());
        fields.extend(options.to_json().map(|options| (EXTENSION.to_owned(), json!(options))));
        let mut masked = fields.clone();
        secrets::mask_secrets(&mut masked);
        Self { fields, masked }
    }

    /// `None` if the subscription has just been deleted.
    pub(super) fn of_active(app: &NgsiApp, subscription: &NgsiSubscription) -> Option<Self> {
        let tenant = &subscription.topic.tenant;
        let route = app.routes.get(tenant, subscription.row_id)?;
        let settings = subscription.settings();
        Some(Self::new(app, tenant, &settings, &route.extension, is_hosted(app, tenant, &settings.context)))
    }
}

/// Validates a subscription of the caller's tenant, except for whether it may connect to its endpoint. It changes nothing,
/// but stores a context that it fetches (`ngsi.fetch_contexts`).
///
/// The caller must be allowed to change the subscription even if nothing changes. Otherwise a dry run would confirm the
/// guess of a secret to a user who may not change it.
/// Unlike the API, it accepts an `expiresAt` that has passed, so that a site file does not become invalid by waiting.
pub(super) async fn prepare(
    app: &NgsiApp,
    caller: &Caller,
    urn: &str,
    fields: Map<String, Value>,
) -> Result<(SubscriptionDefinition, PreparedSubscription), Error> {
    let tenant = &caller.principal.tenant;
    let existing = app.subscriptions.get(tenant, urn);
    if let Some(existing) = &existing {
        validation::subscriber_after_change(app, Some(&caller.principal), &existing.settings()).await?;
    } else {
        changes::check_capacity(app, tenant)?;
    }
    let prepared = parse(app, caller, urn, fields, existing.as_deref()).await?;
    let is_hosted = prepared.inline_context.is_some() || is_hosted(app, tenant, &prepared.settings.context);
    Ok((SubscriptionDefinition::new(app, tenant, &prepared.settings, &prepared.extension, is_hosted), prepared))
}

/// Loads the plugins, and creates or replaces the subscription. A replaced one keeps its queue and its plugins' state.
pub(super) async fn store(
    app: &NgsiApp,
    caller: &Caller,
    urn: &str,
    fields: Map<String, Value>,
    plugins: SubscriptionExtension,
) -> Result<(), ApiError> {
    let (_, mut prepared) = prepare(app, caller, urn, fields).await?;
    validation::check_endpoint(app, &prepared.settings)?;
    if !sees_all(&caller.principal) {
        prepared.settings.subscriber = Some(caller.principal.user.clone());
    }
    prepared.extension = with_plugins(prepared.extension, plugins);
    let guard = app.subscription_lock.lock().await;
    let Some(existing) = app.subscriptions.get(&prepared.tenant, urn) else {
        drop(guard);
        return Ok(changes::create(app, prepared).await?);
    };
    if let Some(context) = prepared.inline_context {
        context.host(app, &prepared.tenant).await?;
    }
    Ok(changes::replace(app, &existing, prepared.settings, Some(prepared.extension)).await?)
}

fn with_plugins(options: SubscriptionExtension, plugins: SubscriptionExtension) -> SubscriptionExtension {
    let SubscriptionExtension { filters, transforms, metadata, .. } = plugins;
    SubscriptionExtension { filters, transforms, metadata, ..options }
}

/// Deletes a subscription, if it exists, with its undelivered notifications.
pub(crate) async fn remove(app: &NgsiApp, tenant: &Tenant, urn: &str) -> Result<(), Error> {
    let _guard = app.subscription_lock.lock().await;
    match app.subscriptions.get(tenant, urn) {
        Some(subscription) => changes::delete(app, &subscription).await,
        None => Ok(()),
    }
}

async fn parse(
    app: &NgsiApp,
    caller: &Caller,
    urn: &str,
    mut fields: Map<String, Value>,
    existing: Option<&NgsiSubscription>,
) -> Result<PreparedSubscription, Error> {
    let principal = &caller.principal;
    let tenant = &principal.tenant;
    if !is_uri(urn) {
        return Err(validation::invalid_id().into());
    }
    if fields.remove("id").is_some_and(|id| id != urn) {
        return Err(InvalidInput::new("id", format!("must be left out, or be {urn}")).into());
    }
    let extension_json = json!({EXTENSION: fields.remove(EXTENSION)}).to_string();
    let extension = validation::parse_extension(app, extension_json.as_bytes(), existing)?;
    if extension.plugins().next().is_some() {
        let reason = "cannot name plugins; write filters, transforms and metadata directly in the subscription's table";
        return Err(InvalidInput::new(EXTENSION, reason).into());
    }
    let old = existing.map(NgsiSubscription::settings);
    let subscriber = match (fields.remove(SUBSCRIBER), &old) {
        (Some(Value::String(user)), _) => Some(user.into()),
        (Some(_), _) => return Err(InvalidInput::new(SUBSCRIBER, "must be the name of a user").into()),
        (None, Some(old)) => old.subscriber.clone(),
        // Like the other items of a site file, the subscription outlasts its author, unless that user may not read everything.
        (None, None) => (!sees_all(principal)).then(|| principal.user.clone()),
    };
    let names_another =
        |name: &Arc<str>| *name != principal.user && old.as_ref().is_none_or(|old| old.subscriber != subscriber);
    if !sees_all(principal) && subscriber.as_ref().is_some_and(names_another) {
        return Err(InvalidInput::new(SUBSCRIBER, "must be your own name, because you may not read all devices").into());
    }
    if let Some(field) = READ_ONLY_FIELDS.into_iter().find(|field| fields.contains_key(*field)) {
        return Err(InvalidInput::new(field, "is set by the gateway; to pause a subscription, set isActive").into());
    }
    let context_json = fields.remove(CONTEXT).unwrap_or_default();
    let (context, inline_context) = parse_context(app, caller, context_json, old.as_deref()).await?;
    let mut fields = normalize_fields(fields);
    let no_fields = Map::new();
    let old_fields = old.as_ref().map_or(&no_fields, |old| &old.fields);
    secrets::keep_secrets(&mut fields, old_fields)?;
    let has_notification_terms = fields.get(NOTIFICATION_CONTEXT).is_some_and(Value::is_object);
    let notification_terms = if has_notification_terms { fields.remove(NOTIFICATION_CONTEXT) } else { None };
    let mut settings = validation::parse_settings(app, tenant, fields, context, subscriber).await?;
    if let Some(json) = notification_terms {
        if json.get(CONTEXT_URL).is_none() {
            let reason = "needs the key '@id' with the URL to which notifications link";
            return Err(InvalidInput::new(NOTIFICATION_CONTEXT, reason).into());
        }
        settings.notification_context = resolve_context(app, tenant, &json, NOTIFICATION_CONTEXT).await?;
        settings.fields.insert(NOTIFICATION_CONTEXT.to_owned(), json[CONTEXT_URL].clone());
    }
    unsupported::check_changes(old_fields, &settings.fields)?;
    Ok(PreparedSubscription { tenant: tenant.clone(), id: urn.to_owned(), settings, extension, inline_context })
}

fn sees_all(principal: &Principal) -> bool {
    EntityVisibility::for_principal(principal) == EntityVisibility::All
}

/// Resolves `@context`, and returns what the gateway must host for it.
async fn parse_context(
    app: &NgsiApp,
    caller: &Caller,
    json: Value,
    old: Option<&SubscriptionSettings>,
) -> Result<(Arc<JsonLdContext>, Option<InlineContext>), Error> {
    let tenant = &caller.principal.tenant;
    let mut context = resolve_context(app, tenant, &json, CONTEXT).await?;
    // Keep the URL that the subscription's receiver already knows.
    if let Some(old) = old
        && context.url.is_empty()
        && is_hosted(app, tenant, &old.context)
        && old.context.terms() == context.terms()
    {
        return Ok((old.context.clone(), None));
    }
    let inline_context = validation::assign_context_url(&mut context, json, &caller.base_url)?;
    Ok((context, inline_context))
}

/// Resolves a context as the API takes it, or in the canonical form. `field` is its name in errors.
async fn resolve_context(
    app: &NgsiApp,
    tenant: &Tenant,
    json: &Value,
    field: &str,
) -> Result<Arc<JsonLdContext>, Error> {
    let context = app.contexts.resolve(tenant, json).await?;
    match json.get(CONTEXT_URL) {
        None => Ok(context),
        Some(Value::String(url)) if is_uri(url) => Ok(Arc::new(context.with_url(url))),
        Some(_) => Err(InvalidInput::new(CONTEXT_URL, "must be a URL").within(field).into()),
    }
}

fn canonical_context(context: &JsonLdContext, is_hosted: bool) -> Value {
    if !is_hosted && is_core_context_url(context.reference()) {
        return context.reference().into();
    }
    let mut json = json!(context.terms());
    if !is_hosted {
        json[CONTEXT_URL] = context.reference().into();
    }
    json
}

fn is_hosted(app: &NgsiApp, tenant: &Tenant, context: &JsonLdContext) -> bool {
    app.contexts.get(tenant, context.reference()).is_some_and(|document| document.kind != ContextKind::Cached)
}
