//! `tidegate plugin logs`: prints what a plugin has recently logged, and its faults.

use std::time::Duration;

use serde_json::Value;
use tidegate_api::plugins::logs::{PluginLog, PluginLogLine};
use tokio::time::sleep;

use super::arguments::plugin_path;
use crate::cli::client;
use crate::cli::client::consumer::{stop_token, unless_stopped};
use crate::cli::client::{GatewayClient, decode};
use crate::cli::terminal::{eprint, print};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `tidegate plugin logs`.
///
/// # Errors
/// Fails if the gateway refuses a request, or cannot be reached for the first one.
pub(super) async fn run(client: &GatewayClient, name: &str, follow: bool, json: bool) -> anyhow::Result<()> {
    let response = fetch(client, name, 0).await?;
    let log: PluginLog = decode(&response)?;
    print_log(&response, &log, json)?;
    if log.last == 0 {
        eprint(&format!(
            "'{name}' has logged nothing since the gateway started. Its faults and what it prints, as with \
             console.log, appear here when a subscription, output, input or rule runs it; trials do not."
        ));
    }
    if !follow {
        return Ok(());
    }
    let stop = stop_token()?;
    unless_stopped(&stop, print_new_lines(client, name, log.last, json)).await.unwrap_or(Ok(()))
}

async fn fetch(client: &GatewayClient, name: &str, after: u64) -> anyhow::Result<Value> {
    client.get_unlimited(&format!("{}/logs?after={after}", plugin_path(name, None))).await
}

/// Polls until a request fails for good. It waits for a gateway that restarts.
async fn print_new_lines(client: &GatewayClient, name: &str, mut after: u64, json: bool) -> anyhow::Result<()> {
    let mut is_failing = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let response = match fetch(client, name, after).await {
            Ok(response) => response,
            Err(error) if error.downcast_ref::<client::Error>().is_some_and(client::Error::is_transient) => {
                if !is_failing {
                    eprint(&format!("{error}; trying again"));
                }
                is_failing = true;
                continue;
            }
            Err(error) => return Err(error),
        };
        is_failing = false;
        let log: PluginLog = decode(&response)?;
        if log.last != after {
            print_log(&response, &log, json)?;
        }
        after = log.last;
    }
}

fn print_log(response: &Value, log: &PluginLog, json: bool) -> anyhow::Result<()> {
    if json {
        return print(&[response]);
    }
    if log.dropped > 0 {
        eprint(&format!(
            "earlier lines were dropped, because the gateway keeps only the newest ones of each plugin: {}",
            log.dropped
        ));
    }
    print(&log.lines.iter().flat_map(format_line).collect::<Vec<_>>())?;
    if log.hidden > 0 {
        eprint(&format!(
            "lines are hidden, because you may not read the data of their subscription, output, input or rule: {}",
            log.hidden
        ));
    }
    Ok(())
}

/// The line, and its stack indented below it.
fn format_line(line: &PluginLogLine) -> Vec<String> {
    let PluginLogLine { time, level, version, used_by, device, text, stack, .. } = line;
    let version = version.map_or_else(|| "built-in".to_owned(), |version| format!("v{version}"));
    let device = device.as_ref().map(|device| format!(", {device}")).unwrap_or_default();
    let mut lines = vec![format!("{time} {level:<5} {version} {used_by}{device}: {text}")];
    lines.extend(stack.as_deref().unwrap_or_default().lines().map(|frame| format!("    {frame}")));
    lines
}
