//! The fields of an MQTT output or a bridge that apply to the whole connection.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::http::uri::PathAndQuery;
use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::Secret;

use super::sas_token::SasSigner;
use super::strings::{MAX_STRING_BYTES, is_disallowed};
use crate::connection_options::{ConnectionFields, ConnectionOptions};
use crate::endpoint::RemoteEndpoint;
use crate::field_checks::{check_bytes, default_qos};

const DEFAULT_SAS_TOKEN_SECONDS: u64 = 3600;

/// The connection fields as the user wrote them, to be flattened into the struct of an output or a bridge.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LoginFields {
    /// The client ID at the broker. Outputs with the same broker and client ID share one connection, and must have the
    /// same login and connection fields. Default: a random ID that begins with `tidegate`.
    client_id: Option<String>,
    /// The idle time after which the gateway pings the broker. Default: 30.
    #[schemars(range(min = 1))]
    keep_alive_seconds: Option<u16>,
    /// A message that the broker publishes when the connection breaks, but not when the gateway stops normally or the
    /// output or bridge is edited or deleted. An output with a will stays connected even if it has nothing to send.
    will: Option<WillOptions>,
    /// A path such as `/mqtt`, for MQTT over WebSocket. The default port is then 443 for `mqtts://` and 80 for
    /// `mqtt://`.
    #[schemars(length(max = 2048))]
    web_socket: Option<String>,
    /// The key of an Azure IoT Hub device, in Base64. Each connection then logs in with a new SAS token instead of a
    /// password. `clientId` must be the device's ID, and `qos` 0 or 1. Responses show the key as `***`.
    #[schemars(length(max = 256))]
    pub sas_key: Option<Secret>,
    /// The lifetime of each SAS token, up to a year. Only with `sasKey`. Default: 3600.
    #[schemars(range(min = 4, max = 31_536_000))]
    sas_token_seconds: Option<u64>,
    #[serde(flatten)]
    connection: ConnectionFields,
}

/// The options of a broker connection, besides the endpoint and the credentials.
#[derive(Default, PartialEq, Eq, Hash)]
pub struct LoginOptions {
    pub(crate) connection: ConnectionOptions,
    /// `None` gives each connection a random id.
    pub client_id: Option<String>,
    pub(crate) keep_alive_seconds: Option<u16>,
    /// What the broker publishes if the connection breaks.
    pub will: Option<WillOptions>,
    /// The path and query for MQTT over WebSocket.
    pub(crate) websocket_path: Option<String>,
    /// Creates the password for each connection to Azure IoT Hub.
    pub sas: Option<SasSigner>,
}

/// The message that a broker publishes if the connection breaks.
#[derive(Clone, PartialEq, Eq, Hash, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WillOptions {
    /// The topic of the will, without wildcards or placeholders.
    pub topic: String,
    /// The text of the will, of up to 65,535 bytes. Default: empty.
    #[serde(default)]
    pub payload: String,
    /// The quality of service of the will. Default: 1.
    #[serde(default = "default_qos")]
    #[schemars(range(max = 2))]
    pub qos: u8,
    /// Whether the broker retains the will. The gateway publishes nothing when it connects, so a retained will stays
    /// until another message replaces it. Default: `false`.
    #[serde(default)]
    pub retained: bool,
}

impl LoginFields {
    pub(crate) fn to_options(&self, endpoint: &RemoteEndpoint) -> Result<LoginOptions, InvalidInput> {
        if let Some(client_id) = &self.client_id {
            check_mqtt_string("clientId", client_id)?;
        }
        if let Some(will) = &self.will {
            check_will(will).map_err(|error| error.within("will"))?;
        }
        if self.web_socket.as_deref().is_some_and(|path| !is_url_path(path)) {
            return Err(InvalidInput::new("webSocket", "must be a URL path, such as /mqtt"));
        }
        Ok(LoginOptions {
            connection: self.connection.to_options(endpoint)?,
            client_id: self.client_id.clone(),
            keep_alive_seconds: self.keep_alive_seconds,
            will: self.will.clone(),
            websocket_path: self.web_socket.clone(),
            sas: self.sas_signer()?,
        })
    }

    fn sas_signer(&self) -> Result<Option<SasSigner>, InvalidInput> {
        let (key, seconds) = match (&self.sas_key, self.sas_token_seconds) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err(InvalidInput::new("sasTokenSeconds", "only applies with sasKey")),
            (Some(key), seconds) => (key, seconds.unwrap_or(DEFAULT_SAS_TOKEN_SECONDS)),
        };
        let Some(key) = STANDARD.decode(key.trim()).ok().filter(|key| !key.is_empty()) else {
            let reason = "must be the device's key in Base64; in a connection string it is SharedAccessKey";
            return Err(InvalidInput::new("sasKey", reason));
        };
        if self.client_id.is_none() {
            return Err(InvalidInput::new("clientId", "is missing; with sasKey it must be the device id"));
        }
        Ok(Some(SasSigner { key, lifetime: Duration::from_secs(seconds) }))
    }
}

impl LoginOptions {
    /// Whether a second connection would do harm: it would take over the client id, or leave a second will.
    pub fn needs_single_connection(&self) -> bool {
        self.client_id.is_some() || self.will.is_some()
    }
}

/// Checks a field that is sent as an MQTT string.
pub(crate) fn check_mqtt_string(field: &str, text: &str) -> Result<(), InvalidInput> {
    if text.is_empty() || text.contains(is_disallowed) {
        return Err(InvalidInput::new(field, "must not be empty, or contain control characters or noncharacters"));
    }
    check_bytes(field, text, MAX_STRING_BYTES)
}

fn check_will(WillOptions { topic, payload, .. }: &WillOptions) -> Result<(), InvalidInput> {
    check_mqtt_string("topic", topic)?;
    if topic.contains(['+', '#']) {
        return Err(InvalidInput::new("topic", "must not contain the wildcards + and #"));
    }
    if topic.contains(['{', '}']) {
        return Err(InvalidInput::new("topic", "must not contain placeholders, because a will belongs to no message"));
    }
    check_bytes("payload", payload, MAX_STRING_BYTES)
}

fn is_url_path(path: &str) -> bool {
    path.starts_with('/') && path.is_ascii() && !path.contains('#') && path.parse::<PathAndQuery>().is_ok()
}
