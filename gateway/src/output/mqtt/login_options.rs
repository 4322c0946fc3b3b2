//! Parses the fields of an MQTT push target that apply to the whole connection.

use std::ops::RangeInclusive;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::http::uri::PathAndQuery;

use super::sas_token::SasSigner;
use super::strings::{MAX_STRING_BYTES, is_disallowed};
use crate::base::json::{self, InvalidInput, JsonFields, JsonLimits};
use crate::output::connection_options::{ConnectionOptions, parse_object, parse_text};

const MAX_WEBSOCKET_PATH_BYTES: usize = 2048;
const MAX_SAS_KEY_BYTES: usize = 256;
const DEFAULT_SAS_TOKEN_SECONDS: u32 = 3600;
/// Up to a year.
const SAS_TOKEN_SECONDS: RangeInclusive<u32> = 4..=31_536_000;

/// The options of a broker connection, besides the endpoint and the credentials.
#[derive(Default, PartialEq, Eq, Hash)]
pub(super) struct LoginOptions {
    pub connection: ConnectionOptions,
    /// `None` gives each connection a random id.
    pub client_id: Option<String>,
    pub keep_alive_seconds: Option<u16>,
    pub will: Option<WillOptions>,
    /// The path and query for MQTT over WebSocket.
    pub websocket_path: Option<String>,
    pub sas: Option<SasSigner>,
}

/// The message that the broker publishes when the connection breaks.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct WillOptions {
    pub topic: String,
    pub payload: String,
    pub qos: u8,
    pub retained: bool,
}

impl LoginOptions {
    /// Reads `clientId`, `keepAliveSeconds`, `will`, `webSocket`, `sasKey` and `sasTokenSeconds`.
    pub(super) fn parse(
        fields: &JsonFields<'_>,
        connection: ConnectionOptions,
        limits: &JsonLimits,
    ) -> Result<Self, InvalidInput> {
        let (client_id, sas) = (parse_mqtt_string(fields, "clientId")?, parse_sas(fields)?);
        if sas.is_some() && client_id.is_none() {
            return Err(InvalidInput::new("clientId", "is missing; with sasKey it must be the device id"));
        }
        Ok(Self {
            connection,
            client_id,
            keep_alive_seconds: fields.whole_number("keepAliveSeconds", 1..=u16::MAX)?,
            will: parse_object(fields, "will", limits, parse_will)?,
            websocket_path: parse_websocket_path(fields)?,
            sas,
        })
    }

    /// Whether a second connection would do harm: it would take over the client id, or leave a second will.
    pub(super) fn needs_single_connection(&self) -> bool {
        self.client_id.is_some() || self.will.is_some()
    }
}

/// Reads an optional string that is sent as an MQTT string.
pub(super) fn parse_mqtt_string(fields: &JsonFields<'_>, name: &str) -> Result<Option<String>, InvalidInput> {
    match parse_text(fields, name, MAX_STRING_BYTES)? {
        Some(text) if text.is_empty() || text.contains(is_disallowed) => {
            Err(InvalidInput::new(name, "must not be empty, or contain control characters or noncharacters"))
        }
        text => Ok(text),
    }
}

pub(super) fn parse_retained(fields: &JsonFields<'_>) -> Result<bool, InvalidInput> {
    fields.get("retained").map_or(Ok(false), |raw| json::boolean(raw, "retained"))
}

fn parse_will(fields: &JsonFields<'_>) -> Result<WillOptions, InvalidInput> {
    fields.reject_unknown(&["topic", "payload", "qos", "retained"])?;
    let topic = parse_mqtt_string(fields, "topic")?.ok_or_else(|| InvalidInput::new("topic", "is missing"))?;
    if topic.contains(['+', '#']) {
        return Err(InvalidInput::new("topic", "must not contain the wildcards + and #"));
    }
    if topic.contains(['{', '}']) {
        return Err(InvalidInput::new("topic", "must not contain placeholders, because a will belongs to no message"));
    }
    Ok(WillOptions {
        topic,
        payload: parse_text(fields, "payload", MAX_STRING_BYTES)?.unwrap_or_default(),
        qos: fields.whole_number("qos", 0..=2)?.unwrap_or(1),
        retained: parse_retained(fields)?,
    })
}

fn parse_websocket_path(fields: &JsonFields<'_>) -> Result<Option<String>, InvalidInput> {
    let is_path = |path: &str| {
        path.starts_with('/') && path.is_ascii() && !path.contains('#') && path.parse::<PathAndQuery>().is_ok()
    };
    match parse_text(fields, "webSocket", MAX_WEBSOCKET_PATH_BYTES)? {
        Some(path) if !is_path(&path) => Err(InvalidInput::new("webSocket", "must be a URL path, such as /mqtt")),
        path => Ok(path),
    }
}

fn parse_sas(fields: &JsonFields<'_>) -> Result<Option<SasSigner>, InvalidInput> {
    let seconds = fields.whole_number("sasTokenSeconds", SAS_TOKEN_SECONDS)?;
    let Some(key) = parse_text(fields, "sasKey", MAX_SAS_KEY_BYTES)? else {
        return seconds.map_or(Ok(None), |_| Err(InvalidInput::new("sasTokenSeconds", "only applies with sasKey")));
    };
    let key = STANDARD.decode(key.trim()).ok().filter(|key| !key.is_empty()).ok_or_else(|| {
        InvalidInput::new("sasKey", "must be the device's key in Base64; in a connection string it is SharedAccessKey")
    })?;
    Ok(Some(SasSigner { key, lifetime: Duration::from_secs(seconds.unwrap_or(DEFAULT_SAS_TOKEN_SECONDS).into()) }))
}
