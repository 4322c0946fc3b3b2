//! `tidegate plugin state`: shows and deletes what the plugins of a subscription, an output or an input have stored.

use anyhow::ensure;
use clap::{ArgGroup, Args};
use hyper::Method;
use serde_json::value::RawValue;
use tidegate_api::plugins::state_json::{PluginState, PluginStates, StateEntry};
use tidegate_base::text::{pluralize, shorten};
use tidegate_base::time::duration;

use super::arguments::{input_path, subscription_path, versioned_name};
use crate::cli::client::GatewayClient;
use crate::cli::terminal::{eprint, print};

/// Longer values are shortened, unless one entry is selected.
const MAX_VALUE_CHARS: usize = 200;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("owner").required(true).args(["subscription", "input"])))]
pub(super) struct StateArgs {
    /// Name or id of a subscription or an output
    #[arg(value_name = "SUBSCRIPTION|OUTPUT")]
    subscription: Option<String>,
    /// Name of an input, instead of a subscription
    #[arg(long, value_name = "NAME")]
    input: Option<String>,
    /// Only this device; for an input, its source key, which is usually its topic
    #[arg(long, value_name = "ID")]
    device: Option<String>,
    /// Only this key
    #[arg(long, conflicts_with = "device")]
    key: Option<String>,
    /// Only the plugin at this position, such as filters[0]
    #[arg(long, conflicts_with = "input")]
    place: Option<String>,
    /// How many sources and keys to print for each plugin, up to 1000
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: u32,
    /// Delete the selected state: all of it, without --device, --key and --place
    #[arg(long, conflicts_with = "limit")]
    reset: bool,
}

impl StateArgs {
    fn path(&self) -> String {
        let owner = match &self.input {
            Some(name) => input_path(name),
            None => subscription_path(self.subscription.as_deref().unwrap_or_default()),
        };
        let limit = (!self.reset).then(|| self.limit.to_string());
        let mut query = form_urlencoded::Serializer::new(String::new());
        for (name, value) in [("device", &self.device), ("key", &self.key), ("place", &self.place), ("limit", &limit)] {
            if let Some(value) = value {
                query.append_pair(name, value);
            }
        }
        format!("{owner}/state?{}", query.finish())
    }
}

/// Runs `tidegate plugin state`.
///
/// # Errors
/// Fails if the gateway refuses the request, or if a reset finds only state that it cannot delete.
pub(super) async fn run(client: &GatewayClient, args: &StateArgs, json: bool) -> anyhow::Result<()> {
    let method = if args.reset { Method::DELETE } else { Method::GET };
    // As text, so that numbers keep their digits.
    let response: Box<RawValue> = client.call(method, &args.path()).await?;
    let PluginStates { plugins } = serde_json::from_str(response.get())?;
    let is_one_entry = args.device.is_some() || args.key.is_some();
    let lines: Vec<String> = if json {
        vec![response.get().to_owned()]
    } else if args.reset {
        plugins.iter().map(|plugin| format!("{}: deleted {}", title(plugin), summary(plugin))).collect()
    } else {
        plugins.iter().flat_map(|plugin| state_lines(plugin, is_one_entry)).collect()
    };
    print(&lines)?;

    let is_empty = plugins.iter().all(|plugin| plugin.source_count + plugin.key_count == 0);
    if plugins.is_empty() {
        eprint("there is no state, because no filter, transform or processor is in use here");
    } else if is_empty && is_one_entry {
        eprint("no stored state matches; without --device, --key and --reset, the command lists the entries");
    }
    for plugin in plugins.iter().filter(|plugin| plugin.state_in_instance) {
        eprint(&format!(
            "{} has kept state in its instance, which cannot be shown and does not survive a restart. --reset deletes \
             a script's `state`, but a component's memory is reset only by a restart, or by changing its settings or \
             version. To have the state stored, build a component with the interface source-state, or keep only small \
             JSON values in a script's `state`.",
            title(plugin)
        ));
    }
    let has_instance_state = plugins.iter().any(|plugin| plugin.state_in_instance);
    ensure!(!(args.reset && is_empty && has_instance_state), "nothing was reset");
    Ok(())
}

fn title(state: &PluginState) -> String {
    let canary = if state.canary { " (canary)" } else { "" };
    format!("{} {}{canary}", state.place, versioned_name(&state.plugin, state.version))
}

fn summary(state: &PluginState) -> String {
    format!(
        "{}, {}, {}",
        pluralize(state.source_count, "source"),
        pluralize(state.key_count, "key"),
        pluralize(state.bytes, "byte")
    )
}

/// One line for the plugin, and an indented one for each entry.
fn state_lines(state: &PluginState, shows_whole_values: bool) -> Vec<String> {
    let mut lines = vec![format!("{}: {}", title(state), summary(state))];
    let lists = [
        ("source", &state.sources, state.source_count, "timer in"),
        ("key", &state.keys, state.key_count, "expires in"),
    ];
    for (noun, entries, total, due) in lists {
        for entry in entries {
            let name = entry.device.as_ref().unwrap_or(&entry.name);
            let mut value = value_text(entry);
            if !shows_whole_values {
                value = shorten(&value, MAX_VALUE_CHARS).into_owned();
            }
            let remaining = entry.remaining_milliseconds.map(|ms| format!(" ({due} {})", whole_seconds(ms)));
            lines.push(format!("  {noun} {name}: {value}{}", remaining.unwrap_or_default()));
        }
        if total > entries.len() {
            lines.push(format!("  and {} more; raise --limit, or select one {noun}", total - entries.len()));
        }
    }
    lines
}

fn whole_seconds(milliseconds: i64) -> String {
    duration::format_ms(milliseconds.saturating_add(999) / 1_000 * 1_000)
}

fn value_text(entry: &StateEntry) -> String {
    match entry {
        StateEntry { in_instance: Some(true), .. } => "in the instance".to_owned(),
        StateEntry { value: Some(json), .. } => json.get().to_owned(),
        StateEntry { text: Some(text), .. } if text.is_empty() => "empty".to_owned(),
        StateEntry { text: Some(text), .. } => format!("text {text}"),
        StateEntry { base64: Some(base64), .. } => format!("base64 {base64}"),
        // Serde reads the JSON value `null` as `None`.
        _ => "null".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn entries_show_their_device_and_remaining_time() {
        let state = r#"{
            "place": "filters[0]", "plugin": "mine", "version": 2, "canary": true, "stateInInstance": true,
            "sourceCount": 3, "keyCount": 1, "bytes": 700,
            "sources": [{"name": "7", "device": "pump", "value": {"n":1.50}}, {"name": "8", "inInstance": true}],
            "keys": [{"name": "a", "base64": "AA==", "remainingMilliseconds": 4200}]
        }"#;
        let expected = [
            "filters[0] mine 2 (canary): 3 sources, 1 key, 700 bytes",
            r#"  source pump: {"n":1.50}"#,
            "  source 8: in the instance",
            "  and 1 more; raise --limit, or select one source",
            "  key a: base64 AA== (expires in 5s)",
        ];
        assert_eq!(state_lines(&serde_json::from_str(state).unwrap(), false), expected);
    }
}
