//! A rule can read and do only what its author, or the user who runs it, could through the API.
//!
//! Owning a device does not replace a role here, because `*` and an address can later stand for another user's device.

use tidegate_core::App;
use tidegate_rules::spec::{Rule, Write};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::problem::{Problem, ProblemKind};

/// Whether the rule can be run by hand, and by this user.
pub(super) fn may_run(app: &App, principal: &Principal, rule: &Rule) -> bool {
    rule.enabled && rule.run_obstacle().is_none() && check_rights(app, principal, rule).is_ok()
}

pub(crate) fn check_rights(app: &App, principal: &Principal, rule: &Rule) -> Result<(), Problem> {
    let require = |role| if principal.allows(role) { Ok(()) } else { Err(format!("This needs the role {role}.")) };
    let denied = |field: &str, reason: String| {
        Problem::new(
            ProblemKind::Forbidden,
            format!("Access is denied for {field} of the rule '{}'. {reason}", rule.name),
        )
    };
    if rule.reads().next().is_some() {
        require(Role::MeasurementRead).map_err(|reason| denied("values", reason))?;
    }
    for (field, write) in rule.writes() {
        let allowed = match write {
            Write::Set(..) => require(Role::TidegateValueSet),
            Write::Store(_) => require(Role::MeasurementAdmin),
            Write::Alarm => require(Role::AlarmAdmin),
            Write::Event => require(Role::EventAdmin),
            Write::Publish(filter) => app.broker.check_publish_right(principal, &filter),
        };
        allowed.map_err(|reason| denied(&field, reason))?;
    }
    Ok(())
}
