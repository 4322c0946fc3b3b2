//! HTTP handlers for `/ngsi-ld/v1/subscriptions`.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::header::LOCATION;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Map, Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::random::random;
use tidegate_base::time::timestamps;
use tidegate_server::http::request::PathParams;

use super::changes::{self, PreparedSubscription};
use super::spec::{normalize_fields, translate_fields};
use super::{NgsiSubscription, PATH, SubscriptionSettings, secrets, unsupported, validation};
use crate::context::JsonLdContext;
use crate::entities::handlers::resource_location;
use crate::entities::listing::EntityPageRequest;
use crate::entities::query_parameters::QueryParameters;
use crate::entity_model::NULL;
use crate::error::Error;
use crate::names::is_uri;
use crate::query::q_language::ValueQuery;
use crate::request::{JsonLdBody, NgsiCaller, context_from_headers, negotiate_media_type, ok_response};
use crate::subscriptions::endpoint::MediaType;
use crate::{NgsiApp, NgsiAppExtractor};

/// POST: creates a subscription.
pub(crate) async fn create(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    QueryParameters::parse(&parts.uri, &["local"])?;
    let document = JsonLdBody::read(&app, &caller, &parts.headers, body).await?;
    let mut fields = normalize_fields(parse_object(&document)?);
    let id = match fields.remove("id") {
        None => format!("urn:ngsi-ld:Subscription:{:032x}", u128::from_be_bytes(random())),
        Some(Value::String(id)) if is_uri(&id) => id,
        Some(_) => return Err(validation::invalid_id().into()),
    };
    let extension = validation::parse_extension(&app, &document.text, None)?;
    fields.remove("tidegate");
    secrets::keep_secrets(&mut fields, &Map::new())?;
    let mut context = document.context;
    let inline_context = validation::assign_context_url(&mut context, document.context_json, &caller.base_url)?;
    let subscriber = caller.principal.as_ref().map(|principal| principal.user.clone());
    let settings = validation::parse_settings(&app, &caller.tenant, fields, context, subscriber).await?;
    unsupported::check(&settings.fields)?;
    validation::check_not_expired(&app, &settings)?;
    validation::check_endpoint(&app, &settings)?;
    let location = resource_location(PATH, &id);
    let prepared = PreparedSubscription { tenant: caller.tenant.clone(), id, settings, extension, inline_context };
    changes::create(&app, prepared).await?;
    Ok(caller.response((StatusCode::CREATED, [(LOCATION, location)])))
}

/// GET: lists one page of subscriptions.
pub(crate) async fn list(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let accept = negotiate_media_type(&headers, false)?;
    let context = context_from_headers(&app, &caller, &headers).await?;
    let parameters =
        QueryParameters::parse(&uri, &[&QueryParameters::PAGING[..], &["options", "local", "sysAttrs"]].concat())?;
    // filip sends `options=count`, which comes from NGSI-v2.
    let with_system_times = wants_system_attributes(&parameters, &["sysAttrs", "count"])?;
    let page @ EntityPageRequest { offset, limit, .. } = parameters.page()?;
    let subscriptions = app.subscriptions.list(caller.existing_tenant(&app)?);
    let rendered = subscriptions.iter().skip(offset).take(limit);
    let rendered: Vec<_> = rendered
        .map(|subscription| render(&app, &caller, subscription, &context, accept, with_system_times).to_string())
        .collect();
    let mut response = ok_response(accept, &context, format!("[{}]", rendered.join(",")));
    let page = EntityPageRequest { with_count: page.with_count || parameters.has_option("count"), ..page };
    parameters.add_paging_headers(PATH, page, subscriptions.len(), response.headers_mut());
    apply_preference(&headers, response.headers_mut());
    Ok(caller.response(response))
}

/// GET: returns one subscription.
pub(crate) async fn get(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let accept = negotiate_media_type(&headers, false)?;
    let context = context_from_headers(&app, &caller, &headers).await?;
    let with_system_times =
        wants_system_attributes(&QueryParameters::parse(&uri, &["options", "local", "sysAttrs"])?, &["sysAttrs"])?;
    let subscription = find_or_404(&app, &caller, &id)?;
    let body = render(&app, &caller, &subscription, &context, accept, with_system_times).to_string();
    let mut response = ok_response(accept, &context, body);
    apply_preference(&headers, response.headers_mut());
    Ok(caller.response(response))
}

/// Checks the parameters of a GET; returns whether they ask for `createdAt`.
fn wants_system_attributes(parameters: &QueryParameters<'_>, options: &[&str]) -> Result<bool, Error> {
    parameters.check_options(options)?;
    Ok(parameters.flag("sysAttrs")? || parameters.has_option("sysAttrs"))
}

/// Confirms a client's preference for an NGSI-LD version (`Prefer`, RFC 7240). Subscriptions look the same in all
/// versions, so no conversion is needed.
fn apply_preference(request_headers: &HeaderMap, response: &mut HeaderMap) {
    let values = request_headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
    let version = values.flat_map(|value| value.split(',')).find_map(|preference| {
        let (name, version) = preference.split(';').next()?.split_once('=')?;
        name.trim().eq_ignore_ascii_case("ngsi-ld").then(|| version.trim().trim_matches('"'))
    });
    if let Some(applied) = version.and_then(|version| format!("ngsi-ld={version}").parse().ok()) {
        response.insert("preference-applied", applied);
    }
}

/// PATCH: replaces each given field as a whole.
pub(crate) async fn update(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    QueryParameters::parse(&parts.uri, &["local"])?;
    let document = JsonLdBody::read(&app, &caller, &parts.headers, body).await?;
    let mut patch = normalize_fields(parse_object(&document)?);
    let _guard = app.subscription_lock.lock().await;
    let subscription = find_or_404(&app, &caller, &id)?;
    if patch.remove("id").is_some_and(|new_id| new_id != *id) {
        return Err(Error::bad_request("id: cannot be changed"));
    }
    let extension = match patch.remove("tidegate") {
        Some(_) => Some(validation::parse_extension(&app, &document.text, Some(&subscription))?),
        None => None,
    };
    let old = subscription.settings();
    let subscriber = validation::subscriber_after_change(&app, caller.principal.as_ref(), &old).await?;
    secrets::keep_secrets(&mut patch, &old.fields)?;
    check_query(&mut patch, &document.context, &old)?;
    let changes_expiry = patch.contains_key("expiresAt");
    let mut fields = old.fields.clone();
    for (name, value) in translate_fields(&patch, &document.context, &old.context) {
        if value.is_null() || value == NULL {
            fields.remove(&name);
        } else {
            fields.insert(name, value);
        }
    }
    let settings = validation::parse_settings(&app, &caller.tenant, fields, old.context.clone(), subscriber).await?;
    unsupported::check_changes(&old.fields, &settings.fields)?;
    if changes_expiry {
        validation::check_not_expired(&app, &settings)?;
    }
    validation::check_endpoint(&app, &settings)?;
    changes::replace(&app, &subscription, settings, extension).await?;
    Ok(caller.response(StatusCode::NO_CONTENT))
}

/// DELETE: deletes a subscription and its undelivered notifications.
pub(crate) async fn delete(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    QueryParameters::parse(&uri, &["local"])?;
    let _guard = app.subscription_lock.lock().await;
    let subscription = find_or_404(&app, &caller, &id)?;
    changes::delete(&app, &subscription).await?;
    Ok(caller.response(StatusCode::NO_CONTENT))
}

/// Keeps the stored `q` if the client sends back what a GET returned. Rejects a `q` that cannot be expressed in the
/// subscription's context.
fn check_query(
    patch: &mut Map<String, Value>,
    context: &Arc<JsonLdContext>,
    old: &SubscriptionSettings,
) -> Result<(), Error> {
    if patch.get("q") == translate_fields(&old.fields, &old.context, context).get("q") {
        patch.remove("q");
    }
    match patch.get("q").and_then(Value::as_str) {
        Some(query) if ValueQuery::translate(query, context, &old.context).is_none() => {
            let subscription_context = old.context.reference();
            Err(Error::bad_request(format!(
                "q: has a path for which the context of the subscription has no terms: {subscription_context}"
            )))
        }
        _ => Ok(()),
    }
}

fn find_or_404(app: &NgsiApp, caller: &NgsiCaller, id: &str) -> Result<Arc<NgsiSubscription>, Error> {
    if !is_uri(id) {
        return Err(Error::bad_request(format!("id: '{id}' is not a URI")));
    }
    let subscription = app.subscriptions.get(caller.existing_tenant(app)?, id);
    subscription.ok_or_else(|| changes::not_found(id))
}

fn parse_object(document: &JsonLdBody) -> Result<Map<String, Value>, Error> {
    serde_json::from_slice(&document.text).map_err(|error| InvalidInput::unreadable("", error.to_string()).into())
}

/// Renders a subscription for a response, in the terms of `context`.
fn render(
    app: &NgsiApp,
    caller: &NgsiCaller,
    subscription: &NgsiSubscription,
    context: &Arc<JsonLdContext>,
    accept: MediaType,
    with_system_times: bool,
) -> Value {
    let settings = subscription.settings();
    let mut rendered = translate_fields(&settings.fields, &settings.context, context);
    rendered.insert("id".to_owned(), json!(subscription.id));
    let status = match &settings.spec {
        spec if spec.is_expired(&app.clock) => "expired",
        spec if spec.is_active => "active",
        _ => "paused",
    };
    rendered.insert("status".to_owned(), status.into());
    if settings.spec.interval.is_none() {
        rendered.entry("notificationTrigger").or_insert_with(|| json!(["attributeCreated", "attributeUpdated"]));
    }
    rendered.insert("jsonldContext".to_owned(), settings.notification_context.reference().into());
    if let Some(Value::Object(notification)) = rendered.get_mut("notification") {
        subscription.status().write_fields(notification);
    }
    secrets::mask_secrets(&mut rendered);
    let route = app.routes.get(&subscription.topic.tenant, subscription.row_id);
    if let Some(extension) = route.as_ref().and_then(|route| route.extension.to_json()) {
        rendered.insert("tidegate".to_owned(), serde_json::to_value(extension).unwrap_or_default());
    }
    if !caller.may_write() {
        secrets::mask_for_reader(&mut rendered);
    }
    if with_system_times {
        rendered.insert("createdAt".to_owned(), timestamps::format_ms(subscription.created_ms).into());
    }
    if accept == MediaType::JsonLd {
        rendered.insert("@context".to_owned(), context.reference().into());
    }
    Value::Object(rendered)
}
