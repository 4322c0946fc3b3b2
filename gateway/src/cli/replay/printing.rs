//! `tidegate listen --from`: prints history as a queue's consumers would get it.

use std::borrow::Cow;
use std::io;
use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::Method;
use serde::Deserialize;
use serde_json::value::RawValue;
use tidegate_api::replay::stream::StatusLine;
use tidegate_base::media_type;
use tidegate_base::notification_frame::BASE64_HEADER;
use tidegate_core::replay::ReplayPhase;

use super::progress::ProgressReport;
use crate::cli::client::GatewayClient;
use crate::cli::client::consumer::ParsedFrame;
use crate::cli::message_lines::MessageLines;
use crate::cli::terminal::{eprint, escape_line, print_escaped};

/// The gateway sends its status about once a second, unless a plugin is very slow.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const STATUS_PREFIX: &str = r#"{"replay":"#;

/// The fields of a message that its line needs.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PlainMessage<'a> {
    #[serde(borrow)]
    body: Option<&'a RawValue>,
    body_base64: Option<&'a str>,
    #[serde(borrow)]
    content_type: Cow<'a, str>,
    api: &'a str,
    action: &'a str,
    source: &'a str,
}

/// Converts a message to the frame that `listen` gets for a live one.
fn to_frame(tenant: &str, json: &str) -> serde_json::Result<String> {
    let PlainMessage { body, body_base64, content_type, api, action, source } = serde_json::from_str(json)?;
    let mut body = Cow::Borrowed(body_base64.unwrap_or_else(|| body.map_or("null", RawValue::get)));
    if body_base64.is_none() && !media_type::is_json(&content_type) {
        body = serde_json::from_str::<String>(&body)?.into();
    }
    let encoding = if body_base64.is_some() { format!("{BASE64_HEADER}\n") } else { String::new() };
    Ok(format!("\n/{tenant}/{api}/{source}\n{action}\n{encoding}\n{body}"))
}

/// Prints the replay at `path`, or its first `count` messages. With `json`, they are printed as the gateway sends them.
pub(crate) async fn print_history(
    client: &GatewayClient,
    tenant: &str,
    path: &str,
    json: bool,
    count: Option<u64>,
) -> anyhow::Result<()> {
    let mut body = client.open_download(Method::GET, path, Bytes::new()).await?;
    let mut remaining = count.unwrap_or(u64::MAX);
    let mut lines = MessageLines::for_stdout();
    let mut report = None;
    let mut pending = Vec::new();
    while remaining > 0 {
        let Ok(Some(Ok(frame))) = tokio::time::timeout(IDLE_TIMEOUT, body.frame()).await else {
            bail!("the replay is incomplete: the connection was lost");
        };
        pending.extend_from_slice(&frame.into_data().unwrap_or_default());
        let Some(last_break) = memchr::memrchr(b'\n', &pending) else { continue };
        let mut output = String::new();
        let mut latest = None;
        for line in String::from_utf8_lossy(&pending[..last_break]).split('\n') {
            if line.starts_with(STATUS_PREFIX) {
                let StatusLine { replay } = serde_json::from_str(line).context("the gateway's status is unreadable")?;
                report.get_or_insert_with(|| ProgressReport::begin(&replay));
                latest = Some(replay);
            } else if remaining > 0 {
                remaining -= 1;
                output += &if json {
                    escape_line(line) + "\n"
                } else {
                    lines.format(client, &ParsedFrame::parse(&to_frame(tenant, line)?)).await
                };
            }
        }
        pending.drain(..=last_break);
        print_escaped(&output)?;
        let Some(status) = latest.filter(|_| remaining > 0) else { continue };
        if let Some(report) = report.take_if(|_| status.state != ReplayPhase::Running) {
            eprint(&report.end(&status)?);
            break;
        }
        // On a terminal, the messages themselves show the progress.
        if let Some(report) = report.as_mut().filter(|_| !io::stdout().is_terminal() || status.sent == 0) {
            report.update(&status);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn bodies_are_printed_as_live_ones_are() {
        for (fields, expected) in [
            (r#""body":{"a":1.50},"contentType":"application/json""#, r#"{"a":1.50}"#),
            (r#""body":null,"contentType":"application/json""#, "null"),
            (r#""body":"a,\"b\"\nc","contentType":"text/csv""#, r#"a,"b" c"#),
            (r#""bodyBase64":"AAE=","contentType":"application/octet-stream""#, "base64:AAE="),
        ] {
            let json = format!(r#"{{{fields},"api":"events","action":"CREATE","source":"7"}}"#);
            assert_eq!(
                ParsedFrame::parse(&to_frame("edge", &json).unwrap()).to_line(),
                format!("/edge/events/7 CREATE {expected}\n")
            );
        }
    }
}
