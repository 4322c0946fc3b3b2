//! Formats rules and their firings for a terminal.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use tidegate_admin::api::rules::spec_fields;
use tidegate_admin::site::toml_writer::format_site;
use tidegate_base::time::time_zones;

use crate::cli::site::apply::{items, warnings};
use crate::cli::terminal::{cell, eprint, table, text};

/// Shows times in the site's time zone, in which schedules are written.
pub(super) struct LocalTimes(TimeZone);

impl LocalTimes {
    pub(super) fn new(zone_name: &Value) -> Self {
        Self(zone_name.as_str().and_then(|name| time_zones::find(name).ok()).unwrap_or(TimeZone::UTC))
    }

    pub(super) fn format(&self, time: &Value) -> String {
        match text(time).parse::<Timestamp>() {
            Ok(time) => time.to_zoned_datetime(self.0.clone()).strftime("%F %T %Z").to_string(),
            Err(_) => cell(time),
        }
    }

    fn format_timer(&self, timer: &Value) -> String {
        if timer.is_null() {
            cell(timer)
        } else {
            format!("{} ({})", self.format(&timer["time"]), text(&timer["reason"]))
        }
    }
}

pub(super) fn print_warnings(response: &Value) {
    for warning in warnings(response) {
        eprint(&format!("warning: {warning}"));
    }
}

pub(super) fn rule_table(rules: &[Value], times: &LocalTimes) -> Vec<String> {
    let row = |rule: &Value| {
        let status = &rule["status"];
        vec![
            cell(&rule["name"]),
            describe_state(status),
            times.format(&status["lastFired"]),
            times.format_timer(&status["nextTimer"]),
            cell(&status["problem"]),
        ]
    };
    table(&["RULE", "STATE", "LAST FIRED", "NEXT TIMER", "PROBLEM"], 5, rules.iter().map(row))
}

fn describe_state(status: &Value) -> String {
    let state = text(&status["state"]);
    match status["instanceCount"].as_u64() {
        Some(count) if count > 1 => format!("{state} ({} of {count} active)", status["activeCount"]),
        _ => state.to_owned(),
    }
}

/// The rule as a table of the site file, followed by its state and its firings.
pub(super) fn rule_lines(rule: &Value, times: &LocalTimes) -> anyhow::Result<Vec<String>> {
    let definition = format_site(&json!({"rules": {text(&rule["name"]): spec_fields(rule.clone())}}))?;
    let mut lines: Vec<_> = definition.split('\n').map(str::to_owned).collect();
    let status = &rule["status"];
    lines.push(format!("state: {}", describe_state(status)));
    lines.extend(status["problem"].as_str().map(|problem| format!("problem: {problem}")));
    for table in [instance_table(&status["instances"], times), firing_table(&status["firings"], times)] {
        if table.len() > 1 {
            lines.push(String::new());
            lines.extend(table);
        }
    }
    Ok(lines)
}

fn instance_table(instances: &Value, times: &LocalTimes) -> Vec<String> {
    let row = |instance: &Value| {
        let describe_missing = |name: &Value| {
            let is_too_old = items(&instance["tooOld"]).any(|other| other == name);
            format!("{}{}", text(name), if is_too_old { " (too old)" } else { "" })
        };
        let waiting = if instance["waitsForReading"] == true { " (waiting for a new reading)" } else { "" };
        vec![
            cell(&instance["device"]),
            cell(&instance["state"]) + waiting,
            times.format(&instance["since"]),
            describe_values(&instance["values"]),
            times.format_timer(&instance["nextTimer"]),
            join(items(&instance["missing"]).map(describe_missing), ", "),
        ]
    };
    table(&["DEVICE", "STATE", "SINCE", "VALUES", "NEXT TIMER", "MISSING"], 6, items(instances).map(row))
}

pub(super) fn firing_table(firings: &Value, times: &LocalTimes) -> Vec<String> {
    let row = |firing: &Value| {
        let device = firing["device"].as_str().map(|device| format!("{device}: ")).unwrap_or_default();
        vec![
            times.format(&firing["time"]),
            cell(&firing["cause"]),
            device + &describe_values(&firing["values"]),
            join(items(&firing["actions"]).map(describe_action), "; "),
        ]
    };
    table(&["FIRED", "CAUSE", "VALUES", "ACTIONS"], 4, items(firings).map(row))
}

fn describe_values(values: &Value) -> String {
    join(values.as_object().into_iter().flatten().map(|(alias, value)| format!("{alias}={}", cell(value))), " ")
}

/// For example, `set fan/POWER true (failed: no client subscribes)`.
fn describe_action(action: &Value) -> String {
    let mut words = vec![cell(&action["kind"])];
    words.extend(action.get("target").map(cell));
    words.extend(action.get("value").map(Value::to_string));
    if let Some(result) = action["result"].as_str() {
        let reason = action["reason"].as_str().map(|reason| format!(": {reason}")).unwrap_or_default();
        words.push(format!("({result}{reason})"));
    }
    words.join(" ")
}

fn join(parts: impl Iterator<Item = String>, separator: &str) -> String {
    parts.reduce(|joined, part| joined + separator + &part).unwrap_or_else(|| "-".to_owned())
}
