//! Parses the options of a push target that say what is sent and how fast: format, batches and limits.

use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;

use super::http_transport::BatchEncoding;
use super::influx_precision::Precision;
use super::transport::BatchLimits;
use super::uplink::UplinkOptions;
use crate::base::json::{self, InvalidInput, JsonFields, JsonLimits};

/// The default `consumer.window`, which limits a consumer's messages in flight.
const MAX_BATCH_MESSAGES: usize = 1_000;
const DEFAULT_BATCH_BYTES: usize = 1 << 20;
const MAX_BATCH_BYTES: usize = 16 << 20;
const MAX_CONTENT_TYPE_BYTES: usize = 255;
const MAX_GATEWAY_ID_BYTES: usize = 128;

/// What a push consumer sends for a message.
#[derive(Clone, Debug)]
pub(super) enum PushFormat {
    /// The body over HTTP and Kafka. For brokers and streams, a JSON object with the metadata and the body.
    Default,
    /// The body alone.
    Raw,
    /// InfluxDB's line protocol.
    Influx(Precision),
    Cumulocity(UplinkOptions),
}

/// The options that all protocols, or all HTTP formats, share.
#[derive(Clone, Debug)]
pub(super) struct SendOptions {
    pub format: PushFormat,
    pub content_type: Option<Arc<str>>,
    pub batch: Option<(BatchLimits, BatchEncoding)>,
    pub gzip: bool,
    pub max_per_second: Option<u32>,
    pub max_in_flight: Option<usize>,
    pub max_message_bytes: Option<usize>,
    pub has_dead_letters: bool,
}

impl SendOptions {
    /// Reads the options from the fields of a target. `http_uri` is the target's URI, if it is an HTTP endpoint.
    pub(super) fn parse(
        fields: &JsonFields<'_>,
        http_uri: Option<&Uri>,
        limits: &JsonLimits,
    ) -> Result<Self, InvalidInput> {
        let format = parse_format(fields, http_uri)?;
        reject_options_of_other_formats(fields, &format)?;
        let always_batches = matches!(format, PushFormat::Influx(_) | PushFormat::Cumulocity(_));
        let batch = fields.get("batch").or(always_batches.then_some("{}"));
        let batch =
            batch.map(|raw| parse_batch(raw, &format, limits).map_err(|error| error.within("batch"))).transpose()?;
        // A consumer without a format or batches may have been written for a release without dead letters.
        let has_new_options = batch.is_some() || !matches!(format, PushFormat::Default);
        Ok(Self {
            content_type: fields.get("contentType").map(parse_content_type).transpose()?,
            batch,
            gzip: flag(fields, "gzip")?.unwrap_or(matches!(format, PushFormat::Influx(_))),
            max_per_second: fields.whole_number("maxPerSecond", 1..=1_000_000)?,
            max_in_flight: fields.whole_number("maxInFlight", 1..=256)?,
            max_message_bytes: fields.whole_number("maxMessageBytes", 1..=256 << 20)?,
            has_dead_letters: flag(fields, "deadLetters")?.unwrap_or(has_new_options),
            format,
        })
    }

    /// The media type of a batch.
    pub(super) fn batch_media_type(&self, encoding: BatchEncoding) -> Arc<str> {
        let default = match (&self.format, encoding) {
            (PushFormat::Influx(_), _) => "text/plain;charset=utf-8",
            (_, BatchEncoding::JsonArray) => "application/json",
            (_, BatchEncoding::Lines) => "application/x-ndjson",
        };
        self.content_type.clone().unwrap_or_else(|| default.into())
    }
}

fn parse_format(fields: &JsonFields<'_>, http_uri: Option<&Uri>) -> Result<PushFormat, InvalidInput> {
    let Some(raw) = fields.get("format") else { return Ok(PushFormat::Default) };
    match (&*json::string(raw, "format")?, http_uri) {
        ("raw", _) => Ok(PushFormat::Raw),
        ("influx", Some(uri)) if uri.path() == "/" => Err(InvalidInput::new(
            "uri",
            "must have InfluxDB's write path: /write?db=NAME for version 1, or /api/v2/write?org=NAME&bucket=NAME",
        )),
        ("influx", Some(uri)) => Precision::from_uri(uri).map(PushFormat::Influx),
        ("cumulocity", Some(uri)) => parse_uplink(fields, uri).map(PushFormat::Cumulocity),
        (name @ ("influx" | "cumulocity"), None) => {
            Err(InvalidInput::new("format", format!("{name} needs a URI that begins with https:// or http://")))
        }
        _ => Err(InvalidInput::new("format", "must be raw, influx or cumulocity, or be left out")),
    }
}

fn reject_options_of_other_formats(fields: &JsonFields<'_>, format: &PushFormat) -> Result<(), InvalidInput> {
    let is_uplink = matches!(format, PushFormat::Cumulocity(_));
    let rules = [
        ("contentType", matches!(format, PushFormat::Raw), "is for the format raw only"),
        ("gatewayId", is_uplink, "is for the format cumulocity only"),
        ("operationPollSeconds", is_uplink, "is for the format cumulocity only"),
        ("gzip", !is_uplink, "is not available for the format cumulocity"),
    ];
    match rules.into_iter().find(|(name, is_allowed, _)| !is_allowed && fields.get(name).is_some()) {
        Some((name, _, reason)) => Err(InvalidInput::new(name, reason)),
        None => Ok(()),
    }
}

fn parse_uplink(fields: &JsonFields<'_>, uri: &Uri) -> Result<UplinkOptions, InvalidInput> {
    if uri.query().is_some() || uri.path().contains('{') {
        let reason = "must be the tenant's URL without a query or placeholders, such as https://example.cumulocity.com";
        return Err(InvalidInput::new("uri", reason));
    }
    let required = |name: &str| {
        let raw = fields.get(name).ok_or_else(|| InvalidInput::new(name, "is required for the format cumulocity"))?;
        json::string(raw, name).map(String::from)
    };
    let (gateway_id, user) = (required("gatewayId")?, required("user")?);
    required("password")?;
    // With a colon, the external ids of two gateways' devices could be the same.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !(1..=MAX_GATEWAY_ID_BYTES).contains(&gateway_id.len()) || !gateway_id.bytes().all(is_allowed) {
        let reason = format!("must have 1 to {MAX_GATEWAY_ID_BYTES} letters, digits and . _ -, such as box1");
        return Err(InvalidInput::new("gatewayId", reason));
    }
    let poll_seconds = fields.whole_number("operationPollSeconds", 1..=86_400)?.unwrap_or(5);
    Ok(UplinkOptions { gateway_id, user, operation_poll_interval: Duration::from_secs(poll_seconds) })
}

fn parse_batch(
    raw: &str,
    format: &PushFormat,
    limits: &JsonLimits,
) -> Result<(BatchLimits, BatchEncoding), InvalidInput> {
    let fields = JsonFields::from_validated(raw, limits)?;
    fields.reject_unknown(&["maxMessages", "maxBytes", "maxDelayMs", "encoding"])?;
    let encoding = fields.get("encoding").map(|raw| json::string(raw, "encoding")).transpose()?;
    let encoding = match (format, encoding.as_deref()) {
        (PushFormat::Influx(_) | PushFormat::Cumulocity(_), Some(_)) => {
            return Err(InvalidInput::new("encoding", "is determined by the format, so leave it out"));
        }
        (PushFormat::Influx(_), None) | (_, Some("lines")) => BatchEncoding::Lines,
        (_, None | Some("array")) => BatchEncoding::JsonArray,
        _ => return Err(InvalidInput::new("encoding", "must be array or lines")),
    };
    let default_delay_ms = if matches!(format, PushFormat::Cumulocity(_)) { 0 } else { 1_000 };
    let max_messages = fields.whole_number("maxMessages", 1..=MAX_BATCH_MESSAGES)?.unwrap_or(MAX_BATCH_MESSAGES);
    let max_bytes = fields.whole_number("maxBytes", 1..=MAX_BATCH_BYTES)?.unwrap_or(DEFAULT_BATCH_BYTES);
    let delay_ms = fields.whole_number("maxDelayMs", 0..=3_600_000)?.unwrap_or(default_delay_ms);
    Ok((BatchLimits { max_messages, max_bytes, max_delay: Duration::from_millis(delay_ms) }, encoding))
}

fn parse_content_type(raw: &str) -> Result<Arc<str>, InvalidInput> {
    let text = json::string(raw, "contentType")?;
    let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
    if text.len() > MAX_CONTENT_TYPE_BYTES || !text.contains('/') || !is_printable {
        let reason =
            format!("must be a media type such as text/csv, of at most {MAX_CONTENT_TYPE_BYTES} ASCII characters");
        return Err(InvalidInput::new("contentType", reason));
    }
    Ok(text.into())
}

/// Reads an optional boolean field.
pub(super) fn flag(fields: &JsonFields<'_>, name: &str) -> Result<Option<bool>, InvalidInput> {
    fields.get(name).map(|raw| json::boolean(raw, name)).transpose()
}
