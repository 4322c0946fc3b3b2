//! The settings of the driver.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use readings::measurement::{RESERVED_FRAGMENTS, RESERVED_SERIES, push_key};
use readings::settings::Settings;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::binary::{self, NodeAddress};
use crate::connection::policy::{POLICIES, Policy, SecurityChoice};
use crate::connection::session::SessionOptions;

const FIELDS: [&str; 15] = [
    "device",
    "user",
    "password",
    "security",
    "trust",
    "certificate",
    "nodes",
    "seconds",
    "queue",
    "poll",
    "time",
    "refreshSeconds",
    "timeoutSeconds",
    "acceptUncertain",
    "ignoreServerState",
];
const NODE_FIELDS: [&str; 11] =
    ["name", "node", "device", "unit", "seconds", "deadband", "writable", "absolute", "min", "max", "running"];

const MAX_NODES: usize = 5000;
const MAX_DEVICES: usize = 100;
const MAX_FINGERPRINTS: usize = 8;
const MAX_CERTIFICATE_BYTES: usize = 16 << 10;
const MAX_RUNNING_VALUES: usize = 16;
pub(crate) const MAX_SECONDS: u64 = 86_400;
const MAX_QUEUE: u32 = 1000;
const MAX_SETTING_BYTES: usize = 255;
pub(crate) const MAX_NAME_BYTES: usize = 128;
pub(crate) const MAX_UNIT_BYTES: usize = 32;
/// The gateway's limits for one device.
const MAX_WRITABLE: usize = 64;
const MAX_SHOWN: usize = 1000;

pub(crate) struct DriverSettings {
    pub(crate) session: SessionOptions,
    /// Those that have nodes.
    pub(crate) devices: Vec<String>,
    pub(crate) nodes: Vec<NodeSettings>,
    pub(crate) interval_ms: u64,
    pub(crate) queue_size: u32,
    pub(crate) polls: bool,
    pub(crate) uses_source_time: bool,
    pub(crate) refresh_ms: Option<u64>,
    pub(crate) timeout_ms: u64,
    pub(crate) accepts_uncertain: bool,
    pub(crate) ignores_server_state: bool,
}

pub(crate) struct NodeSettings {
    pub(crate) name: String,
    pub(crate) address: NodeAddress,
    /// An index into the devices.
    pub(crate) device: usize,
    pub(crate) unit: Option<String>,
    pub(crate) interval_ms: u64,
    pub(crate) deadband: Option<f64>,
    pub(crate) is_writable: bool,
    /// Whether writing the same value again does no harm.
    pub(crate) is_absolute: bool,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
    /// If this node says whether its device is running: the values that mean so, as JSON.
    pub(crate) running: Option<Vec<String>>,
    /// Whether another node has a name that an element would get if this node were an array.
    pub(crate) are_element_names_taken: bool,
}

#[derive(Deserialize)]
struct NodeList<'a> {
    #[serde(borrow)]
    nodes: Vec<&'a RawValue>,
}

impl DriverSettings {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let fields = Settings::parse(text, &FIELDS)?;
        let mut settings = Self {
            session: read_session(&fields)?,
            devices: Vec::new(),
            nodes: Vec::new(),
            interval_ms: read_duration(&fields, "seconds", 0)?.unwrap_or(1000),
            queue_size: fields.read("queue", parse_queue)?.unwrap_or(10),
            polls: fields.flag("poll")?.unwrap_or(false),
            uses_source_time: fields.text("time", parse_time)?.unwrap_or(true),
            refresh_ms: Some(read_duration(&fields, "refreshSeconds", 0)?.unwrap_or(600_000)).filter(|ms| *ms > 0),
            timeout_ms: read_duration(&fields, "timeoutSeconds", 1)?.unwrap_or(15_000),
            accepts_uncertain: fields.flag("acceptUncertain")?.unwrap_or(false),
            ignores_server_state: fields.flag("ignoreServerState")?.unwrap_or(false),
        };
        let device = read_text(&fields, "device", MAX_SETTING_BYTES)?;
        if !is_set(&fields, "nodes") {
            return Ok(settings);
        }
        drop(fields);
        let NodeList { nodes } = serde_json::from_str(text).map_err(|_| "nodes: must be a list")?;
        if nodes.len() > MAX_NODES {
            return Err(format!("nodes: has more than {MAX_NODES} entries; use a second input"));
        }
        for (index, node) in nodes.iter().enumerate() {
            settings.add_node(node.get(), device.as_deref()).map_err(|error| format!("nodes[{index}]: {error}"))?;
        }
        settings.check_names()?;
        if let Some(device) = settings.device_with_more_than(MAX_WRITABLE, |node| node.is_writable) {
            return Err(format!(
                "nodes: `{device}` has more than {MAX_WRITABLE} writable nodes; give some another `device`"
            ));
        }
        if let Some(device) = settings.device_with_more_than(1, |node| node.running.is_some()) {
            return Err(format!("nodes: `{device}` has several nodes with `running`; keep one"));
        }
        Ok(settings)
    }

    pub(crate) fn warnings(&self) -> Vec<(&'static str, String)> {
        let mut warnings = Vec::new();
        if let Some(device) = self.device_with_more_than(MAX_SHOWN, |_| true) {
            let text = format!("`{device}` shows only {MAX_SHOWN} of its numbers; give some nodes another `device`");
            warnings.push(("nodes", text));
        }
        if self.session.security == SecurityChoice::None && self.session.user.is_some() {
            let text = "with `security = \"none\"`, the server does not prove its identity, and others on the network \
                        can take over the login; remove that setting";
            warnings.push(("security", text.to_owned()));
        }
        warnings
    }

    fn device_with_more_than(&self, limit: usize, counts: fn(&NodeSettings) -> bool) -> Option<&str> {
        let mut totals = vec![0; self.devices.len()];
        for node in self.nodes.iter().filter(|node| counts(node)) {
            totals[node.device] += 1;
        }
        Some(&self.devices[totals.iter().position(|total| *total > limit)?])
    }

    fn add_node(&mut self, text: &str, default_device: Option<&str>) -> Result<(), String> {
        let fields = Settings::parse(text, &NODE_FIELDS)?;
        let device = read_text(&fields, "device", MAX_SETTING_BYTES)?;
        // With a default name, two machines would share a device, and a command could reach the wrong one.
        let device = device.as_deref().or(default_device).ok_or("device: missing; set it here, or for all nodes")?;
        let node = NodeSettings {
            name: to_value_name(&read_text(&fields, "name", MAX_NAME_BYTES)?.ok_or("name: missing")?),
            address: fields.text("node", NodeAddress::parse)?.ok_or("node: missing")?,
            device: self.find_or_add_device(device)?,
            unit: read_text(&fields, "unit", MAX_UNIT_BYTES)?,
            interval_ms: read_duration(&fields, "seconds", 0)?.unwrap_or(self.interval_ms),
            deadband: fields.read("deadband", Ok)?,
            is_writable: fields.flag("writable")?.unwrap_or(false),
            is_absolute: fields.flag("absolute")?.unwrap_or(false),
            min: fields.read("min", Ok)?,
            max: fields.read("max", Ok)?,
            running: fields.read("running", parse_running)?,
            are_element_names_taken: false,
        };
        self.check_node(&node)?;
        self.nodes.push(node);
        Ok(())
    }

    fn check_node(&self, node: &NodeSettings) -> Result<(), &'static str> {
        if is_reserved(&node.name) {
            return Err("name: is reserved; choose another");
        }
        if node.deadband.is_some_and(|deadband| deadband < 0.0) {
            return Err("deadband: must not be negative");
        }
        if node.is_writable && node.deadband.is_some() {
            return Err("deadband: would hide small writes; remove it, or `writable`");
        }
        if node.running.is_some() && (node.is_writable || node.deadband.is_some()) {
            return Err("running: is for a state that the equipment reports; remove `writable` and `deadband`");
        }
        if node.min.zip(node.max).is_some_and(|(min, max)| min > max) {
            return Err("min: is above max; swap them");
        }
        if !node.is_writable && (node.is_absolute || node.min.is_some() || node.max.is_some()) {
            return Err("writable: missing; `absolute`, `min` and `max` concern only writes");
        }
        if self.polls && (node.deadband.is_some() || node.interval_ms != self.interval_ms) {
            return Err("with `poll`, a node cannot have its own `seconds` or `deadband`");
        }
        Ok(())
    }

    fn find_or_add_device(&mut self, name: &str) -> Result<usize, String> {
        if let Some(index) = self.devices.iter().position(|device| device == name) {
            return Ok(index);
        }
        if self.devices.len() == MAX_DEVICES {
            return Err(format!("device: an input can have at most {MAX_DEVICES} devices"));
        }
        self.devices.push(name.to_owned());
        Ok(self.devices.len() - 1)
    }

    fn check_names(&mut self) -> Result<(), String> {
        let mut indexes = HashMap::new();
        for (index, node) in self.nodes.iter().enumerate() {
            if let Some(first) = indexes.insert((node.device, node.name.as_str()), index) {
                return Err(format!("nodes[{index}]: name: `{}` is also the name of nodes[{first}]", node.name));
            }
        }
        let mut stems = Vec::new();
        for node in &self.nodes {
            if let Some((stem, number)) = node.name.rsplit_once('_')
                && number.parse::<u8>().is_ok()
                && let Some(index) = indexes.get(&(node.device, stem))
            {
                stems.push(*index);
            }
        }
        for index in stems {
            self.nodes[index].are_element_names_taken = true;
        }
        Ok(())
    }
}

/// Replaces characters as the decoder `json` does, and the slash that would be taken for the end of a device's name.
pub(crate) fn to_value_name(text: &str) -> String {
    let mut name = String::new();
    push_key(&text.replace('/', "_"), &mut name);
    name
}

pub(crate) fn is_reserved(name: &str) -> bool {
    RESERVED_FRAGMENTS.contains(&name) || [RESERVED_SERIES, "online"].contains(&name)
}

fn read_session(fields: &Settings) -> Result<SessionOptions, String> {
    let user = read_text(fields, "user", MAX_SETTING_BYTES)?;
    if user.is_none() && is_set(fields, "password") {
        return Err("user: missing; a password needs a user".to_owned());
    }
    let security = fields.text("security", parse_security)?.unwrap_or(SecurityChoice::Best);
    let trusted = fields.read("trust", parse_trust)?.unwrap_or_default();
    if security == SecurityChoice::None && user.is_none() && !trusted.is_empty() {
        return Err("trust: cannot be checked with `security = \"none\"`; remove one of them".to_owned());
    }
    let certificate = fields.text("certificate", parse_certificate)?;
    if security == SecurityChoice::None && certificate.is_some() {
        return Err("certificate: is not used with `security = \"none\"`; remove one of them".to_owned());
    }
    Ok(SessionOptions { security, trusted, certificate, user })
}

fn is_set(fields: &Settings, name: &str) -> bool {
    matches!(fields.read(name, |_: IgnoredAny| Ok(())), Ok(Some(())))
}

fn read_text(fields: &Settings, name: &str, max_bytes: usize) -> Result<Option<String>, String> {
    fields.text(name, |text| {
        if text.trim().is_empty() || text.len() > max_bytes || text.contains(char::is_control) {
            return Err(format!("must have 1 to {max_bytes} bytes, without control characters"));
        }
        Ok(text.to_owned())
    })
}

/// Returns milliseconds.
fn read_duration(fields: &Settings, name: &str, min: u64) -> Result<Option<u64>, String> {
    fields.read(name, |seconds: f64| {
        if !(min as f64..=MAX_SECONDS as f64).contains(&seconds) {
            return Err(format!("must be from {min} to {MAX_SECONDS}"));
        }
        Ok((seconds * 1000.0).round() as u64)
    })
}

fn parse_queue(size: u32) -> Result<u32, String> {
    if (1..=MAX_QUEUE).contains(&size) { Ok(size) } else { Err(format!("must be from 1 to {MAX_QUEUE}")) }
}

fn parse_time(text: &str) -> Result<bool, String> {
    match text {
        "source" => Ok(true),
        "gateway" => Ok(false),
        _ => Err("must be source or gateway".to_owned()),
    }
}

fn parse_security(text: &str) -> Result<SecurityChoice, String> {
    match (text.to_ascii_lowercase().as_str(), Policy::find(text)) {
        (_, Some(policy)) => Ok(SecurityChoice::Only(policy)),
        ("best", _) => Ok(SecurityChoice::Best),
        ("none", _) => Ok(SecurityChoice::None),
        _ => Err(format!("must be best, {} or none", POLICIES.each_ref().map(|policy| policy.name).join(", "))),
    }
}

/// Takes the first certificate in PEM, or DER in Base64. The gateway parses it when it is used.
fn parse_certificate(text: &str) -> Result<Vec<u8>, String> {
    const SEQUENCE_TAG: u8 = 0x30;
    let body = text.split_once("-----BEGIN CERTIFICATE-----").map_or(text, |(_, rest)| rest);
    let body = body.split_once("-----END").map_or(body, |(body, _)| body);
    let der = BASE64.decode(body.replace(char::is_whitespace, "")).unwrap_or_default();
    if !der.starts_with(&[SEQUENCE_TAG]) || der.len() > MAX_CERTIFICATE_BYTES {
        return Err(
            "must be the text of a certificate in PEM; `openssl x509 -inform der -in FILE` prints it".to_owned()
        );
    }
    Ok(der)
}

fn parse_running(value: Value) -> Result<Vec<String>, String> {
    let to_json = |entry: Value| match entry {
        Value::Bool(is_on) => Some(binary::Value::Boolean(is_on).to_json()),
        Value::Number(number) => Some(binary::Value::Double(number.as_f64()?).to_json()),
        Value::String(text) if text.len() <= MAX_SETTING_BYTES => Some(binary::Value::Text(text).to_json()),
        _ => None,
    };
    let values: Option<Vec<_>> = to_list(value).into_iter().map(to_json).collect();
    values.filter(|values| (1..=MAX_RUNNING_VALUES).contains(&values.len())).ok_or_else(|| {
        format!("must be a number, true, false or a short text, or 1 to {MAX_RUNNING_VALUES} of them in a list")
    })
}

fn to_list(value: Value) -> Vec<Value> {
    if let Value::Array(entries) = value { entries } else { vec![value] }
}

/// The gateway parses the fingerprints. This catches the usual mistake, a SHA-1 thumbprint, before the input is saved.
fn parse_trust(value: Value) -> Result<Vec<String>, String> {
    const DIGITS: usize = 64;
    let entries = to_list(value);
    let is_long_enough = |text: &&str| text.bytes().filter(u8::is_ascii_hexdigit).count() >= DIGITS;
    let fingerprints: Vec<_> =
        entries.iter().filter_map(Value::as_str).filter(is_long_enough).map(str::to_owned).collect();
    if fingerprints.len() < entries.len() || entries.len() > MAX_FINGERPRINTS {
        return Err(format!(
            "must be a SHA-256 fingerprint of {DIGITS} hexadecimal digits, or up to {MAX_FINGERPRINTS} in a list"
        ));
    }
    Ok(fingerprints)
}
