//! `tidegate device watch`

use anyhow::{Context as _, bail};
use bytes::Bytes;
use clap::Args;
use form_urlencoded::Serializer;
use hyper::Method;
use serde_json::Value;
use tidegate_api::devices::{LatestValue, ValueReport};
use tidegate_api::live::stream::{LIVE_PATH, ValueStreamLine};

use super::lookup::expand_number;
use super::values::{named_values, value_with_unit};
use crate::cli::client::lines::ResponseLines;
use crate::cli::client::{GatewayClient, decode};
use crate::cli::terminal::{eprint, print};

/// `tidegate device watch`
#[derive(Args, Debug)]
pub(super) struct WatchArgs {
    /// The device's serial or other external id, or its number as in id:42 [default: all devices]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    device: Option<String>,
    /// Exit after printing this many lines
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print one line of JSON for the values that arrive together
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(client: &GatewayClient, args: &WatchArgs) -> anyhow::Result<()> {
    let mut query = Serializer::new(String::new());
    query.append_pair("values", "true");
    if let Some(device) = &args.device {
        query.append_pair("device", &expand_number(client, device).await);
    }
    let path = format!("{LIVE_PATH}?{}", query.finish());
    let mut lines = ResponseLines::new(client.open_download(Method::GET, &path, Bytes::new()).await?);
    let mut is_ready = false;
    let mut printed = 0;
    loop {
        let line = match lines.next_line(usize::MAX).await {
            Err(error) if is_ready => {
                return Err(error).context("the connection to the gateway broke; check that it is running");
            }
            line => line?,
        };
        let Some(line) = line else {
            bail!("the gateway ended the stream: it is stopping, the device was deleted, or your access has changed");
        };
        let line: Value = serde_json::from_slice(&line).context("the response is not JSON: check TIDEGATE_URL")?;
        match decode(&line)? {
            ValueStreamLine::Ready => {
                is_ready = true;
                eprint("waiting for values; press Ctrl-C to stop");
            }
            ValueStreamLine::Skipped { count } => {
                eprint(&format!("skipped {count} messages that arrived too fast to show"));
            }
            ValueStreamLine::Values(report) => {
                let rows = if args.json { vec![line.to_string()] } else { describe(&report) };
                for row in rows {
                    print(&[row])?;
                    printed += 1;
                    if args.count == Some(printed) {
                        return Ok(());
                    }
                }
            }
            ValueStreamLine::Other => {}
        }
    }
}

fn describe(report: &ValueReport) -> Vec<String> {
    let row = |(name, value): (String, &LatestValue)| {
        format!("{}  {}/{name}  {}", value.time, report.id, value_with_unit(value))
    };
    let mut lines: Vec<_> = named_values(Some(&report.values), &report.ambiguous_values).into_iter().map(row).collect();
    lines.extend(report.unavailable.iter().map(|name| format!("{:24}  {}/{name}  unavailable", "", report.id)));
    lines
}
