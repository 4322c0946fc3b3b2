//! The handlers for rules, and for the site's time zone and location.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing;
use hyper::header::{CONTENT_TYPE, HeaderName, LOCATION};
use hyper::{StatusCode, Uri};
use serde::Serialize;
use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_core::paging::PageRequest;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_plugin::World;
use tidegate_rules::runtime::RuleStatus;
use tidegate_rules::spec::RuleSpec;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::routes::route;

use super::validation::{
    Candidate, PlannedCommands, RuleValidator, check_location, is_changed, parse_rule, parse_settings,
};
use super::{RESPONSE_FIELDS, ROLE, RULES_PATH, no_such_rule};
use crate::api::support::pagination::{page_response, paginate, raw_json};
use crate::api::support::read_only::visible_json;
use crate::api::support::request_body::read_object;
use crate::routes::AdminRoute;
use crate::site::field_errors::{DocumentError, FieldError, FieldErrors, SitePath};
use crate::{AdminState, AdminStateExtractor};

const JSON: [(HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];

/// A rule in a response. It is never built as a tree, which would change the digits in a plugin's settings.
#[derive(Serialize)]
struct RuleJson<'a> {
    name: &'a str,
    #[serde(rename = "self")]
    url: String,
    #[serde(flatten)]
    spec: &'a RuleSpec,
    status: RuleStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<FieldError>>,
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route(RULES_PATH, "GET", routing::get(list)),
        route("/tidegate/v1/rules/{name}", "GET, PUT, DELETE", routing::get(get).put(put).delete(delete)),
        route(super::SITE_SETTINGS_PATH, "GET, PUT", routing::get(get_settings).put(put_settings)),
    ]
}

fn to_text(caller: &Caller, value: &impl Serialize) -> String {
    visible_json(&caller.principal, ROLE, value)
}

fn rule_url(caller: &Caller, name: &str) -> String {
    format!("{}{RULES_PATH}/{name}", caller.base_url)
}

/// GET: lists a page of rules, sorted by name.
pub(crate) async fn list(State(app): AdminStateExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.require_read(ROLE)?.tenant;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let mut rules = app.rules.list(tenant);
    if parse_flag(&query, "problems")? {
        let problems = app.rules.problems(Some(tenant)).await.into_iter();
        let names: BTreeSet<_> = problems.map(|(_, name, _)| name).collect();
        rules.retain(|(name, _)| names.contains(&**name));
    }
    if let Some(search) = parameter(&query, "search").filter(|search| !search.is_empty()).map(str::to_lowercase) {
        rules.retain(|(name, spec)| format!("{name} {}", to_text(&caller, &**spec)).to_lowercase().contains(&search));
    }
    let names: Vec<_> = paginate(&rules, page).map(|(name, _)| name.clone()).collect();
    let statuses = app.rules.summaries(tenant, &names).await;
    let rendered = paginate(&rules, page).zip(statuses).filter_map(|((name, spec), status)| {
        Some(to_text(&caller, &RuleJson { name, url: rule_url(&caller, name), spec, status: status?, warnings: None }))
    });
    let url = format!("{}{RULES_PATH}", caller.base_url);
    Ok(page_response(&url, &query, "rules", page, rules.len(), rendered.map(raw_json)))
}

/// GET `/{name}`.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    caller.require_read(ROLE)?;
    rule_response(&app, &caller, &name, None).await
}

async fn rule_response(
    app: &AdminState,
    caller: &Caller,
    name: &str,
    warnings: Option<Vec<FieldError>>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let spec = app.rules.get(tenant, name).ok_or_else(no_such_rule)?;
    // Instances and firings show the values of devices.
    let status = if caller.principal.allows(Role::MeasurementRead) {
        app.rules.status(tenant, name).await?
    } else {
        app.rules.summaries(tenant, &[name.into()]).await.pop().flatten()
    };
    let status = status.ok_or_else(no_such_rule)?;
    Ok((JSON, to_text(caller, &RuleJson { name, url: rule_url(caller, name), spec: &spec, status, warnings }))
        .into_response())
}

/// PUT `/{name}`: creates or replaces a rule, or with `dryRun=true` only checks it.
pub(crate) async fn put(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, DocumentError> {
    let principal = caller.require(ROLE)?;
    let query = query(request.uri());
    reject_unknown_parameters(&query, &["dryRun"])?;
    let dry_run = parse_flag(&query, "dryRun")?;
    let text = read_object(&app, request, &RESPONSE_FIELDS).await?;
    let (spec, rule) = parse_rule(&name, &text).map_err(DocumentError::invalid)?;
    let _site_guard = app.site_locks.lock(principal.tenant.clone()).await;
    let stored = app.rules.get(&principal.tenant, &name);
    let candidate = Candidate { path: SitePath::default(), rule, is_changed: is_changed(stored.as_deref(), &spec) };
    let warnings = validate(&app, principal, candidate).await?;
    if dry_run {
        return Ok(ok(&json!({"warnings": warnings})));
    }
    app.rules.apply(principal, vec![(name.clone(), spec)], Vec::new()).await?;
    let response = rule_response(&app, &caller, &name, Some(warnings)).await?;
    if stored.is_some() {
        return Ok(response);
    }
    Ok((StatusCode::CREATED, [(LOCATION, rule_url(&caller, &name))], response).into_response())
}

/// Returns the warnings.
async fn validate(
    app: &AdminState,
    principal: &Principal,
    candidate: Candidate,
) -> Result<Vec<FieldError>, DocumentError> {
    let tenant = &principal.tenant;
    if let Some(plugin) = candidate.rule.plugin.as_ref().filter(|_| candidate.is_changed) {
        let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Strict };
        loader.check(World::Rule, plugin, None, "plugin").await?;
    }
    let calendar = &app.rules.calendar(tenant);
    let running = app.rules.compiled(tenant);
    let kept: Vec<_> = running.iter().map(Arc::as_ref).filter(|rule| rule.name != candidate.rule.name).collect();
    let mut errors = FieldErrors::default();
    let mut warnings = FieldErrors::default();
    let mut validator = RuleValidator { app, principal, calendar, errors: &mut errors, warnings: &mut warnings };
    validator.check_for_storing(&[candidate], &kept, &PlannedCommands::default()).await?;
    errors.into_result()?;
    Ok(warnings.into_vec())
}

/// DELETE `/{name}`.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let principal = caller.require(ROLE)?;
    let _site_guard = app.site_locks.lock(principal.tenant.clone()).await;
    app.rules.get(&principal.tenant, &name).ok_or_else(no_such_rule)?;
    app.rules.apply(principal, Vec::new(), vec![name]).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// GET `/site/settings`.
pub(crate) async fn get_settings(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    let settings = app.rules.site_settings(&caller.require_read(ROLE)?.tenant);
    Ok(ok(&json!(settings)))
}

/// PUT `/site/settings`: replaces the time zone and the location.
pub(crate) async fn put_settings(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let (settings, calendar) = parse_settings(&read_object(&app, request, &[]).await?)?;
    let _site_guard = app.site_locks.lock(tenant.clone()).await;
    check_location(&calendar, app.rules.compiled(tenant).iter().map(Arc::as_ref))?;
    app.rules.set_site_settings(tenant, settings.clone()).await?;
    Ok(ok(&json!(settings)))
}
