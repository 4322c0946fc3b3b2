//! The handlers for rules, and for the site's time zone and location.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_engine::audit;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::site_file::field_errors::{DocumentError, DocumentPath, FieldError, FieldErrors};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_plugin::World;
use tidegate_rules::runtime::{RuleEdit, RuleStatus};
use tidegate_rules::spec::{Rule, RuleSpec, SafeState};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok, ok_serialized};
use tidegate_server::http::openapi::{Operation, Parameter, component, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::range_checks::ValueRanges;
use super::units::UnitResolver;
use super::validation::{
    Candidate, PlannedCommands, RuleValidator, check_location, is_changed, parse_edit, parse_settings,
};
use super::{RESPONSE_FIELDS, ROLE, RULES_PATH, SITE_SETTINGS_PATH, TAG, no_such_rule, with_field_errors};
use crate::manual_changes::prepare_manual_change;
use crate::support::pagination::{ListRequest, paginate, raw_json};
use crate::support::read_only::{hide_unreadable_problem, visible_rule_json};
use crate::support::request_body::read_object;

/// A rule's definition and its status.
// An administrator's response is never built as a tree, which would change the digits in a plugin's settings.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Rule", extend("allOf" = [component("NewRule")]))]
pub struct RuleResponse {
    /// The name of the rule.
    pub name: String,
    #[serde(rename = "self")]
    url: String,
    /// A client does not read it into this type, which would refuse the fields of a newer gateway.
    #[serde(flatten, skip_deserializing)]
    #[schemars(skip)]
    spec: Option<RuleSpec>,
    /// The state, timers and firings.
    pub status: RuleStatus,
    /// Only in the response to a PUT.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<FieldError>>,
}

/// The result of checking a valid rule.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RuleWarnings {
    /// What is valid, but probably a mistake.
    pub warnings: Vec<FieldError>,
    /// What the rule would treat as safe.
    #[serde(skip_serializing_if = "Option::is_none")]
    safe: Option<SafeState>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum PutRuleResponse {
    Replaced(Box<RuleResponse>),
    Checked(RuleWarnings),
}

/// The part of the site's settings that clients read. Unlike `SiteSettings`, it accepts unknown fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteTimeZone {
    time_zone: Option<String>,
    default_time_zone: Option<String>,
}

impl SiteTimeZone {
    /// The IANA name of the zone that applies. `None` stands for UTC.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.time_zone.as_deref().or(self.default_time_zone.as_deref())
    }
}

impl RuleResponse {
    fn new(app: &Gateway, caller: &Caller, name: &str, spec: &RuleSpec, mut status: RuleStatus) -> Self {
        hide_unreadable_problem(app, &caller.principal, spec, &mut status);
        let rule = app.rules.get_compiled(&caller.principal.tenant, name);
        status.runnable = rule.is_some_and(|rule| may_run(app, &caller.principal, &rule));
        let url = format!("{}{RULES_PATH}/{name}", caller.base_url);
        Self { name: name.to_owned(), url, spec: Some(masked(spec)), status, warnings: None }
    }
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(RULES_PATH).get(Access::ConfigReader(ROLE), list, describe_list),
        HttpRoute::new(format!("{RULES_PATH}/{{name}}"))
            .parameter(rule_name)
            .get(Access::ConfigReader(ROLE), get, describe_get)
            .put(Access::Role(ROLE), put, describe_put)
            .delete(Access::Role(ROLE), delete, describe_delete),
        HttpRoute::new(SITE_SETTINGS_PATH).get(Access::ConfigReader(ROLE), get_settings, describe_get_settings).put(
            Access::Role(ROLE),
            put_settings,
            describe_put_settings,
        ),
    ]
}

pub(super) fn rule_name() -> Parameter {
    let name = json!({"type": "string", "pattern": "^[A-Za-z0-9_-]{1,64}$"});
    Parameter::path("name", "The name of the rule.").schema(name)
}

fn masked(spec: &RuleSpec) -> RuleSpec {
    let mut shown = spec.clone();
    shown.plugin = spec.plugin.as_ref().map(PluginRef::masked);
    shown
}

fn to_text(caller: &Caller, value: &impl Serialize) -> String {
    visible_rule_json(&caller.principal, ROLE, value)
}

/// Whether the rule can be run by hand, and by this user.
pub(super) fn may_run(app: &Gateway, user: &Principal, rule: &Rule) -> bool {
    rule.enabled && rule.run_obstacle().is_none() && gate::check_use(app, user, &rule.powers()).is_ok()
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the rules, sorted by name")
        .description("The list leaves out `status.instances` and `status.firings`.")
        .parameter(Parameter::query("search", "Text in the name or definition, in any case."))
        .parameter(Parameter::flag("problems", "Lists only the rules that have a problem."))
        .page("One page of results.", "RulePage", "rules", schema::<RuleResponse>())
}

async fn list(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let list = ListRequest::parse(&caller, &uri)?;
    let mut rules = app.rules.list(tenant);
    if parse_flag(&list.query, "problems")? {
        let problems = app.rules.problems(Some(tenant)).await.into_iter();
        let names: BTreeSet<_> = problems.map(|(_, name, _)| name).collect();
        rules.retain(|(name, _)| names.contains(&**name));
    }
    if let Some(search) = parameter(&list.query, "search").filter(|search| !search.is_empty()).map(str::to_lowercase) {
        rules.retain(|(name, spec)| {
            format!("{name} {}", to_text(&caller, &masked(spec))).to_lowercase().contains(&search)
        });
    }
    let names: Vec<_> = paginate(&rules, list.page).map(|(name, _)| name.clone()).collect();
    let statuses = app.rules.summaries(tenant, &names).await;
    let rendered = paginate(&rules, list.page).zip(statuses).filter_map(|((name, spec), status)| {
        Some(to_text(&caller, &RuleResponse::new(&app, &caller, name, spec, status?)))
    });
    Ok(list.respond("rules", rules.len(), rendered.map(raw_json)))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a rule with its state and last firings")
        .description("Instances and firings also need `ROLE_MEASUREMENT_READ`.")
        .response(200, "The rule.", schema::<RuleResponse>())
        .errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let rule = find(&app, &caller, &name).await?;
    Ok(ok_serialized(to_text(&caller, &rule).into_bytes()))
}

async fn find(app: &Gateway, caller: &Caller, name: &str) -> Result<RuleResponse, ApiError> {
    let tenant = &caller.principal.tenant;
    let spec = app.rules.get(tenant, name).ok_or_else(no_such_rule)?;
    // Instances and firings show the values of devices.
    let status = if caller.principal.allows(Role::MeasurementRead) {
        app.rules.status(tenant, name).await?
    } else {
        app.rules.summaries(tenant, &[name.into()]).await.pop().flatten()
    };
    let status = status.ok_or_else(no_such_rule)?;
    Ok(RuleResponse::new(app, caller, name, &spec, status))
}

fn describe_put() -> Operation {
    with_field_errors(Operation::new(TAG, "Create or replace a rule"))
        .description("Also needs the rights to read the values and do the actions of both the old and the new rule.")
        .parameter(Parameter::flag("dryRun", "Only checks the rule, and returns its warnings and safe state."))
        .body(component("NewRule"))
        .response(200, "The rule was replaced, or only checked.", schema::<PutRuleResponse>())
        .response(201, "The rule was created.", schema::<RuleResponse>())
        .location_header()
        .errors(&[507])
}

async fn put(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, DocumentError> {
    let principal = &caller.principal;
    let query = query(request.uri());
    reject_unknown_parameters(&query, &["dryRun"])?;
    let dry_run = parse_flag(&query, "dryRun")?;
    let text = read_object(&app, request, &RESPONSE_FIELDS).await?;
    let _setup_guard = app.setup_locks.lock(principal.tenant.clone()).await;
    let stored = app.rules.get(&principal.tenant, &name);
    let (mut spec, mut rule) = parse_edit(&name, &text, stored.as_deref()).map_err(DocumentError::invalid)?;
    let completed = UnitResolver::for_request(&app, &principal.tenant).complete(&mut spec, &mut rule).await?;
    completed.map_err(DocumentError::invalid)?;
    let safe = rule.safe_state();
    let candidate = Candidate { path: DocumentPath::default(), rule, is_changed: is_changed(stored.as_deref(), &spec) };
    if stored.as_deref() != Some(&spec) {
        app.rules.check_rights(principal, &name, Some(&candidate.rule))?;
    }
    let warnings = validate(&app, principal, candidate).await?;
    if dry_run {
        audit::skip();
        return Ok(ok(&PutRuleResponse::Checked(RuleWarnings { warnings, safe })));
    }
    prepare_manual_change(&app, &principal.tenant, ItemKind::Rule, &name).await?;
    app.rules.edit(principal, RuleEdit { puts: vec![(name.clone(), spec)], ..RuleEdit::default() }).await?;
    let mut rule = find(&app, &caller, &name).await?;
    rule.warnings = Some(warnings);
    if stored.is_some() {
        return Ok(ok(&PutRuleResponse::Replaced(Box::new(rule))));
    }
    Ok(created_at(&rule.url, &rule))
}

/// Returns the warnings.
async fn validate(
    app: &Gateway,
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
    let ranges = ValueRanges::stored(app, tenant);
    let mut units = UnitResolver::for_request(app, tenant);
    validator.check_for_storing(&[candidate], &kept, &PlannedCommands::default(), &ranges, &mut units).await?;
    errors.into_result()?;
    Ok(warnings.into_vec())
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete a rule with its state and timers")
        .description("Also needs the rights to read the rule's values and to do its actions.")
        .empty_response(204, "The rule was deleted.")
        .errors(&[404, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let principal = &caller.principal;
    let _setup_guard = app.setup_locks.lock(principal.tenant.clone()).await;
    app.rules.get(&principal.tenant, &name).ok_or_else(no_such_rule)?;
    app.rules.edit(principal, RuleEdit { deletions: vec![name], ..RuleEdit::default() }).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn describe_get_settings() -> Operation {
    Operation::new(TAG, "Get the site's settings").response(200, "The settings.", component("SiteSettings"))
}

async fn get_settings(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let settings = app.rules.site_settings(&caller.principal.tenant);
    Ok(ok(&settings))
}

fn describe_put_settings() -> Operation {
    Operation::new(TAG, "Replace the site's settings")
        .body(component("SiteSettings"))
        .response(200, "The settings.", component("SiteSettings"))
        .errors(&[507])
}

async fn put_settings(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let text = read_object(&app, request, &[]).await?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let (settings, calendar) = parse_settings(&text, &app.rules.site_settings(tenant))?;
    check_location(&calendar, app.rules.compiled(tenant).iter().map(Arc::as_ref))?;
    app.rules.edit(&caller.principal, RuleEdit { settings: Some(settings.clone()), ..RuleEdit::default() }).await?;
    Ok(ok(&settings))
}
