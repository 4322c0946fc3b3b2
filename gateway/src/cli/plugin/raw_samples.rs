//! Raw messages for decoders, from options, from standard input or from an input of the gateway.

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use hyper::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_api::inputs::drivers::DriverFrames;
use tidegate_api::plugins::samples::RawSample;
use tidegate_plugin::model::exchange::parse_hex;

use super::arguments::input_path;
use super::sample_input;
use super::sample_input::{InputSample, RawMessageList};
use crate::cli::client::GatewayClient;
use crate::cli::terminal::eprint;

pub(super) const NO_SAMPLES: &str = "the input has not received a message yet; pass one with --topic and --payload";

// The command that uses these options defines `--topic`.
#[derive(Args, Debug)]
pub(super) struct PayloadArgs {
    /// Payload of the raw message, as text
    #[arg(long, value_name = "TEXT", requires = "topic", allow_hyphen_values = true)]
    payload: Option<String>,
    /// Payload of the raw message in hexadecimal, such as 01ff
    #[arg(long, value_name = "BYTES", requires = "topic", conflicts_with = "payload", value_parser = parse_hex)]
    hex: Option<Bytes>,
    /// Client id of the raw message (default: sample)
    #[arg(long, value_name = "ID", requires = "topic")]
    client_id: Option<String>,
    /// User that published the raw message, for decoders that use {user}
    #[arg(long, value_name = "NAME", requires = "topic")]
    publisher: Option<String>,
}

impl PayloadArgs {
    pub(super) fn is_given(&self) -> bool {
        self.payload.is_some() || self.hex.is_some()
    }

    /// The message in its JSON form, or `None` without a topic.
    pub(super) fn to_message(&self, topic: Option<&str>) -> anyhow::Result<Option<Box<RawValue>>> {
        let Some(topic) = topic else {
            ensure!(!self.is_given(), "--payload and --hex need --topic");
            return Ok(None);
        };
        ensure!(self.is_given(), "--topic is the topic of one raw message: add its --payload or --hex");
        let message = RawSample {
            topic: topic.to_owned(),
            client_id: self.client_id.clone(),
            user: self.publisher.clone(),
            payload: self.payload.clone().map(Value::from),
            payload_base64: self.hex.as_ref().map(|bytes| STANDARD.encode(bytes)),
            ..RawSample::default()
        };
        Ok(Some(to_raw_value(&message)?))
    }
}

/// Reads all raw messages from standard input. The gateway validates their fields.
pub(super) fn read_stdin() -> anyhow::Result<Vec<Box<RawValue>>> {
    let to_json = |sample: InputSample| {
        let location = sample.location();
        tidegate_base::json::parse::<Box<RawValue>>(sample.text.as_bytes()).context(location)
    };
    sample_input::raw_from_stdin().map(|sample| sample.and_then(to_json)).collect()
}

/// What it takes to run a local decoder as an input of the gateway would.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RemoteInput {
    pub(super) topic: String,
    pub(super) source_key: Option<String>,
    #[serde(alias = "driver")]
    pub(super) decoder: RemoteDecoder,
    #[serde(skip)]
    pub(super) samples: Vec<Box<RawValue>>,
}

#[derive(Deserialize)]
pub(super) struct RemoteDecoder {
    pub(super) settings: Option<Box<RawValue>>,
}

impl RemoteInput {
    pub(super) async fn fetch(client: &GatewayClient, name: &str, with_samples: bool) -> anyhow::Result<Self> {
        let mut input: Self = get_json(client, &input_path(name)).await?;
        if with_samples {
            input.samples =
                get_json::<RawMessageList>(client, &format!("{}/samples", input_path(name))).await?.messages;
            if input.samples.is_empty() {
                eprint(NO_SAMPLES);
            }
        }
        Ok(input)
    }
}

/// The last frames of an input with a driver, as the text of an exchange.
pub(super) async fn fetch_frames(client: &GatewayClient, name: &str) -> anyhow::Result<String> {
    let DriverFrames { frames } = get_json(client, &format!("{}/frames", input_path(name))).await?;
    ensure!(!frames.is_empty(), "the input has no frames yet; `tidegate input show {name}` shows its connection");
    Ok(frames.join("\n"))
}

/// Unlike [`GatewayClient::get`], this has no size limit and keeps the digits of numbers.
async fn get_json<T: DeserializeOwned>(client: &GatewayClient, path: &str) -> anyhow::Result<T> {
    let mut response = Vec::new();
    client.download(Method::GET, path, Bytes::new(), &mut response).await?;
    Ok(serde_json::from_slice(&response)?)
}
