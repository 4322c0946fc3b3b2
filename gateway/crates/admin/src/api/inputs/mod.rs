//! `/tidegate/v1/inputs`: the inputs of the caller's tenant. `api::plugins` has the routes for explain and canaries.

pub mod discovery;
pub(crate) mod drivers;
pub(crate) mod handlers;
pub mod input_json;
pub(crate) mod metrics;
pub mod raw_json;
pub mod serial_ports;

use std::sync::Arc;

use tidegate_core::error::ApiError;
use tidegate_input::Input;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use crate::AdminState;

pub const INPUTS_PATH: &str = "/tidegate/v1/inputs";
const ROLE: Role = Role::TidegateInputAdmin;

/// Checks that the caller may manage inputs, and looks one up in the caller's tenant.
pub(crate) fn find_input(app: &AdminState, caller: &Caller, name: &str) -> Result<Arc<Input>, ApiError> {
    app.inputs.get(&caller.require(ROLE)?.tenant, name).ok_or_else(no_such_input)
}

/// Like [`find_input`], for a caller who may only read.
pub(crate) fn find_readable_input(app: &AdminState, caller: &Caller, name: &str) -> Result<Arc<Input>, ApiError> {
    app.inputs.get(&caller.require_read(ROLE)?.tenant, name).ok_or_else(no_such_input)
}

fn no_such_input() -> ApiError {
    ApiError::not_found("input", "There is no such input. `tidegate input list` lists them.")
}
