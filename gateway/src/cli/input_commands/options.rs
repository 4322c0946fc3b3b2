//! The options of `tidegate input create` and `update`, and how they change an input's fields.
//!
//! `--set` reaches every field of every kind, so a new field or kind needs no option here.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::{ArgGroup, Args};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidegate_base::text::text_encoding::TextEncoding;
use tidegate_input::{DiscoveryFormat, sources};
use tidegate_plugin::World;
use tidegate_server::access::generate_password;

use crate::cli::field_assignments::FieldAssignments;
use crate::cli::plugin::arguments::parse_raw_json;
use crate::cli::plugin::choice::{PluginChoice, parse_plugin_choice};
use crate::cli::secrets::read_secret;

/// The value of an option that resets its field.
const DEFAULT: &str = "default";
const SOURCE_HEADING: &str = "Source";

/// The fields of an input. Those without an option keep their value.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("source").args(["local", "webhook", "broker", "stream", "connect", "poll", "host"])))]
pub(super) struct InputOptions {
    /// Read the devices that announce themselves in this format; needs no --topic or --decoder
    #[arg(long, value_name = "FORMAT", value_parser = DiscoveryFormat::ALL.map(DiscoveryFormat::name))]
    discovery: Option<String>,
    /// MQTT filter, such as 'tele/+/SENSOR'; only needed to read a broker
    #[arg(long, value_name = "FILTER")]
    topic: Option<String>,
    /// Plugin name for its latest version, NAME@VERSION, or a .js or .wasm file to upload first
    #[arg(long, value_name = "PLUGIN", value_parser = parse_plugin_choice)]
    decoder: Option<PluginChoice>,
    /// Like --decoder, for an input with --connect: modbus, opcua, sunspec, p1 or your own
    #[arg(long, value_name = "PLUGIN", value_parser = parse_plugin_choice, conflicts_with = "decoder")]
    driver: Option<PluginChoice>,
    /// Read a register map from a CSV file into the driver's setting maps.NAME; can be repeated
    #[arg(long = "map", value_name = "NAME=FILE", value_parser = parse_map)]
    pub(super) maps: Vec<(String, PathBuf)>,
    /// The encoding of the --map files without a byte order mark, such as windows-1252 [default: utf-8]
    #[arg(long, value_name = "NAME", requires = "maps")]
    pub(super) encoding: Option<TextEncoding>,
    /// Read the driver's setting `password` from this file
    #[arg(long, value_name = "FILE")]
    pub(super) driver_password_file: Option<PathBuf>,
    /// JSON settings of the decoder or driver; update changes only the given fields, and null removes one
    #[arg(long, value_name = "JSON", value_parser = parse_raw_json)]
    pub(super) settings: Option<Box<RawValue>>,
    /// What happens to a message that cannot be decoded (default for a new input: set-aside)
    #[arg(long, value_name = "POLICY", value_parser = ["set-aside", "hold", "drop"])]
    on_fault: Option<String>,
    /// Template that tells the sources of messages apart, such as '{1}' or '{/device/id}', or `default`
    #[arg(long, value_name = "TEMPLATE")]
    source_key: Option<String>,
    /// Whether to create unknown devices (default: true)
    #[arg(long, value_name = "BOOL")]
    create_devices: Option<bool>,
    /// How many devices the input may create (default: 10000)
    #[arg(long, value_name = "N")]
    max_devices: Option<u64>,
    /// Maximum size of the waiting and held messages, or `default` for backlog.quota_bytes
    #[arg(long, value_name = "BYTES", value_parser = parse_quota)]
    quota_bytes: Option<Value>,
    /// What happens when the quota is reached (default: evict-oldest)
    #[arg(long, value_name = "POLICY", value_parser = ["evict-oldest", "reject"])]
    on_full: Option<String>,
    #[command(flatten)]
    assignments: FieldAssignments,

    /// Read the gateway's own MQTT topics (the default for a new input)
    #[arg(long, help_heading = SOURCE_HEADING, requires = "topic")]
    local: bool,
    /// Receive HTTP requests; the secret is read from TIDEGATE_WEBHOOK_SECRET, or generated and printed
    #[arg(long, help_heading = SOURCE_HEADING)]
    webhook: bool,
    /// Read the webhook's secret from this file
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "FILE")]
    webhook_secret_file: Option<PathBuf>,
    /// Replace the webhook's secret with a generated one, and print it
    #[arg(long, help_heading = SOURCE_HEADING, conflicts_with = "webhook_secret_file")]
    new_secret: bool,
    /// Subscribe at another broker, such as mqtts://host:8883; the password is read from TIDEGATE_BROKER_PASSWORD
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "URL")]
    broker: Option<String>,
    /// User at the other broker; the password is read from TIDEGATE_BROKER_PASSWORD
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "USER")]
    broker_user: Option<String>,
    /// Read the password for the other broker from this file
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "FILE")]
    broker_password_file: Option<PathBuf>,
    /// Client id at the other broker (default: a generated one)
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "ID")]
    broker_client_id: Option<String>,
    /// Protocol version for the other broker (default: mqtt3.1.1)
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "VERSION", value_parser = ["mqtt3.1.1", "mqtt5.0"])]
    broker_version: Option<String>,
    /// Read a stream
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "NAME")]
    stream: Option<String>,
    /// Talk to equipment with --driver, at tcp://HOST:PORT, opc.tcp://HOST:PORT or
    /// 'serial:///dev/ttyUSB0?baud=9600&parity=even'
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "ADDRESS")]
    connect: Option<String>,
    /// Fetch an HTTP URL regularly; for a login, add --set poll.user=USER --set poll.password=@FILE
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "URL")]
    poll: Option<String>,
    /// Read the CPU, memory, disk, temperature and uptime of the gateway's own machine
    #[arg(long, help_heading = SOURCE_HEADING)]
    pub(super) host: bool,
    /// Seconds between the readings of --poll or --host
    #[arg(long, help_heading = SOURCE_HEADING, value_name = "N")]
    seconds: Option<u32>,
}

impl InputOptions {
    /// Applies all options but those of the decoder. Returns the webhook's secret if it generated one.
    pub(super) fn apply(&self, fields: &mut Value) -> anyhow::Result<Option<String>> {
        let source_key = self.source_key.as_deref().map(|key| if key == DEFAULT { Value::Null } else { key.into() });
        for (name, value) in [
            ("discovery", self.discovery.as_deref().map(Value::from)),
            ("topic", self.topic.as_deref().map(Value::from)),
            ("onFault", self.on_fault.as_deref().map(Value::from)),
            ("sourceKey", source_key),
            ("createDevices", self.create_devices.map(Value::from)),
            ("maxDevices", self.max_devices.map(Value::from)),
            ("quotaBytes", self.quota_bytes.clone()),
            ("onFull", self.on_full.as_deref().map(Value::from)),
        ] {
            if let Some(value) = value {
                fields[name] = value;
            }
        }
        let previous_kind = sources::field_names().find(|name| !fields[name].is_null());
        self.select_source(fields);
        self.remove_replaced_kind(fields, previous_kind);
        self.apply_seconds(fields)?;
        self.apply_to_broker(fields)?;
        let generated_secret = self.apply_to_webhook(fields)?;
        self.assignments.apply(fields)?;
        for name in ["decoder", "driver"] {
            ensure!(fields.get(name).is_none(), "--set cannot change the {name}: use --{name} and --settings");
        }
        self.remove_replaced_kind(fields, previous_kind);
        let is_secret_kept = generated_secret.as_ref().is_none_or(|secret| fields["webhook"]["secret"] == *secret);
        ensure!(is_secret_kept, "--set would replace the secret of --new-secret: use only one of them");
        Ok(generated_secret)
    }

    /// The plugin that the options choose, for an input that needs one of this world.
    pub(super) fn plugin(&self, world: World) -> anyhow::Result<Option<&PluginChoice>> {
        if world == World::Driver {
            ensure!(self.decoder.is_none(), "an input with --connect takes --driver instead of --decoder");
            return Ok(self.driver.as_ref());
        }
        ensure!(self.driver.is_none() && self.maps.is_empty(), "--driver and --map need --connect ADDRESS");
        ensure!(self.driver_password_file.is_none(), "--driver-password-file needs --connect ADDRESS");
        Ok(self.decoder.as_ref())
    }

    /// Removes the field of the input's previous kind, if an option has selected another kind.
    fn remove_replaced_kind(&self, fields: &mut Value, previous_kind: Option<&str>) {
        let Some(previous) = previous_kind else { return };
        if self.local || sources::field_names().any(|name| name != previous && !fields[name].is_null()) {
            fields[previous] = Value::Null;
        }
    }

    fn select_source(&self, fields: &mut Value) {
        // These sources take no filter, but the previous one may have had one.
        if self.connect.is_some() || self.poll.is_some() || self.host {
            fields["topic"] = json!(self.topic);
        }
        if self.webhook {
            fields["webhook"] = json!({});
        } else if let Some(url) = &self.broker {
            fields["broker"]["url"] = url.as_str().into();
        } else if let Some(stream) = &self.stream {
            fields["stream"] = stream.as_str().into();
        } else if let Some(address) = &self.connect {
            fields["connect"] = address.as_str().into();
        } else if let Some(url) = &self.poll {
            fields["poll"]["url"] = url.as_str().into();
        } else if self.host && fields["host"].is_null() {
            fields["host"] = json!({});
        }
    }

    fn apply_seconds(&self, fields: &mut Value) -> anyhow::Result<()> {
        let Some(seconds) = self.seconds else { return Ok(()) };
        let kind = ["poll", "host"].into_iter().find(|kind| fields[kind].is_object());
        let kind = kind.context("--seconds needs --poll or --host; a driver has its interval in --settings")?;
        fields[kind]["seconds"] = seconds.into();
        Ok(())
    }

    fn apply_to_broker(&self, fields: &mut Value) -> anyhow::Result<()> {
        let names_login = self.broker.is_some() || self.broker_user.is_some();
        let password = read_secret(self.broker_password_file.as_deref(), "TIDEGATE_BROKER_PASSWORD", names_login)?;
        for (name, value) in [
            ("user", &self.broker_user),
            ("password", &password),
            ("clientId", &self.broker_client_id),
            ("version", &self.broker_version),
        ] {
            if let Some(value) = value {
                ensure!(fields["broker"].is_object(), "the input does not read another broker: add --broker URL");
                fields["broker"][name] = value.as_str().into();
            }
        }
        Ok(())
    }

    fn apply_to_webhook(&self, fields: &mut Value) -> anyhow::Result<Option<String>> {
        let generated = self.new_secret.then(generate_password);
        let given = read_secret(self.webhook_secret_file.as_deref(), "TIDEGATE_WEBHOOK_SECRET", self.webhook)?;
        if let Some(secret) = generated.clone().or(given) {
            ensure!(fields["webhook"].is_object(), "the input is not a webhook: add --webhook");
            fields["webhook"]["secret"] = secret.into();
        }
        Ok(generated)
    }
}

fn parse_map(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (name, file) = text.split_once('=').ok_or("expected the map's name and its file, such as sdm=sdm.csv")?;
    Ok((name.to_owned(), file.into()))
}

fn parse_quota(text: &str) -> Result<Value, &'static str> {
    if text == DEFAULT {
        return Ok(Value::Null);
    }
    text.parse::<u64>().map(Value::from).map_err(|_| "expected a number of bytes, or 'default'")
}
