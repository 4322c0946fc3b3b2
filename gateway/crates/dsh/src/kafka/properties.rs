//! Translates the `kafka` settings into librdkafka's properties.
#![cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "only the Kafka client uses all of it"))]

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use tidegate_base::text::text_encoding::read_small_text;

use crate::settings::{KafkaConfig, SaslMechanism};

/// Properties on which the delivery guarantees depend, with their aliases.
const RESERVED: [&str; 19] = [
    "acks",
    "allow.auto.create.topics",
    "auto.commit.enable",
    "auto.offset.reset",
    "bootstrap.servers",
    "delivery.report.only.error",
    "delivery.timeout.ms",
    "enable.auto.commit",
    "enable.idempotence",
    "enable.partition.eof",
    "message.max.bytes",
    "message.send.max.retries",
    "message.timeout.ms",
    "metadata.broker.list",
    "queue.buffering.max.kbytes",
    "queue.buffering.max.messages",
    "request.required.acks",
    "retries",
    "transactional.id",
];

/// Property values by name. The values may be secrets.
pub(crate) type Properties = BTreeMap<String, String>;

/// Returns the properties that all clients share, including those in `kafka.properties_file`.
///
/// # Errors
/// Fails if that file cannot be read or is invalid.
pub(crate) fn from_config(config: &KafkaConfig) -> anyhow::Result<Properties> {
    let mechanism = match config.sasl_mechanism {
        SaslMechanism::None => None,
        SaslMechanism::Plain => Some("PLAIN"),
        SaslMechanism::ScramSha256 => Some("SCRAM-SHA-256"),
        SaslMechanism::ScramSha512 => Some("SCRAM-SHA-512"),
    };
    let protocol = match (mechanism.is_some(), config.tls) {
        (false, false) => "plaintext",
        (false, true) => "ssl",
        (true, false) => "sasl_plaintext",
        (true, true) => "sasl_ssl",
    };
    let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let settings = [
        ("bootstrap.servers", config.bootstrap_servers.clone()),
        ("security.protocol", Some(protocol.to_owned())),
        ("ssl.ca.location", path(&config.ca)),
        ("ssl.certificate.location", path(&config.client_cert)),
        ("ssl.key.location", path(&config.client_key)),
        ("sasl.mechanism", mechanism.map(str::to_owned)),
        ("sasl.username", config.username.clone()),
        ("sasl.password", config.password.as_deref().map(str::to_owned)),
    ];
    let mut properties: Properties =
        settings.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    if let Some(file) = &config.properties_file {
        let extra = read_small_text(file).map_err(anyhow::Error::from).and_then(|text| parse(&text));
        properties.extend(extra.with_context(|| format!("cannot use kafka.properties_file {}", file.display()))?);
    }
    Ok(properties)
}

/// Errors never quote a value or a malformed line, which may hold a secret.
fn parse(text: &str) -> anyhow::Result<Properties> {
    let mut properties = Properties::new();
    let lines = (1..).zip(text.lines().map(str::trim));
    for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with(['#', '!'])) {
        let is_name = |name: &str| {
            name.contains(|char: char| char.is_ascii_lowercase())
                && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._".contains(&byte))
        };
        let pair = line.split_once('=').map(|(name, value)| (name.trim_end(), value.trim_start()));
        let Some((name, value)) = pair.filter(|(name, _)| is_name(name)) else {
            bail!("line {number} must have the form name=value, as in compression.type=lz4");
        };
        if RESERVED.contains(&name.strip_prefix("topic.").unwrap_or(name)) {
            bail!("line {number}: the gateway sets {name} itself; remove the line");
        }
        // With both spellings present, librdkafka would apply them in any order.
        let name = if name == "sasl.mechanisms" { "sasl.mechanism" } else { name };
        properties.insert(name.to_owned(), value.to_owned());
    }
    Ok(properties)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::text::text_encoding::MAX_FILE_BYTES;

    use super::*;

    fn from_file(contents: &[u8]) -> Result<Properties, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, contents).unwrap();
        let properties_file = Some(file.path().to_owned());
        let config = KafkaConfig { sasl_mechanism: SaslMechanism::Plain, properties_file, ..KafkaConfig::default() };
        from_config(&config).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn file_overrides_the_settings() {
        let text =
            "\u{feff}# Comment\r\n\r\n sasl.mechanisms = SCRAM-SHA-256 \r\nsasl.password=a=b#c\r\ndebug=topic,msg";
        let properties = from_file(text.as_bytes()).unwrap();
        let pairs: Vec<_> = properties.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(
            pairs,
            [
                "debug=topic,msg",
                "sasl.mechanism=SCRAM-SHA-256",
                "sasl.password=a=b#c",
                "security.protocol=sasl_plaintext"
            ]
        );
    }

    #[test]
    fn errors_name_the_line_without_quoting_it() {
        for (text, expected) in [
            ("linger.ms=1\ns3cret", "line 2 must have the form name=value"),
            ("sasl.password: s3cret==", "line 1 must have the form name=value"),
            ("=s3cret", "line 1 must have the form name=value"),
            ("acks=s3cret", "line 1: the gateway sets acks itself"),
            ("acks=1", "line 1: the gateway sets acks itself"),
            ("enable.idempotence=false", "line 1: the gateway sets enable.idempotence itself"),
            ("topic.message.timeout.ms=s3cret", "the gateway sets topic.message.timeout.ms itself"),
            (&"#".repeat(MAX_FILE_BYTES as usize + 1), "larger than 1 MiB"),
        ] {
            let error = from_file(text.as_bytes()).unwrap_err();
            assert!(error.contains("kafka.properties_file") && error.contains(expected), "{error}");
            assert!(!error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn missing_file_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let properties_file = Some(directory.path().join("kafka.properties"));
        let error = from_config(&KafkaConfig { properties_file, ..KafkaConfig::default() }).unwrap_err().to_string();
        assert!(
            error.starts_with("cannot use kafka.properties_file ") && error.ends_with("/kafka.properties"),
            "{error}"
        );
    }
}
