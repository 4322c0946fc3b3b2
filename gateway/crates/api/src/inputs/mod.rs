//! `/tidegate/v1/inputs`: the inputs of the caller's tenant. `api::plugins` has the routes for explain and canaries.

pub mod discovery;
pub mod drivers;
pub mod handlers;
pub mod input_json;
pub mod raw_json;
pub mod serial_ports;
pub mod status_json;

use std::sync::Arc;

use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_input::Input;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::openapi::Parameter;

/// The path of the list of inputs.
pub const INPUTS_PATH: &str = "/tidegate/v1/inputs";
pub(crate) const TAG: &str = "Inputs";
const ROLE: Role = Role::TidegateInputAdmin;

/// Describes the placeholder `{name}` in the routes of an input.
pub(crate) fn input_name() -> Parameter {
    Parameter::path("name", "The name of an input: 1 to 64 letters, digits, `-` and `_`.")
}

/// Looks up an input in the caller's tenant.
pub(crate) fn find_input(app: &Gateway, caller: &Caller, name: &str) -> Result<Arc<Input>, ApiError> {
    app.inputs.get(&caller.principal.tenant, name).ok_or_else(no_such_input)
}

/// Also checks that the caller may change the input, which discarding or retrying its data needs too.
pub(crate) async fn find_input_to_change(app: &Gateway, caller: &Caller, name: &str) -> Result<Arc<Input>, ApiError> {
    let input = find_input(app, caller, name)?;
    input.check_rights(&caller.principal).await?;
    Ok(input)
}

fn no_such_input() -> ApiError {
    ApiError::not_found("input", "There is no such input. `tidegate input list` lists them.")
}
