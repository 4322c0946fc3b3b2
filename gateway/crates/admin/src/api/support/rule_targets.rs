//! Lets a client ask its user before a change takes a target away from a rule.

use hyper::{StatusCode, Uri};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::parse_flag;
use tidegate_input::command::RouteLoss;
use tidegate_server::http::openapi::Parameter;
use tidegate_server::http::request::query;

use crate::AdminState;

const CHECK_RULES: &str = "checkRules";
const MAX_NAMES_CHARS: usize = 300;

pub(crate) fn check_rules_parameter() -> Parameter {
    Parameter::flag(
        CHECK_RULES,
        "If a rule could no longer set a value afterwards, changes nothing and responds with 409 and the error \
         `rule/TargetInUse`. Without it, such rules first switch off what they have switched on, which can take 10 \
         seconds.",
    )
}

/// Fails if the request has `checkRules`, and the change takes a target away from a rule.
pub(crate) async fn check_rules(
    app: &AdminState,
    tenant: &Tenant,
    uri: &Uri,
    loss: &RouteLoss,
) -> Result<(), ApiError> {
    if !parse_flag(&query(uri), CHECK_RULES)? {
        return Ok(());
    }
    let rules = Vec::from_iter(app.rules.affected_by(tenant, loss).await?);
    if rules.is_empty() {
        return Ok(());
    }
    let message = format!(
        "These rules could no longer set their values: {}. What they have switched on is switched off first, if they \
         have an action for that and the device answers.",
        shorten(&rules.join(", "), MAX_NAMES_CHARS)
    );
    Err(ApiError::new(StatusCode::CONFLICT, "rule/TargetInUse", message))
}
