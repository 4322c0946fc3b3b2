//! `tidegate device watch`

use std::io;
use std::ops::ControlFlow;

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
    let mut printer = ValuePrinter { args, partial_line: Vec::new(), is_ready: false, printed: 0, outcome: None };
    let downloaded = client.download(Method::GET, &path, Bytes::new(), &mut printer).await;
    if let Some(outcome) = printer.outcome {
        return outcome;
    }
    if printer.is_ready {
        downloaded.context("the connection to the gateway broke; check that it is running")?;
    } else {
        downloaded?;
    }
    bail!("the gateway ended the stream: it is stopping, the device was deleted, or your access has changed")
}

/// Receives the bytes of the live stream, and prints its values.
struct ValuePrinter<'a> {
    args: &'a WatchArgs,
    partial_line: Vec<u8>,
    /// Whether the gateway has accepted the request.
    is_ready: bool,
    printed: u64,
    /// The result of the command, once the printer has ended the download.
    outcome: Option<anyhow::Result<()>>,
}

impl ValuePrinter<'_> {
    fn handle_line(&mut self, line: &[u8]) -> anyhow::Result<ControlFlow<()>> {
        let line: Value = serde_json::from_slice(line).context("the response is not JSON: check TIDEGATE_URL")?;
        match decode(&line)? {
            ValueStreamLine::Ready => {
                self.is_ready = true;
                eprint("waiting for values; press Ctrl-C to stop");
            }
            ValueStreamLine::Skipped { count } => {
                eprint(&format!("skipped {count} messages that arrived too fast to show"));
            }
            ValueStreamLine::Values(report) => {
                let rows = if self.args.json { vec![line.to_string()] } else { describe(&report) };
                for row in rows {
                    print(&[row])?;
                    self.printed += 1;
                    if self.args.count == Some(self.printed) {
                        return Ok(ControlFlow::Break(()));
                    }
                }
            }
            ValueStreamLine::Other => {}
        }
        Ok(ControlFlow::Continue(()))
    }
}

impl io::Write for ValuePrinter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(part);
            if !part.ends_with(b"\n") {
                break;
            }
            let line = std::mem::take(&mut self.partial_line);
            let handled = self.handle_line(&line);
            if !matches!(handled, Ok(ControlFlow::Continue(()))) {
                self.outcome = Some(handled.map(drop));
                return Err(io::ErrorKind::BrokenPipe.into());
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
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
