//! Runs a rule by hand, and lists the rules that have a button.
//!
//! Neither needs a role for rules, so that a household can use its scenes. The rights for the rule's actions decide,
//! and a user who can neither read nor run a rule does not learn that it exists.

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_rules::runtime::RuleRun;
use tidegate_rules::spec::{Rule, Write};
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::PathParams;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::device_checks::{DeviceChecks, Finding, PlannedCommands};
use super::handlers::{may_run, rule_name};
use super::{ROLE, RULES_PATH, TAG};

const MAX_SCENES: usize = 100;

#[derive(Serialize, JsonSchema)]
struct SceneList {
    scenes: Vec<Scene>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Scene {
    /// The name of the rule.
    name: String,
    /// What people call it.
    #[serde(skip_serializing_if = "Option::is_none")]
    label: Option<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(format!("{RULES_PATH}/{{name}}/run")).parameter(rule_name).post(
            Access::AnyUser,
            run,
            describe_run,
        ),
        HttpRoute::new("/tidegate/v1/scenes").get(Access::AnyUser, list, describe_list),
    ]
}

fn describe_list() -> Operation {
    let description = format!("The first {MAX_SCENES}, by name.");
    Operation::new(TAG, "List the pinned rules that the caller can run").response(
        200,
        &description,
        schema::<SceneList>(),
    )
}

async fn list(State(app): GatewayExtractor, caller: Caller) -> Response {
    let principal = &caller.principal;
    let rules = app.rules.compiled(&principal.tenant);
    let shown = rules.iter().filter(|rule| rule.is_pinned && may_run(&app, principal, rule)).take(MAX_SCENES);
    let scenes = shown.map(|rule| Scene { name: rule.name.to_string(), label: rule.label.clone() });
    ok(&SceneList { scenes: scenes.collect() })
}

fn describe_run() -> Operation {
    Operation::new(TAG, "Run a rule once")
        .description("Needs the rights to read the rule's values and to do its actions. After a 422, nothing was done.")
        .response(202, "The rule has fired.", schema::<RuleRun>())
        .errors(&[403, 404, 422, 507])
}

async fn run(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let not_found = || ApiError::not_found("rule", "There is no such rule that you may run.");
    let rule = app.rules.get_compiled(&principal.tenant, &name).ok_or_else(not_found)?;
    if let Err(denial) = gate::check_use(&app, principal, &rule.powers()) {
        return Err(if Access::ConfigReader(ROLE).check(&caller.principal).is_ok() { denial } else { not_found() });
    }
    check_new_devices(&app, principal, &rule).await?;
    let run = app.rules.run(principal, &rule).await?;
    Ok((StatusCode::ACCEPTED, ok(&run)).into_response())
}

/// A `store` creates its device, which needs a further right.
async fn check_new_devices(app: &Gateway, principal: &Principal, rule: &Rule) -> Result<(), ApiError> {
    let planned = PlannedCommands::default();
    for (field, write) in rule.writes() {
        if let Write::Store(target) = write
            && let Some(Finding::Error(reason)) =
                DeviceChecks::new(app, principal, &planned).check_store(target).await?
        {
            return Err(Problem::new(ProblemKind::Forbidden, format!("The rule was not run. {field}: {reason}")).into());
        }
    }
    Ok(())
}
