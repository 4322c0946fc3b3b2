//! The HTTP API of rules, and the checks that it shares with the site file.

mod device_checks;
pub(crate) mod firings;
pub(crate) mod handlers;
mod likely_mistakes;
pub mod range_checks;
pub(crate) mod runs;
mod safety_checks;
pub(crate) mod trials;
pub mod units;
pub mod validation;

use serde_json::Value;
use tidegate_core::error::ApiError;
use tidegate_server::access::Role;

pub use self::handlers::{RuleResponse, RuleWarnings, SiteTimeZone};
pub use self::trials::{NewRuleTrial, RuleTrial, TrialProgress};
use tidegate_feature::site_file::field_errors::with_field_errors;

/// The path of the list of rules.
pub const RULES_PATH: &str = "/tidegate/v1/rules";
/// The path that tries a rule.
pub const TRIALS_PATH: &str = "/tidegate/v1/rule-trials";
/// The path of the site's settings, such as the time zone.
pub const SITE_SETTINGS_PATH: &str = "/tidegate/v1/site/settings";

const TAG: &str = "Rules";
const ROLE: Role = Role::TidegateRuleAdmin;
/// What responses add to a rule. A request may have these fields too, so that a client can send back what it has read.
const RESPONSE_FIELDS: [&str; 4] = ["name", "self", "status", "warnings"];

/// The definition of a rule, from a response.
pub fn spec_fields(mut rule: Value) -> Value {
    if let Value::Object(fields) = &mut rule {
        fields.retain(|name, _| !RESPONSE_FIELDS.contains(&name.as_str()));
    }
    rule
}

fn no_such_rule() -> ApiError {
    ApiError::not_found("rule", "There is no such rule. `tidegate rule list` lists the rules.")
}
