//! The line that `tidegate listen` prints for a message: a summary in a terminal, and the whole body in a pipe.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IsTerminal as _};

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_core::fields::parse_id;
use tidegate_engine::output::formats::values::values_json;

use super::client::GatewayClient;
use super::client::consumer::ParsedFrame;
use super::device::lookup::fetch_by_ids;
use super::terminal::escape_line;

/// With more devices than this, their names are fetched again.
const MAX_CACHED_NAMES: usize = 10_000;

pub(crate) struct MessageLines {
    is_terminal: bool,
    /// By the id of the device.
    names: HashMap<String, String>,
}

/// The values stay text, so that numbers keep their digits.
#[derive(Deserialize)]
struct NamedValues<'a> {
    #[serde(borrow)]
    values: BTreeMap<String, &'a RawValue>,
    units: BTreeMap<String, String>,
}

impl MessageLines {
    pub(crate) fn for_stdout() -> Self {
        Self { is_terminal: io::stdout().is_terminal(), names: HashMap::new() }
    }

    /// Returns one escaped line, with its line break.
    pub(crate) async fn format(&mut self, client: &GatewayClient, frame: &ParsedFrame<'_>) -> String {
        let mut path = frame.description.rsplit('/');
        let source = path.next().unwrap_or_default();
        let api = path.next().unwrap_or_default();
        // A gap message has no device.
        if !self.is_terminal || api == "gap" || parse_id(source).is_none() {
            return frame.to_line();
        }
        let name = self.name_of(client, source).await;
        escape_line(&summarize(name, api, frame)) + "\n"
    }

    /// A user who may not list the device sees its number.
    async fn name_of(&mut self, client: &GatewayClient, id: &str) -> &str {
        if !self.names.contains_key(id) {
            if self.names.len() >= MAX_CACHED_NAMES {
                self.names.clear();
            }
            let device = fetch_by_ids(client, &[id]).await.ok().and_then(|mut found| found.remove(id));
            let name = device.map_or_else(|| format!("id:{id}"), |device| device.name.unwrap_or(device.id));
            self.names.insert(id.to_owned(), name);
        }
        &self.names[id]
    }
}

fn summarize(device: &str, api: &str, frame: &ParsedFrame<'_>) -> String {
    let body: Value = serde_json::from_str(frame.body).unwrap_or_default();
    let content = describe_values(api, frame.body).or_else(|| describe_text(api, &body)).unwrap_or_else(|| {
        let encoding = if frame.base64 { "base64:" } else { "" };
        format!("{api} {} {encoding}{}", frame.action, frame.body)
    });
    let late = if frame.is_late { "  (late)" } else { "" };
    match body["time"].as_str() {
        Some(time) => format!("{time}  {device}  {content}{late}"),
        None => format!("{device}  {content}{late}"),
    }
}

/// As in `mode="eco"  temperature=21.5 °C`.
fn describe_values(api: &str, body: &str) -> Option<String> {
    let json = values_json(api, body.as_bytes());
    let NamedValues { values, units } = serde_json::from_str(&json).ok()?;
    let describe = |(name, value): (&String, &&RawValue)| match units.get(name) {
        Some(unit) => format!("{name}={value} {unit}"),
        None => format!("{name}={value}"),
    };
    (!values.is_empty()).then(|| values.iter().map(describe).collect::<Vec<_>>().join("  "))
}

/// As in `alarm MAJOR ACTIVE frost: Too cold`.
fn describe_text(api: &str, body: &Value) -> Option<String> {
    let kind = body["type"].as_str()?;
    let text = body["text"].as_str()?;
    match api.trim_end_matches("WithChildren") {
        "events" => Some(format!("event {kind}: {text}")),
        "alarms" => Some(format!("alarm {} {} {kind}: {text}", body["severity"].as_str()?, body["status"].as_str()?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_result_is_marked() {
        let frame = ParsedFrame::parse("a1\n/t/events/1\nCREATE\nlate:true\n\n21");
        assert_eq!(summarize("pump", "events", &frame), "pump  events CREATE 21  (late)");
    }
}
