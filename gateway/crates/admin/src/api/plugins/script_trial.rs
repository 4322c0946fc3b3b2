//! `/tidegate/v1/script-trials`: tries a script that has not been uploaded, so that an editor can show results while
//! its user types. Nothing is stored, compiled to machine code or cached.

use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing;
use hyper::http::request::Parts;
use serde::Serialize;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_core::error::ApiError;
use tidegate_engine::plugin_registry::script_world;
use tidegate_plugin::{MAX_SCRIPT_BYTES, Plugin, PluginError, PluginFault, ScriptPosition};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::{json_limits, read_body};
use tidegate_server::http::routes::route;

use super::handlers::parse_world;
use super::trial::{TrialSpec, acquire_permit, reject_unknown_fields, report_response, run_trials};
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

/// The response for a script that cannot start. It has the status 200, because that is an ordinary result of trying an
/// unfinished script.
#[derive(Serialize)]
struct FailedTrial {
    world: &'static str,
    error: StartError,
}

#[derive(Serialize)]
struct StartError {
    /// The field of the request that has to change: `script` or `settings`.
    field: &'static str,
    reason: String,
    #[serde(flatten)]
    position: Option<ScriptPosition>,
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/script-trials", "POST", routing::post(try_script)).stateless()]
}

/// POST `{"script","world"}`, together with the fields of any other trial.
pub(crate) async fn try_script(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::TidegatePluginAdmin)?.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.bulk_limit()).await?;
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
    match run_trials(&app, tenant, &plugin, spec).await {
        Ok(report) => Ok(report_response(&report)),
        Err(error) => {
            let (field, reason) = find_cause(&app, plugin, error).await?;
            let error = StartError { field, position: ScriptPosition::from_error(&reason, &script), reason };
            Ok(report_response(&FailedTrial { world: world.name(), error }))
        }
    }
}

/// Returns the field that kept a script from starting, and the reason. The runner reports errors in the script and in
/// the settings alike, so the script is started again without settings.
async fn find_cause(
    app: &AdminState,
    plugin: Plugin,
    error: PluginError,
) -> Result<(&'static str, String), PluginError> {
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
