//! Formats the plugin calls in the explanation of a subscription or an input.

use tidegate_api::plugins::fresh_instance::ExplainedStep;
use tidegate_api::plugins::trial_outcome::RenderedValue;

use super::arguments::versioned_name;

/// One line for the call, and an indented one for each result, notice and log line.
pub(super) fn step_lines(step: &ExplainedStep) -> Vec<String> {
    let outcome = &step.outcome;
    let mut lines = vec![call_line(step)];
    for object in outcome.objects.iter().flatten() {
        lines.push(format!("  {} of {}: {}", object.api, object.external_id, object.content()));
    }
    for message in outcome.messages.iter().flatten() {
        lines.push(format!("  {}: {}", message.api, message.content()));
    }
    for RenderedValue { external_id, name, value } in &outcome.values {
        let value = if value.is_null() { "unavailable".to_owned() } else { value.to_string() };
        lines.push(format!("  value {external_id}/{name}: {value}"));
    }
    for notice in outcome.notices.iter().chain(&outcome.unmatched) {
        lines.push(format!("  notice: {}", notice.text));
    }
    for line in &outcome.log {
        lines.push(format!("  log {}: {}", line.level, line.text));
    }
    lines
}

fn call_line(ExplainedStep { called, outcome }: &ExplainedStep) -> String {
    let plugin = versioned_name(&called.plugin, called.version);
    let canary = if called.canary { " (canary)" } else { "" };
    let reason = outcome.fault.as_ref().map(|fault| format!(", {}", fault.reason)).unwrap_or_default();
    let mut notes = vec![format!(
        "{} {plugin}{canary}: {}{reason} ({} µs)",
        called.world, outcome.verdict, outcome.processor_microseconds
    )];
    notes.extend(called.settings.as_ref().map(|settings| match called.plugin.as_str() {
        "type-filter" => format!("because it requires the type {settings}"),
        _ => format!("with the settings {settings}"),
    }));
    notes.extend(outcome.late.then(|| "the message is late".to_owned()));
    notes.extend(outcome.state_bytes.filter(|bytes| *bytes > 0).map(|bytes| format!("{bytes} bytes of state")));
    notes.extend(outcome.wake_after_milliseconds.map(|delay| format!("timer in {} s", f64::from(delay) / 1000.0)));
    notes.join(", ")
}
