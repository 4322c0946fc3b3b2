//! Converts Mosquitto's `connection` sections to the definitions of bridges.
//!
//! A topic that cannot be carried over is skipped. Any other broken option skips the whole bridge, which
//! might otherwise connect without its encryption.

use std::fs;

use serde_json::{Value, json};
use tidegate_api::import::document::ImportedBridge;
use tidegate_base::text::file_kind::ExpectedFile;
use tidegate_broker::bridge::check_notification_topic;
use tidegate_broker::is_reserved;
use tidegate_server::mqtt::topics::check_filter;

use super::config::{BridgeSection, MosquittoConfig};
use super::listeners::DEFAULT_PORT;
use super::skipped_options::{explain_skipped, resembles_bridge_option};
use super::source::{Findings, PathResolver, SourceLine, describe_failure, parse_bool, read_text, split_word, words};

/// The gateway uses these by default, and then follows their updates.
const SYSTEM_TRUST_STORES: [&str; 4] =
    ["/etc/ssl/certs", "/etc/ssl/certs/ca-certificates.crt", "/etc/ssl/cert.pem", "/etc/pki/tls/certs/ca-bundle.crt"];

pub(super) fn convert_all(
    config: &MosquittoConfig,
    paths: &PathResolver<'_>,
    findings: &mut Findings,
) -> Vec<ImportedBridge> {
    let convert = |section: &BridgeSection| {
        let converter = BridgeConverter {
            paths,
            findings,
            definition: json!({"queueQos0": config.queues_qos0}),
            topics: Vec::new(),
            addresses: Vec::new(),
            uses_tls: false,
            has_notifications: true,
            is_local_only: false,
            notification_line: None,
        };
        converter.convert(section)
    };
    config.bridges.iter().filter_map(convert).collect()
}

struct BridgeConverter<'a> {
    paths: &'a PathResolver<'a>,
    findings: &'a mut Findings,
    definition: Value,
    topics: Vec<Value>,
    addresses: Vec<String>,
    uses_tls: bool,
    has_notifications: bool,
    is_local_only: bool,
    notification_line: Option<SourceLine>,
}

impl BridgeConverter<'_> {
    fn convert(mut self, section: &BridgeSection) -> Option<ImportedBridge> {
        let name = words(&section.header.text).nth(1).unwrap_or_default();
        // With Mosquitto's default id, the bridge keeps its session and its rights at the other broker.
        if let Ok(host) = fs::read_to_string("/proc/sys/kernel/hostname") {
            self.definition["clientId"] = format!("{}.{name}", host.trim()).into();
        }
        let mut is_broken = false;
        for line in &section.options {
            if let Err(reason) = self.parse_option(line) {
                self.findings.problem(&line.origin, format!("{reason}, so the bridge {name} is not imported"));
                is_broken = true;
            }
        }
        if is_broken {
            return None;
        }
        if self.addresses.is_empty() || self.topics.is_empty() {
            self.findings.problem(&section.header.origin, "a bridge needs an address and a topic");
            return None;
        }
        self.set_addresses(&section.header);
        if self.has_notifications {
            self.set_notification_topic(&section.header, name);
        }
        self.definition["topics"] = self.topics.into();
        let name = name.replace(|char: char| !char.is_ascii_alphanumeric() && !matches!(char, '_' | '.'), "-");
        Some(ImportedBridge { name, definition: self.definition })
    }

    fn set_addresses(&mut self, header: &SourceLine) {
        let scheme = if self.uses_tls { "mqtts" } else { "mqtt" };
        let mut uris: Vec<_> = self.addresses.iter().map(|address| format!("{scheme}://{address}")).collect();
        self.definition["uri"] = uris.remove(0).into();
        if uris.is_empty() {
            return;
        }
        self.definition["fallbackUris"] = uris.into();
        if self.topics.iter().any(|topic| topic["maxQos"] == 2) {
            self.findings.note(&header.origin, "with several addresses, the bridge uses QoS 1 instead of 2");
        }
    }

    fn set_notification_topic(&mut self, header: &SourceLine, name: &str) {
        let client_id = self.definition["clientId"].as_str().unwrap_or(name);
        let (line, topic) = match &self.notification_line {
            Some(line) => (line, split_word(&line.text).1.to_owned()),
            None => (header, format!("$SYS/broker/connection/{client_id}/state")),
        };
        if let Err(reason) = check_notification_topic(&topic) {
            return self.findings.problem(&line.origin, format!("the bridge publishes no notifications: {reason}"));
        }
        self.definition["notificationTopic"] = topic.into();
        if self.is_local_only {
            self.definition["notificationsLocalOnly"] = true.into();
        }
    }

    fn parse_option(&mut self, line: &SourceLine) -> Result<(), String> {
        line.check_encoding()?;
        let (name, value) = split_word(&line.text);
        let (first_word, _) = split_word(value);
        match name {
            "address" | "addresses" if !self.addresses.is_empty() => {
                return Err("this is a second address line; put all addresses on one line".to_owned());
            }
            "address" | "addresses" => self.addresses = words(value).map(parse_address).collect::<Result<_, _>>()?,
            "round_robin" => self.definition["roundRobin"] = parse_bool(value)?.into(),
            "notifications" => self.has_notifications = parse_bool(value)?,
            "notifications_local_only" => self.is_local_only = parse_bool(value)?,
            "notification_topic" => self.notification_line = Some(line.clone()),
            "topic" => match parse_topic(value) {
                Ok(topic) => self.topics.push(topic),
                Err(reason) => self.findings.problem(&line.origin, format!("this topic is not bridged: {reason}")),
            },
            "remote_username" | "username" => self.definition["user"] = value.into(),
            "remote_password" | "password" => self.definition["password"] = value.into(),
            "remote_clientid" | "clientid" => self.definition["clientId"] = value.into(),
            "cleansession" => self.definition["cleanSession"] = parse_bool(value)?.into(),
            "try_private" => self.definition["bridgeFlag"] = parse_bool(value)?.into(),
            "keepalive_interval" => {
                let seconds: u16 = first_word.parse().map_err(|_| "the interval must be a number up to 65535")?;
                // Mosquitto has this minimum.
                self.definition["keepAliveSeconds"] = seconds.max(5).into();
            }
            "bridge_protocol_version" => match first_word {
                "mqttv50" => self.definition["mqttVersion"] = "mqtt5.0".into(),
                "mqttv311" => self.definition["mqttVersion"] = "mqtt3.1.1".into(),
                _ => self.findings.note(&line.origin, "the bridge uses MQTT 5 or 3.1.1 instead of this version"),
            },
            _ => self.parse_tls_option(line)?,
        }
        Ok(())
    }

    fn parse_tls_option(&mut self, line: &SourceLine) -> Result<(), String> {
        let (name, value) = split_word(&line.text);
        let read_pem = || {
            let path = self.paths.resolve(value);
            read_text(&path, &ExpectedFile::TEXT).map_err(|error| describe_failure(&path, &error))
        };
        match name {
            "bridge_cafile" | "bridge_capath" if SYSTEM_TRUST_STORES.contains(&value.trim_end_matches('/')) => {
                self.uses_tls = true;
            }
            "bridge_cafile" => {
                self.definition["tls"]["ca"] = read_pem()?.into();
                self.uses_tls = true;
            }
            "bridge_tls_use_os_certs" => self.uses_tls |= parse_bool(value)?,
            "bridge_certfile" => self.definition["tls"]["certificate"] = read_pem()?.into(),
            "bridge_keyfile" => self.definition["tls"]["key"] = read_pem()?.into(),
            "bridge_alpn" => self.definition["tls"]["alpn"] = json!([value]),
            "bridge_insecure" if !parse_bool(value)? => {}
            "bridge_capath" => return Err("the CAs must be in one file, named with bridge_cafile".to_owned()),
            "bridge_psk" => return Err("the gateway has no TLS with pre-shared keys".to_owned()),
            _ if resembles_bridge_option(name) => return Err("the option is misspelled".to_owned()),
            _ => self.findings.note(&line.origin, explain_skipped(&line.text)),
        }
        Ok(())
    }
}

/// Returns `HOST:PORT`.
fn parse_address(address: &str) -> Result<String, &'static str> {
    const EXPECTED: &str = "an address must be HOST or HOST:PORT, with spaces between several";
    if address.contains(['/', '@', ',', ';']) {
        return Err(EXPECTED);
    }
    // An IPv6 address needs no brackets, but always has a port.
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) => (host.trim_matches(['[', ']']), port.parse().map_err(|_| EXPECTED)?),
        None => (address, DEFAULT_PORT),
    };
    Ok(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// Parses `FILTER [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]`. A filter with spaces is quoted, and `""` is empty.
fn parse_topic(value: &str) -> Result<Value, &'static str> {
    let (filter, rest) = match value.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"').ok_or("the closing quote is missing")?,
        None => split_word(value),
    };
    let mut fields = words(rest).map(|word| if word == r#""""# { "" } else { word });
    let direction = fields.next().unwrap_or("out").to_ascii_lowercase();
    if !matches!(direction.as_str(), "out" | "in" | "both") {
        return Err("the direction must be out, in or both; put a topic with spaces in quotes");
    }
    let qos = fields.next().unwrap_or("0").parse::<u8>().ok();
    let qos = qos.filter(|qos| *qos <= 2).ok_or("the QoS must be 0, 1 or 2")?;
    let local_prefix = fields.next().unwrap_or_default();
    let remote_prefix = fields.next().unwrap_or_default();
    if filter.is_empty() && (local_prefix.is_empty() || remote_prefix.is_empty()) {
        return Err("an empty topic needs both prefixes");
    }
    let local_filter = format!("{local_prefix}{filter}");
    check_filter(&local_filter)?;
    check_filter(&format!("{remote_prefix}{filter}"))?;
    if is_reserved(&local_filter) {
        return Err("the gateway reserves it");
    }
    Ok(json!({
        "filter": filter,
        "direction": direction,
        "maxQos": qos,
        "localPrefix": local_prefix,
        "remotePrefix": remote_prefix,
    }))
}
