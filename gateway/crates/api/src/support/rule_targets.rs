//! Lets a client say what happens if its change takes a target away from a rule.

use hyper::Uri;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::parse_flag;
use tidegate_core::reported::TargetLossPolicy;
use tidegate_feature::Gateway;
use tidegate_input::PreparedInputs;
use tidegate_server::http::openapi::Parameter;
use tidegate_server::http::request::query;

const CHECK_RULES: &str = "checkRules";
/// The parameter that lets a change go on although equipment has not confirmed its safe state.
pub const IGNORE_UNCONFIRMED: &str = "ignoreUnconfirmed";

pub(crate) fn check_rules_parameter() -> Parameter {
    Parameter::flag(
        CHECK_RULES,
        "If a rule might no longer be able to set a value afterwards, changes nothing and responds with 409 and the \
         error `rule/TargetInUse`. Without it, such rules first switch off what they have switched on.",
    )
}

/// Describes [`IGNORE_UNCONFIRMED`].
pub fn ignore_unconfirmed_parameter() -> Parameter {
    Parameter::flag(
        IGNORE_UNCONFIRMED,
        "Makes the change even if a rule must first switch equipment off, and the device does not confirm that within \
         10 seconds. Without it, the response is then 409 with the error `rule/TargetUnconfirmed`.",
    )
}

/// Reads [`IGNORE_UNCONFIRMED`] from a request.
pub fn parse_loss_policy(uri: &Uri) -> Result<TargetLossPolicy, ApiError> {
    let query = query(uri);
    Ok(match (parse_flag(&query, CHECK_RULES)?, parse_flag(&query, IGNORE_UNCONFIRMED)?) {
        (true, _) => TargetLossPolicy::Ask,
        (false, true) => TargetLossPolicy::IgnoreUnconfirmed,
        (false, false) => TargetLossPolicy::RequireConfirmation,
    })
}

/// Commits a change of inputs, once the rules have secured the values that it may take from them.
pub(crate) async fn commit_inputs(
    app: &Gateway,
    tenant: &Tenant,
    uri: &Uri,
    mut prepared: PreparedInputs<'_>,
) -> Result<(), ApiError> {
    let secured = app.rules.secure_before(tenant, &prepared.route_loss(), parse_loss_policy(uri)?).await?;
    prepared.commit().await?;
    secured.finish();
    Ok(())
}
