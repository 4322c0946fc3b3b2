//! The options of `tidegate output create` and `update`, and how they change an output's `push` object.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use clap::builder::PossibleValuesParser;
use serde_json::{Map, Value, json};
use tidegate_api::outputs::queues::spec::OutputQueueSpec;
use tidegate_base::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::text::text_encoding::BYTE_ORDER_MARK;
use tidegate_engine::output::formats::influx::series_fields::SERIES_FIELDS;

use crate::cli::field_assignments::{FieldAssignments, merge, set_field};
use crate::cli::secrets::{read_secret, read_secret_file, read_variable};
use crate::cli::terminal::text;
use crate::features::FEATURES;

const LOGIN_HEADING: &str = "Login and connection";
const HTTP_HEADING: &str = "HTTP";
const MQTT_HEADING: &str = "MQTT";

/// The fields of an output. Those without an option keep their value.
#[derive(Args, Debug)]
pub(super) struct OutputOptions {
    /// The endpoint: https://, http://, mqtts://, mqtt://, stream: or kafka:
    #[arg(long, value_name = "URI")]
    pub(super) uri: Option<String>,
    /// What to send for each message (default: its body with its metadata)
    #[arg(long, value_name = "FORMAT", value_parser = PossibleValuesParser::new(FEATURES.output_kinds().format_names()))]
    format: Option<String>,
    /// Content type of the formats raw and template
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Add a constant tag in the formats influx and values, such as site=north; an empty TEXT removes it. Can be
    /// repeated
    #[arg(long = "tag", value_name = "NAME=TEXT")]
    tags: Vec<String>,
    /// Name of this gateway in the Cumulocity tenant or in Home Assistant's topics
    #[arg(long, value_name = "ID")]
    gateway_id: Option<String>,
    /// Whether a central gateway, Cumulocity or Home Assistant may set values (default for a new output: false); to
    /// allow only some devices, use --set 'setValues=["heater"]' instead
    #[arg(long, value_name = "BOOL")]
    set_values: Option<bool>,
    /// Maximum number of publications or requests per second
    #[arg(long, value_name = "N")]
    max_per_second: Option<u64>,
    /// Any fields of `push` as a JSON object, such as '{"keepAliveSeconds":60}'; null removes a field
    #[arg(long, value_name = "JSON", value_parser = parse_object)]
    options: Option<Map<String, Value>>,
    #[command(flatten)]
    assignments: FieldAssignments,

    /// User at the endpoint; the password is read from TIDEGATE_OUTPUT_PASSWORD
    #[arg(long, help_heading = LOGIN_HEADING, value_name = "USER")]
    endpoint_user: Option<String>,
    /// Read the password for the endpoint from this file
    #[arg(long, help_heading = LOGIN_HEADING, value_name = "FILE")]
    endpoint_password_file: Option<PathBuf>,
    /// PEM file with the client certificate
    #[arg(long, help_heading = LOGIN_HEADING, value_name = "FILE")]
    tls_certificate: Option<PathBuf>,
    /// PEM file with the key of the client certificate
    #[arg(long, help_heading = LOGIN_HEADING, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// PEM file with the CA certificates to trust for the endpoint
    #[arg(long, help_heading = LOGIN_HEADING, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Connect through this HTTP proxy, such as http://proxy:3128
    #[arg(long, help_heading = LOGIN_HEADING, value_name = "URL")]
    proxy: Option<String>,
    /// User at the proxy; the password is read from TIDEGATE_PROXY_PASSWORD
    #[arg(long, help_heading = LOGIN_HEADING, value_name = "USER")]
    proxy_user: Option<String>,
    /// Read the password for the proxy from this file
    #[arg(long, help_heading = LOGIN_HEADING, value_name = "FILE")]
    proxy_password_file: Option<PathBuf>,

    /// Add a header whose value is in an environment variable; can be repeated
    #[arg(long, help_heading = HTTP_HEADING, value_name = "NAME=VARIABLE", value_parser = parse_header_source)]
    header_env: Vec<(String, String)>,
    /// Add a header whose value is in a file; can be repeated
    #[arg(long, help_heading = HTTP_HEADING, value_name = "NAME=FILE", value_parser = parse_header_source)]
    header_file: Vec<(String, String)>,
    /// Read the secret that replaces {token} in the URI from this file
    #[arg(long, help_heading = HTTP_HEADING, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Send this text, such as '{status}: {name}: {text}'; implies --format template
    #[arg(long, help_heading = HTTP_HEADING, value_name = "TEMPLATE")]
    body: Option<String>,
    /// Also escape the values in --body for this markup
    #[arg(long, help_heading = HTTP_HEADING, value_name = "MARKUP", value_parser = ["slack"])]
    markup: Option<String>,
    /// Send up to this many messages in one request (at most 1000)
    #[arg(long, help_heading = HTTP_HEADING, value_name = "N")]
    batch: Option<u64>,
    /// Whether to compress requests
    #[arg(long, help_heading = HTTP_HEADING, value_name = "BOOL")]
    gzip: Option<bool>,
    /// Whether the statuses 302 and 303 count as delivered
    #[arg(long, help_heading = HTTP_HEADING, value_name = "BOOL")]
    accept_redirects: Option<bool>,

    /// Client id at the broker (default: a generated one)
    #[arg(long, help_heading = MQTT_HEADING, value_name = "ID")]
    client_id: Option<String>,
    /// Protocol version (default: mqtt5.0)
    #[arg(long, help_heading = MQTT_HEADING, value_name = "VERSION", value_parser = ["mqtt3.1.1", "mqtt5.0"])]
    mqtt_version: Option<String>,
    /// Quality of service: 0, 1 (default) or 2
    #[arg(long, help_heading = MQTT_HEADING, value_name = "QOS")]
    qos: Option<u8>,
    /// Whether the broker retains the messages
    #[arg(long, help_heading = MQTT_HEADING, value_name = "BOOL")]
    retained: Option<bool>,
    /// Offer this protocol in the TLS handshake, such as x-amzn-mqtt-ca
    #[arg(long, help_heading = MQTT_HEADING, value_name = "PROTOCOL")]
    alpn: Option<String>,
    /// Connect over WebSocket at this path, such as /mqtt
    #[arg(long, help_heading = MQTT_HEADING, value_name = "PATH")]
    web_socket: Option<String>,
    /// Read the key of an Azure IoT Hub device from this file
    #[arg(long, help_heading = MQTT_HEADING, value_name = "FILE")]
    sas_key_file: Option<PathBuf>,
}

impl OutputOptions {
    /// Applies `--options` first, and `--set` last.
    pub(super) fn apply(&self, push: &mut Value) -> anyhow::Result<()> {
        let kept_fields = SERIES_FIELDS.map(|name| (name, push.get(name).is_some()));
        // The gateway fills in these fields by protocol, and would refuse them for another one.
        if self.uri.as_deref().is_some_and(|uri| protocol(uri) != protocol(text(&push["uri"]))) {
            merge(push, json!({"mqttVersion": null, "qos": null, "retained": null}));
        }
        if let Some(options) = &self.options {
            merge(push, Value::Object(options.clone()));
        }
        let password = read_secret(
            self.endpoint_password_file.as_deref(),
            "TIDEGATE_OUTPUT_PASSWORD",
            self.endpoint_user.is_some(),
        )?;
        let proxy_password =
            read_secret(self.proxy_password_file.as_deref(), "TIDEGATE_PROXY_PASSWORD", self.proxy_user.is_some())?;
        let read = |file: &Option<PathBuf>| file.as_deref().map(read_secret_file).transpose();
        let fields = [
            ("uri", json!(self.uri)),
            ("token", json!(read(&self.token_file)?)),
            ("format", json!(self.format.as_deref().or(self.body.is_some().then_some("template")))),
            ("body", json!(self.body)),
            ("markup", json!(self.markup)),
            ("contentType", json!(self.content_type)),
            ("gatewayId", json!(self.gateway_id)),
            ("setValues", json!(self.set_values)),
            ("maxPerSecond", json!(self.max_per_second)),
            ("user", json!(self.endpoint_user)),
            ("password", json!(password)),
            ("tls.certificate", json!(read(&self.tls_certificate)?)),
            ("tls.key", json!(read(&self.tls_key)?)),
            ("tls.ca", json!(read(&self.tls_ca)?)),
            ("tls.alpn", json!(self.alpn.as_ref().map(|name| [name]))),
            ("proxy.url", json!(self.proxy)),
            ("proxy.user", json!(self.proxy_user)),
            ("proxy.password", json!(proxy_password)),
            ("batch.maxMessages", json!(self.batch)),
            ("gzip", json!(self.gzip)),
            ("acceptRedirects", json!(self.accept_redirects)),
            ("clientId", json!(self.client_id)),
            ("mqttVersion", json!(self.mqtt_version)),
            ("qos", json!(self.qos)),
            ("retained", json!(self.retained)),
            ("webSocket", json!(self.web_socket)),
            ("sasKey", json!(read(&self.sas_key_file)?)),
        ];
        for (path, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
            set_field(push, path, value);
        }
        for tag in &self.tags {
            let (name, text) = tag.split_once('=').context("--tag needs NAME=TEXT, such as site=north")?;
            merge(push, json!({"tags": {name: (!text.is_empty()).then_some(text)}}));
        }
        // A format without tags would refuse even an empty table.
        if push["tags"] == json!({}) {
            set_field(push, "tags", Value::Null);
        }
        for (name, variable) in &self.header_env {
            // The variable is not named, because the user may have passed the secret itself by mistake.
            let value = read_variable(variable)
                .with_context(|| format!("--header-env {name}: the environment variable after = is not set"))?;
            merge(push, json!({"headers": {name: value}}));
        }
        for (name, file) in &self.header_file {
            merge(push, json!({"headers": {name: read_secret_file(Path::new(file))?}}));
        }
        self.assignments.apply(push)?;
        // The gateway keeps these fields if an update omits them, so removing one has to name its default.
        for (name, was_set) in kept_fields {
            if was_set && push.get(name).is_none() {
                push[name] = true.into();
            }
        }
        let mut other_fields = OutputQueueSpec::field_names().into_iter().chain(["paused"]);
        if let Some(name) = other_fields.find(|name| push.get(name).is_some()) {
            anyhow::bail!("{name} is not a field of the destination; use its own option or command, see --help");
        }
        Ok(())
    }
}

/// A URI's scheme, without the `s` of TLS.
fn protocol(uri: &str) -> &str {
    uri.split(':').next().unwrap_or_default().trim_end_matches('s')
}

fn parse_object(text: &str) -> Result<Map<String, Value>, InvalidInput> {
    json::parse(text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text).as_bytes())
}

fn parse_header_source(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once('=').filter(|(name, source)| !name.is_empty() && !source.is_empty());
    let (name, source) = parts.ok_or("expected the header's name, =, and the variable or file that has its value")?;
    Ok((name.to_owned(), source.to_owned()))
}
