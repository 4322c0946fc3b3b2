//! `/tidegate/v1/script-trials`: tries a script that has not been uploaded, so that an editor can show results while
//! its user types. Nothing is stored, compiled to machine code or cached.

use axum::extract::{Request, State};
use axum::response::Response;
use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_core::error::ApiError;
use tidegate_engine::plugin_registry::script_world;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_plugin::{MAX_SCRIPT_BYTES, Plugin, PluginError, PluginFault, ScriptPosition, World};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::{json_limits, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::TAG;
use super::handlers::parse_world;
use super::trial::{NewTrial, TrialReport, TrialSpec, acquire_permit, reject_unknown_fields, run_trials};

/// A script, with the settings and messages to try it on.
// Only describes the request, which `try_script` reads field by field.
#[derive(Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewScriptTrial {
    /// The JavaScript, at most 256 KiB.
    #[schemars(length(max = MAX_SCRIPT_BYTES))]
    script: String,
    /// The kind of plugin. Defaults to the kind that the script's function names imply, as for an upload.
    #[schemars(extend("enum" = ["filter", "transform", "decoder", "processor", "driver", null]))]
    world: Option<String>,
    #[serde(flatten)]
    trial: NewTrial,
}

// Both have the status 200, because a failure to start is an ordinary result of trying an unfinished script.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum ScriptTrialResult {
    Started(Box<TrialReport>),
    Failed(FailedScriptTrial),
}

/// The response for a script that cannot start.
#[derive(Serialize, JsonSchema)]
struct FailedScriptTrial {
    world: World,
    error: StartError,
}

/// Why the script cannot start. It has a position if the error names one.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct StartError {
    /// The field of the request that has to change.
    #[schemars(extend("enum" = ["script", "settings"]))]
    field: &'static str,
    reason: String,
    #[serde(flatten)]
    position: Option<ScriptPosition>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/script-trials")
            .post(Access::Role(Role::TidegatePluginAdmin), try_script, describe_try_script)
            .stateless(),
    ]
}

fn describe_try_script() -> Operation {
    Operation::new(TAG, "Test a script without uploading it")
        .description(
            "Runs JavaScript on messages like the test of a plugin version, with the same inputs, roles and limits. \
             Nothing is stored or cached, and the script's log lines are only in the response. A script that cannot \
             start, for example because of a syntax error, gives 200 with `error`.",
        )
        .body(schema::<NewScriptTrial>())
        .response(200, "The outcome for each message, or why the script cannot start.", schema::<ScriptTrialResult>())
        .errors(&[404])
}

async fn try_script(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = read_request_body(&app, request, app.bulk_limit()).await?;
    let _permit = acquire_permit(&app, tenant)?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    reject_unknown_fields(&fields.without(&["script", "world"]))?;
    let text = |name| fields.get(name).map(|raw| json::string(raw, name)).transpose();
    let script = text("script")?.ok_or_else(|| InvalidInput::new("script", "is required: the JavaScript to try"))?;
    if script.len() > MAX_SCRIPT_BYTES {
        return Err(InvalidInput::new("script", format!("is longer than {MAX_SCRIPT_BYTES} bytes")).into());
    }
    let world = script_world(text("world")?.as_deref().map(parse_world).transpose()?, script.as_bytes())?;
    let spec = TrialSpec::load(&app, &caller, &fields, world).await?;
    let plugin = app.plugins.load_draft(tenant, world, &script).await?;
    let result = match run_trials(&app, &caller.principal, &plugin, spec).await {
        Ok(report) => ScriptTrialResult::Started(Box::new(report)),
        Err(error) => {
            let (field, reason) = find_cause(&app, plugin, error).await?;
            let error = StartError { field, position: ScriptPosition::from_error(&reason, &script), reason };
            ScriptTrialResult::Failed(FailedScriptTrial { world, error })
        }
    };
    Ok(ok(&result))
}

/// Returns the field that kept a script from starting, and the reason. The runner reports errors in the script and in
/// the settings alike, so the script is started again without settings.
async fn find_cause(app: &Gateway, plugin: Plugin, error: PluginError) -> Result<(&'static str, String), PluginError> {
    match error {
        PluginError::Settings(reason) => match app.plugins.check_script(plugin).await {
            Ok(_) => Ok(("settings", reason.into())),
            Err(PluginError::Component { reason, .. }) => Ok(("script", reason)),
            Err(error) => Err(error),
        },
        PluginError::Fault { fault, .. } if fault != PluginFault::Stopped => {
            Ok(("script", format!("{fault} while the script was started")))
        }
        error => Err(error),
    }
}
