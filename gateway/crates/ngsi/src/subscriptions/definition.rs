//! Subscriptions as a site file defines them: by the JSON that the API takes, without `id`.
//!
//! The *canonical form* of that JSON needs no context that a gateway has stored, so it can be applied to an empty
//! gateway. It therefore gives `@context` and `jsonldContext` as objects of terms. Such an object's `@id` is the URL to
//! which notifications link. Without `@id`, the gateway hosts the terms itself.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use tidegate_base::config::ListenAddr;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_server::access::Principal;

use super::changes::{InlineContext, PreparedSubscription};
use super::spec::normalize_fields;
use super::{NgsiSubscription, SubscriptionSettings, changes, secrets, unsupported, validation};
use crate::NgsiApp;
use crate::context::JsonLdContext;
use crate::context::core::is_core_context_url;
use crate::context::registry::ContextKind;
use crate::error::Error;
use crate::names::is_uri;
use crate::request::WRITE_ROLE;
use crate::visibility::EntityVisibility;

const CONTEXT: &str = "@context";
const NOTIFICATION_CONTEXT: &str = "jsonldContext";
const CONTEXT_URL: &str = "@id";
pub(super) const EXTENSION: &str = "tidegate";

/// A subscription in the canonical form.
pub(crate) struct SubscriptionDefinition {
    pub(crate) urn: String,
    pub(crate) fields: Map<String, Value>,
    /// The same fields, with `***` in place of secrets.
    pub(crate) masked: Map<String, Value>,
}

impl SubscriptionDefinition {
    /// `is_hosted` says whether this gateway serves the subscription's context.
    fn new(urn: &str, settings: &SubscriptionSettings, extension: &SubscriptionExtension, is_hosted: bool) -> Self {
        let mut fields = settings.fields.clone();
        if *settings.context != JsonLdContext::default() {
            fields.insert(CONTEXT.to_owned(), canonical_context(&settings.context, is_hosted));
        }
        if let Some(context) = fields.get_mut(NOTIFICATION_CONTEXT) {
            *context = canonical_context(&settings.notification_context, false);
        }
        let mut masked = fields.clone();
        secrets::mask_secrets(&mut masked);
        if let Some(rendered) = extension.to_json() {
            let rendered = serde_json::to_value(rendered).unwrap_or_default();
            fields.insert(EXTENSION.to_owned(), with_plugin_secrets(rendered.clone(), extension));
            masked.insert(EXTENSION.to_owned(), rendered);
        }
        Self { urn: urn.to_owned(), fields, masked }
    }

    /// `None` if the subscription has just been deleted.
    pub(super) fn of_active(app: &NgsiApp, subscription: &NgsiSubscription) -> Option<Self> {
        let tenant = &subscription.topic.tenant;
        let route = app.routes.get(tenant, subscription.row_id)?;
        let settings = subscription.settings();
        Some(Self::new(&subscription.id, &settings, &route.extension, is_hosted(app, tenant, &settings.context)))
    }
}

/// Validates a subscription of the user's tenant, except for loading its plugins. Checks the user's rights if it
/// differs from the stored one. It changes nothing, but stores a context that it fetches (`ngsi.fetch_contexts`).
///
/// Unlike the API, it accepts an `expiresAt` that has passed, so that a site file does not become invalid by waiting.
pub(crate) async fn prepare(
    app: &NgsiApp,
    principal: &Principal,
    urn: &str,
    fields: Map<String, Value>,
) -> Result<(SubscriptionDefinition, PreparedSubscription), InvalidInput> {
    let existing = app.subscriptions.get(&principal.tenant, urn);
    let existing = existing.as_deref();
    let mut prepared = parse(app, principal, urn, fields, existing).await.map_err(Error::into_invalid_input)?;
    let is_hosted = prepared.inline_context.is_some() || is_hosted(app, &prepared.tenant, &prepared.settings.context);
    let definition = SubscriptionDefinition::new(urn, &prepared.settings, &prepared.extension, is_hosted);
    let active = existing.and_then(|existing| SubscriptionDefinition::of_active(app, existing));
    let is_changed = active.as_ref().is_none_or(|active| active.fields != definition.fields);
    if is_changed {
        let subscriber = authorize_change(app, principal, existing).await;
        prepared.settings.subscriber = subscriber.map_err(Error::into_invalid_input)?;
    }
    Ok((definition, prepared))
}

/// Loads the plugins, and creates or replaces the subscription. A replaced one keeps its queue and its plugins' state.
pub(crate) async fn store(app: &NgsiApp, prepared: PreparedSubscription) -> Result<(), Error> {
    let guard = app.subscription_lock.lock().await;
    let Some(existing) = app.subscriptions.get(&prepared.tenant, &prepared.id) else {
        drop(guard);
        return changes::create(app, prepared).await;
    };
    let PreparedSubscription { tenant, settings, extension, inline_context, .. } = prepared;
    if let Some(context) = inline_context {
        context.host(app, &tenant).await?;
    }
    // The definition does not keep the order of a plugin's settings, and another order would end that plugin's state.
    let plugins = |extension| SubscriptionDefinition::new("", &settings, extension, false).fields.remove(EXTENSION);
    let active = app.routes.get(&tenant, existing.row_id);
    let has_new_plugins = active.as_ref().is_none_or(|route| plugins(&route.extension) != plugins(&extension));
    changes::replace(app, &existing, settings, has_new_plugins.then_some(extension)).await
}

/// Deletes a subscription, if it exists, with its undelivered notifications. The user needs [`WRITE_ROLE`].
pub(crate) async fn remove(app: &NgsiApp, tenant: &Tenant, urn: &str) -> Result<(), Error> {
    let _guard = app.subscription_lock.lock().await;
    match app.subscriptions.get(tenant, urn) {
        Some(subscription) => changes::delete(app, &subscription).await,
        None => Ok(()),
    }
}

async fn parse(
    app: &NgsiApp,
    principal: &Principal,
    urn: &str,
    mut fields: Map<String, Value>,
    existing: Option<&NgsiSubscription>,
) -> Result<PreparedSubscription, Error> {
    let tenant = &principal.tenant;
    if !is_uri(urn) {
        return Err(validation::invalid_id().into());
    }
    if fields.remove("id").is_some_and(|id| id != urn) {
        return Err(InvalidInput::new("id", format!("must be left out, or be {urn}")).into());
    }
    let extension_json = json!({EXTENSION: fields.remove(EXTENSION)}).to_string();
    let extension = validation::parse_extension(app, extension_json.as_bytes(), existing)?;
    let old = existing.map(NgsiSubscription::settings);
    let context_json = fields.remove(CONTEXT).unwrap_or_default();
    let (context, inline_context) = parse_context(app, tenant, context_json, old.as_deref()).await?;
    let mut fields = normalize_fields(fields);
    let no_fields = Map::new();
    let old_fields = old.as_ref().map_or(&no_fields, |old| &old.fields);
    secrets::keep_secrets(&mut fields, old_fields)?;
    let has_notification_terms = fields.get(NOTIFICATION_CONTEXT).is_some_and(|json| json[CONTEXT_URL].is_string());
    let notification_terms = if has_notification_terms { fields.remove(NOTIFICATION_CONTEXT) } else { None };
    let subscriber = old.as_ref().map_or_else(|| Some(principal.user.clone()), |old| old.subscriber.clone());
    let mut settings = validation::parse_settings(app, tenant, fields, context, subscriber).await?;
    if let Some(json) = notification_terms {
        settings.notification_context = resolve_context(app, tenant, &json, NOTIFICATION_CONTEXT).await?;
        settings.fields.insert(NOTIFICATION_CONTEXT.to_owned(), json[CONTEXT_URL].clone());
    }
    unsupported::check_changes(old_fields, &settings.fields)?;
    validation::check_endpoint(app, &settings)?;
    Ok(PreparedSubscription { tenant: tenant.clone(), id: urn.to_owned(), settings, extension, inline_context })
}

/// Checks that the user may create or replace the subscription, and returns its subscriber.
async fn authorize_change(
    app: &NgsiApp,
    principal: &Principal,
    existing: Option<&NgsiSubscription>,
) -> Result<Option<Arc<str>>, Error> {
    principal.require(WRITE_ROLE)?;
    let Some(existing) = existing else {
        changes::check_capacity(app, &principal.tenant)?;
        // Like the other items of a site file, the subscription outlasts its author, unless that user may not read everything.
        let sees_all = EntityVisibility::for_principal(principal) == EntityVisibility::All;
        return Ok((!sees_all).then(|| principal.user.clone()));
    };
    validation::subscriber_after_change(app, Some(principal), &existing.settings()).await
}

/// Resolves `@context`, and returns what the gateway must host for it.
async fn parse_context(
    app: &NgsiApp,
    tenant: &Tenant,
    json: Value,
    old: Option<&SubscriptionSettings>,
) -> Result<(Arc<JsonLdContext>, Option<InlineContext>), Error> {
    let mut context = resolve_context(app, tenant, &json, CONTEXT).await?;
    // Keep the URL that the subscription's receiver already knows.
    if let Some(old) = old
        && context.url.is_empty()
        && is_hosted(app, tenant, &old.context)
        && old.context.terms() == context.terms()
    {
        return Ok((old.context.clone(), None));
    }
    let inline_context = validation::assign_context_url(&mut context, json, &own_base_url(app))?;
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

/// The gateway's URL, where no request tells under which name clients reach it.
fn own_base_url(app: &NgsiApp) -> String {
    let http = &app.config.http;
    if let Some(url) = &http.public_url {
        return url.trim_end_matches('/').to_owned();
    }
    match http.addr {
        ListenAddr::At(address) if !address.ip().is_unspecified() => format!("http://{address}"),
        ListenAddr::At(address) => format!("http://localhost:{}", address.port()),
        ListenAddr::Off => "http://localhost".to_owned(),
    }
}

/// Replaces the masked plugins in the rendered field `tidegate` with those of `extension`.
fn with_plugin_secrets(mut rendered: Value, extension: &SubscriptionExtension) -> Value {
    let plugins = [
        ("filters", serde_json::to_value(&extension.filters)),
        ("transforms", serde_json::to_value(&extension.transforms)),
        ("metadata", serde_json::to_value(&extension.metadata)),
    ];
    for (name, unmasked) in plugins {
        if let Some(masked) = rendered.get_mut(name) {
            *masked = unmasked.unwrap_or_default();
        }
    }
    rendered
}
