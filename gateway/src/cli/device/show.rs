//! `tidegate device show`

use serde_json::json;
use tidegate_api::devices::{DesiredValue, Device, LatestValue, SettableValue, SettableValueKind};
use tidegate_base::text::join_with_or;
use tidegate_base::time::timestamps::format_duration;
use tidegate_server::http::open_enum::OpenEnum;

use super::lookup::expand_number;
use super::manage::TargetArgs;
use super::values::{contradicting_status, fetch_device, named_values, value_with_unit, warn_of_missing_values};
use crate::cli::client::GatewayClient;
use crate::cli::terminal::{cell, eprint, optional_cell, print, table};

pub(super) async fn run(client: &GatewayClient, args: &TargetArgs) -> anyhow::Result<()> {
    let address = expand_number(client, &args.device).await;
    let (device, response) = fetch_device(client, &address).await?;
    if args.json {
        print(&[response])?;
    } else {
        print(&describe(&device))?;
    }
    warn_of_missing_values(std::slice::from_ref(&device));
    if device.desired_incomplete {
        eprint("the values that rules desire are missing, because the rules are busy: run the command again");
    }
    Ok(())
}

fn describe(device: &Device) -> Vec<String> {
    let online = match device.online {
        Some(true) => "yes",
        Some(false) => "no",
        None => "unknown",
    };
    let mut lines = vec![
        format!("id:         {}", device.id),
        format!("name:       {}", optional_cell(device.name.as_ref())),
        format!("online:     {online}"),
        format!("last seen:  {}", optional_cell(device.last_seen.as_ref())),
    ];
    if let Some(area) = &device.area {
        lines.push(format!("area:       {area}"));
    }
    let hardware: Vec<_> = [&device.manufacturer, &device.model].into_iter().filter_map(Option::as_deref).collect();
    if !hardware.is_empty() {
        lines.push(format!("model:      {}", hardware.join(" ")));
    }
    let shown = |name: &str, latest: &LatestValue| match state_label(device, name, latest) {
        Some(word) => format!("{} ({word})", value_with_unit(latest)),
        None => value_with_unit(latest),
    };
    let is_diagnostic = |name: &str| device.descriptions.get(name).is_some_and(|description| description.is_diagnostic);
    let mut values = named_values(device.values.as_ref(), &device.ambiguous_values);
    values.retain(|(name, latest)| contradicting_status(device, name, latest).is_none());
    let (diagnostic, main): (Vec<_>, Vec<_>) = values.into_iter().partition(|(name, _)| is_diagnostic(name));
    for (heading, values) in [("NAME", main), ("DIAGNOSTIC", diagnostic)] {
        if !values.is_empty() {
            let label = |name: &str| device.descriptions.get(name).and_then(|description| description.label.clone());
            let label_heading = if values.iter().any(|(name, _)| label(name).is_some()) { "LABEL" } else { "" };
            let rows = values.iter().map(|(name, value)| {
                vec![name.clone(), shown(name, value), time_of(value), label(name).unwrap_or_default()]
            });
            lines.push(String::new());
            lines.extend(table(&[heading, "VALUE", "TIME", label_heading], 4, rows));
        }
    }
    if !device.out_of_range.is_empty() {
        let rows = device.out_of_range.iter().map(|(name, left_out)| {
            vec![name.clone(), left_out.count.to_string(), left_out.value.to_string(), left_out.time.clone()]
        });
        lines.push(String::new());
        lines.extend(table(&["OUT OF RANGE", "LEFT OUT", "LAST", "TIME"], 4, rows));
    }
    if !device.settable.is_empty() {
        let rows = device.settable.iter().map(|(name, settable)| vec![name.clone(), accepted_values(settable)]);
        lines.push(String::new());
        lines.extend(table(&["CAN SET", "TO"], 2, rows));
    }
    if !device.desired.is_empty() {
        let rows =
            device.desired.iter().map(|(name, desired)| desired_row(name, desired, device.online == Some(false)));
        lines.push(String::new());
        lines.extend(table(&["DESIRED", "VALUE", "BY", "SINCE", "STATE"], 5, rows));
    }
    if !device.unusable.is_empty() {
        let rows = device.unusable.iter().map(|entity| vec![entity.name.clone(), entity.reason.clone()]);
        lines.push(String::new());
        lines.extend(table(&["UNUSABLE", "REASON"], 2, rows));
    }
    lines
}

/// The announced word for an on/off value, such as "Closed".
fn state_label<'a>(device: &'a Device, name: &str, latest: &LatestValue) -> Option<&'a str> {
    let description = device.descriptions.get(name)?;
    let is_on = json!(latest.value).as_bool()?;
    if is_on { description.on_label.as_deref() } else { description.off_label.as_deref() }
}

fn desired_row(name: &str, desired: &DesiredValue, is_offline: bool) -> Vec<String> {
    let value = cell(&json!(desired.value)) + if desired.safe { " (safe)" } else { "" };
    let authors: Vec<_> = desired.by.iter().map(|(kind, name)| format!("{kind} {name}")).collect();
    let mut state = match &desired.differs_since {
        None if is_offline => "unknown; the device is offline".to_owned(),
        None => "reached".to_owned(),
        Some(since) if desired.pending => format!("differs since {since}; still trying"),
        Some(since) => format!("differs since {since}; a manual change"),
    };
    if let Some(reason) = &desired.reason {
        state = format!("{state} ({reason})");
    }
    vec![name.to_owned(), value, authors.join(", "), desired.since.clone(), state]
}

fn time_of(value: &LatestValue) -> String {
    match value.clock_error_seconds {
        _ if value.retained => "unknown (retained)".to_owned(),
        Some(seconds) => {
            let direction = if seconds > 0 { "later" } else { "earlier" };
            format!("{} (estimated; dated {} {direction})", value.time, format_duration(seconds.unsigned_abs()))
        }
        None => value.time.clone(),
    }
}

fn accepted_values(settable: &SettableValue) -> String {
    match &settable.kind {
        OpenEnum::Known(SettableValueKind::Boolean) => "on or off".to_owned(),
        OpenEnum::Known(SettableValueKind::Button) => "on (a button)".to_owned(),
        OpenEnum::Known(SettableValueKind::Choice) => join_with_or(settable.choices.iter().map(String::as_str)),
        kind => {
            let mut parts = vec![format!("a {kind}")];
            for (name, limit) in [("min", settable.min), ("max", settable.max), ("step", settable.step)] {
                if let Some(number) = limit {
                    parts.push(format!("{name} {number}"));
                }
            }
            parts.extend(settable.unit.as_ref().map(|unit| format!("in {unit}")));
            parts.join(", ")
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn report_of_online_is_shown_only_if_it_agrees_with_the_status() {
        for is_online in [true, false] {
            let values = json!({"online": {"value": true, "time": "2027-01-05T12:00:00Z"}});
            let device = json!({"id": "north:device:plug", "objectId": "7", "online": is_online, "values": values});
            let lines = describe(&serde_json::from_value(device).unwrap());
            assert_eq!(lines.iter().any(|line| line.contains("true")), is_online, "{lines:?}");
        }
    }
}
