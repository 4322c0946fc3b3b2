//! Warns of inputs that undo a topic permission, by letting a restricted user choose the device that it writes to.
//!
//! A user is *restricted* if it may publish to only a part of an input's filter. For the built-in decoders, the setting
//! `device` shows who chooses the device. For other decoders, only their results show it.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_base::problems::Condition;
use tidegate_feature::Gateway;
use tidegate_feature::status::{StatusProblems, abbreviate_list, tenant_suffix};
use tidegate_input::{ActiveInput, Input};
use tidegate_server::access::{Principal, Role};
use tidegate_server::mqtt::topics::filters_overlap;

/// Returns a problem for each input through which a restricted user can write to other devices.
pub(super) fn check_identities(app: &Gateway, inputs: &[Arc<Input>], viewer: &Principal) -> StatusProblems {
    let mut permissions = HashMap::new();
    let mut problems = Vec::new();
    for input in inputs {
        let (tenant, name) = (&input.queue.tenant, &input.queue.name);
        let active = input.active();
        // Discovery checks the rights of publishers itself.
        let Some(filter) = active.spec.local_filter().filter(|_| active.spec.discovery.is_none()) else { continue };
        let template = device_template(&active);
        let mut users = Vec::new();
        for (user, allowed) in &*permissions.entry(tenant).or_insert_with(|| app.broker.permissions(tenant)) {
            let restrictions = restrictions(filter, user, &allowed.publish);
            let chooses_device = match &template {
                Some(template) => restrictions.iter().any(|fixed| is_chosen_by_sender(template, fixed)),
                None => !restrictions.is_empty() && input.queue.notices.has_chosen_a_device(user),
            };
            let is_admin = || app.auth.principal(tenant, user).is_some_and(|user| user.allows(Role::TidegateMqttAdmin));
            if chooses_device && !is_admin() {
                users.push(user.to_string());
            }
        }
        if users.is_empty() {
            continue;
        }
        let sees_users = (*tenant == viewer.tenant
            && (viewer.allows(Role::TidegateInputAdmin) || viewer.allows(Role::TidegateMqttAdmin)))
            || viewer.allows(Role::TidegateOperator);
        let who = if sees_users { format!(" ({})", abbreviate_list(&users)) } else { String::new() };
        let description = format!(
            "{name}{}: users with a restricted topic permission{who} can write to other devices, because the sender \
             chooses the device's name: name the device after {{user}} (msg.user in a script) or after a wildcard \
             that the permission fixes (with a separator from other placeholders), or allow \
             these users all of {filter:?}",
            tenant_suffix(tenant, viewer)
        );
        problems.push((Condition::Open, description));
    }
    problems
}

/// The template that names the devices, if the decoder is a built-in one.
fn device_template(active: &ActiveInput) -> Option<String> {
    let settings = active.built_in_settings()?;
    let wildcards = active.spec.topic.matches(['+', '#']).count();
    Some(match settings.device {
        Some(template) => template,
        None if active.spec.decoder.plugin == "senml" => "{baseName}".to_owned(),
        None if settings.has_family => "{topic}".to_owned(),
        None if settings.is_device_from_topic && wildcards > 0 => {
            (1..=wildcards).map(|number| format!("{{{number}}}")).collect::<Vec<_>>().join("/")
        }
        None => "{clientId}".to_owned(),
    })
}

/// For each permission that overlaps the input's filter, the numbers of the filter's wildcards that it fixes. Empty if
/// the user is not restricted.
fn restrictions(filter: &str, user: &str, permissions: &[String]) -> Vec<Vec<usize>> {
    let expanded = permissions.iter().map(|permission| expand(permission, user));
    let overlapping = expanded.filter(|permission| filters_overlap(permission, filter));
    let restrictions: Vec<_> = overlapping.map(|permission| fixed_wildcards(filter, &permission)).collect();
    if restrictions.iter().any(Vec::is_empty) { Vec::new() } else { restrictions }
}

/// A client chooses its id, so a level with `{client}` restricts nothing.
fn expand(permission: &str, user: &str) -> String {
    let expand_level = |level: &str| {
        if level.contains("{client}") && !level.contains("{user}") {
            "+".to_owned()
        } else {
            level.replace("{user}", user)
        }
    };
    permission.split('/').map(expand_level).collect::<Vec<_>>().join("/")
}

/// The wildcards of `filter`, counted from 1, for which `permission` prescribes a level.
fn fixed_wildcards(filter: &str, permission: &str) -> Vec<usize> {
    let is_fixed = |level: &str| !matches!(level, "+" | "#");
    let mut allowed = permission.split('/');
    let mut wildcards = Vec::new();
    for level in filter.split('/') {
        match level {
            "#" => wildcards.push(allowed.any(is_fixed)),
            "+" => wildcards.push(allowed.next().is_some_and(is_fixed)),
            _ => drop(allowed.next()),
        }
    }
    (1..).zip(wildcards).filter(|(_, is_fixed)| *is_fixed).map(|(number, _)| number).collect()
}

/// Whether a template has placeholders, and the sender can choose the values of all of them. Adjacent placeholders
/// count as one: with `{user}{2}`, the user `meter1` can write to the devices of `meter10`.
fn is_chosen_by_sender(template: &str, fixed_wildcards: &[usize]) -> bool {
    let template = template.replace("}{", ",");
    let groups: Vec<_> = template.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0)).collect();
    let is_fixed = |name: &str| {
        matches!(name, "user" | "topic") || name.parse().is_ok_and(|number| fixed_wildcards.contains(&number))
    };
    !groups.is_empty() && !groups.iter().any(|group| group.split(',').all(is_fixed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_restricted_user_that_chooses_the_device_is_reported() {
        for (filter, permissions, template, is_reported) in [
            ("meters/+/#", &["meters/{user}/#"][..], "{clientId}", true),
            ("meters/+/#", &["meters/{user}/#"], "{/name}", true),
            ("meters/+/#", &["meters/{user}/#"], "{2}", true),
            ("meters/+/#", &["meters/{user}/#"], "{1}-{2}", false),
            ("meters/+/#", &["meters/{user}/#"], "{1}{2}", true),
            ("meters/+/#", &["meters/{user}/#"], "{user}{clientId}", true),
            ("meters/+/#", &["meters/{user}/#"], "{user}", false),
            ("meters/+/#", &["meters/{user}/#"], "{topic}", false),
            ("meters/+/#", &["meters/{user}/#"], "boiler", false),
            ("meters/#", &["meters/+/{user}"], "{1}", false),
            ("meters/#", &["meters/+/{user}"], "{clientId}", true),
            ("+/+", &["{user}/a", "+/b"], "{1}", true),
            ("tele/+/SENSOR", &["tele/plug1/#", "tele/plug2/#"], "{1}", false),
            // These users may publish to the whole filter, or to none of it.
            ("tele/+/SENSOR", &["tele/{user}/#", "tele/#"], "{clientId}", false),
            ("tele/+/SENSOR", &["tele/{client}/#"], "{clientId}", false),
            ("tele/+/SENSOR", &["stat/{user}/#"], "{clientId}", false),
        ] {
            let permissions: Vec<_> = permissions.iter().map(ToString::to_string).collect();
            let restrictions = restrictions(filter, "meter1", &permissions);
            let chooses_device = restrictions.iter().any(|fixed| is_chosen_by_sender(template, fixed));
            assert_eq!(chooses_device, is_reported, "{filter} {permissions:?} {template}");
        }
    }
}
