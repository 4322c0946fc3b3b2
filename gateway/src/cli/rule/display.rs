//! Formats rules and their firings for a terminal.

use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
use serde_json::{Value, json};
use tidegate_api::rules::{RuleResponse, RuleWarnings, spec_fields};
use tidegate_base::time::time_zones;
use tidegate_rules::runtime::{ActionRecord, FiringRecord, InstanceStatus, RuleSummary, TimerStatus};
use tidegate_rules::spec::{Branch, SafeState};
use tidegate_site_file::toml_writer::format_site_file;

use crate::cli::client::decode;
use crate::cli::terminal::{cell, eprint, list_cell, optional_cell, table};

/// Shows times in the site's time zone, in which schedules are written.
pub(super) struct LocalTimes(TimeZone);

impl LocalTimes {
    pub(super) fn new(zone_name: Option<&str>) -> Self {
        Self(zone_name.and_then(|name| time_zones::find(name).ok()).unwrap_or(TimeZone::UTC))
    }

    pub(super) fn format(&self, time: &str) -> String {
        match time.parse::<Timestamp>() {
            Ok(time) => time.to_zoned_datetime(self.0.clone()).strftime("%F %T %Z").to_string(),
            Err(_) => time.to_owned(),
        }
    }

    fn format_optional(&self, time: Option<&str>) -> String {
        optional_cell(time.map(|time| self.format(time)))
    }

    fn format_timer(&self, timer: Option<&TimerStatus>) -> String {
        optional_cell(timer.map(|timer| format!("{} ({})", self.format(&timer.time), timer.reason)))
    }
}

pub(super) fn print_warnings(response: &Value) {
    let Ok(RuleWarnings { warnings, .. }) = decode(response) else { return };
    for warning in warnings {
        eprint(&format!("warning: {warning}"));
    }
}

pub(super) fn rule_table(rules: &[RuleResponse], times: &LocalTimes) -> Vec<String> {
    let row = |RuleResponse { name, status, .. }: &RuleResponse| {
        vec![
            name.clone(),
            describe_state(&status.summary),
            times.format_optional(status.last_fired.as_deref()),
            times.format_timer(status.summary.next_timer.as_ref()),
            optional_cell(status.summary.problem.as_ref()),
        ]
    };
    table(&["RULE", "STATE", "LAST FIRED", "NEXT TIMER", "PROBLEM"], 5, rules.iter().map(row))
}

fn describe_state(RuleSummary { state, instance_count, active_count, .. }: &RuleSummary) -> String {
    if *instance_count > 1 { format!("{state} ({active_count} of {instance_count} active)") } else { state.to_string() }
}

/// The rule as a table of the site file, followed by its state and its firings.
pub(super) fn rule_lines(response: Value, times: &LocalTimes) -> anyhow::Result<Vec<String>> {
    let RuleResponse { name, status, .. } = decode(&response)?;
    let definition = format_site_file(&json!({"rules": {name: spec_fields(response)}}))?;
    let mut lines: Vec<_> = definition.split('\n').map(str::to_owned).collect();
    lines.push(format!("state: {}", describe_state(&status.summary)));
    lines.push(format!("safe: {}", status.safe.as_ref().map_or_else(|| "nothing".to_owned(), describe_safe_state)));
    lines.extend(status.summary.problem.map(|problem| format!("problem: {problem}")));
    let firings = status.firings.unwrap_or_default();
    for table in [instance_table(&status.summary.instances, times), firing_table(&firings, times)] {
        if table.len() > 1 {
            lines.push(String::new());
            lines.extend(table);
        }
    }
    Ok(lines)
}

/// For example, `else[0] (declared; the safe branch is else)`.
fn describe_safe_state(SafeState { declared, branch, actions }: &SafeState) -> String {
    let actions = if actions.is_empty() { "no action".to_owned() } else { actions.join(", ") };
    let origin = if *declared { "declared" } else { "guessed" };
    let branch = match branch {
        Some(Branch::Then) => "; the safe branch is then",
        Some(Branch::Else) => "; the safe branch is else",
        None => "",
    };
    format!("{actions} ({origin}{branch})")
}

fn instance_table(instances: &[InstanceStatus], times: &LocalTimes) -> Vec<String> {
    let row = |instance: &InstanceStatus| {
        let describe_missing = |name: &String| match name {
            _ if instance.unavailable.contains(name) => format!("{name} (unavailable)"),
            _ if instance.too_old.contains(name) => format!("{name} (too old)"),
            _ => name.clone(),
        };
        let waiting = if instance.waits_for_reading { " (waiting for a new reading)" } else { "" };
        vec![
            optional_cell(instance.device.as_ref()),
            format!("{}{waiting}", instance.state),
            times.format_optional(instance.since.as_deref()),
            describe_values(&instance.values),
            times.format_timer(instance.next_timer.as_ref()),
            list_cell(instance.missing.iter().map(describe_missing), ", "),
        ]
    };
    let mut lines =
        table(&["DEVICE", "STATE", "SINCE", "VALUES", "NEXT TIMER", "MISSING"], 6, instances.iter().map(row));
    lines.extend(instances.iter().flat_map(|instance| &instance.notices).map(|notice| format!("note: {notice}")));
    lines
}

pub(super) fn firing_table(firings: &[FiringRecord], times: &LocalTimes) -> Vec<String> {
    let row = |firing: &FiringRecord| {
        let device = if firing.device.is_empty() { String::new() } else { format!("{}: ", firing.device) };
        vec![
            times.format(&firing.time),
            firing.user.as_ref().map_or_else(|| firing.cause.clone(), |user| format!("run by {user}")),
            device + &describe_values(&firing.values),
            list_cell(firing.actions.iter().map(describe_action), "; "),
        ]
    };
    table(&["FIRED", "CAUSE", "VALUES", "ACTIONS"], 4, firings.iter().map(row))
}

fn describe_values(values: &BTreeMap<String, impl Serialize>) -> String {
    list_cell(values.iter().map(|(alias, value)| format!("{alias}={}", cell(&json!(value)))), " ")
}

/// For example, `set fan/POWER true (failed: no client subscribes)`.
pub(super) fn describe_action(action: &ActionRecord) -> String {
    let mut words = vec![action.kind.clone(), action.target.clone()];
    words.extend(action.value.as_ref().map(|value| json!(value).to_string()));
    if let Some(result) = &action.outcome.result {
        let reason = action.outcome.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        words.push(format!("({result}{reason})"));
    }
    words.join(" ")
}
