//! The `kafka` section, and the rules that involve several of its keys.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::secret::Secret;

/// The `kafka` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct KafkaConfig {
    /// The brokers to contact first, without a prefix such as `PLAINTEXT://`. The default port is 9092. Put an IPv6
    /// address in brackets. A gateway that was built without `--features kafka` refuses to start with this key.
    pub bootstrap_servers: Option<String>,
    /// Connects over TLS, and verifies the brokers' certificates and host names.
    pub tls: bool,
    /// PEM file with CA certificates to trust instead of the system's. Requires `kafka.tls`.
    pub ca: Option<PathBuf>,
    /// PEM file with the certificate that the gateway presents to the brokers. Requires `kafka.tls` and
    /// `kafka.client_key`.
    pub client_cert: Option<PathBuf>,
    /// PEM file with the private key for `kafka.client_cert`.
    pub client_key: Option<PathBuf>,
    /// How the gateway logs in. All but `none` require `kafka.username` and `kafka.password`. Without `kafka.tls`,
    /// `plain` exposes the password to the network.
    pub sasl_mechanism: SaslMechanism,
    /// The SASL user name. Requires `kafka.sasl_mechanism`.
    pub username: Option<String>,
    /// The SASL password. Requires `kafka.sasl_mechanism`. The gateway never prints it. If it is in the configuration
    /// file, make that file unreadable for other users.
    #[serde(serialize_with = "Secret::serialize_redacted")]
    pub password: Option<Secret>,
    /// File with further [librdkafka properties](../compatibility/dsh/kafka.md#tls-and-authentication), one
    /// `name=value` per line. They override the keys above.
    pub properties_file: Option<PathBuf>,
    /// When a publication is acknowledged: once it is on the local disk, or
    /// [once all in-sync replicas have it](../compatibility/dsh/kafka.md#when-kafka-is-unreachable).
    pub acknowledge: KafkaAcknowledgement,
    /// Maximum size of each stream's spool, which holds records until Kafka has them. At the limit, publications wait
    /// for free space. The spools count towards `store.max_bytes`.
    pub spool_bytes: usize,
    /// How long a publication waits for space in the spool, or for the cluster's acknowledgement. After that, an HTTP
    /// request gets 503, and an MQTT client is disconnected.
    pub timeout_seconds: u64,
    /// The interval at which the gateway lists the Kafka topics and their offsets, to find new topics and to measure
    /// the lag.
    pub discovery_seconds: u64,
    /// The replication factor of Kafka topics that the gateway creates. 0 uses the cluster's default.
    pub replication_factor: u16,
}

/// How the gateway logs in to Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub enum SaslMechanism {
    /// Without SASL.
    #[serde(rename = "none")]
    None,
    /// SASL/PLAIN, which sends the password itself.
    #[serde(rename = "plain")]
    Plain,
    /// SASL/SCRAM with SHA-256.
    #[serde(rename = "scram-sha-256")]
    ScramSha256,
    /// SASL/SCRAM with SHA-512.
    #[serde(rename = "scram-sha-512")]
    ScramSha512,
}

/// When a publication to a stream is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum KafkaAcknowledgement {
    /// Once it is on the local disk.
    Disk,
    /// Once all in-sync replicas have it.
    Cluster,
}

impl KafkaConfig {
    /// Checks that the keys fit together. Without `bootstrap_servers` the others are unused and are not checked, so
    /// that removing this one key is always enough to turn Kafka off.
    ///
    /// # Errors
    /// A message for the operator that names the missing key.
    pub fn check(&self) -> Result<(), String> {
        if self.bootstrap_servers.is_none() {
            return Ok(());
        }
        let uses_sasl = self.sasl_mechanism != SaslMechanism::None;
        for (key, is_set) in [("username", self.username.is_some()), ("password", self.password.is_some())] {
            if uses_sasl && !is_set {
                return Err(format!(
                    "kafka.sasl_mechanism requires kafka.{key}; set it in the configuration file or in \
                     TIDEGATE_KAFKA__{}",
                    key.to_uppercase()
                ));
            }
            if is_set && !uses_sasl {
                return Err(format!(
                    "kafka.{key} requires kafka.sasl_mechanism; set that to plain, scram-sha-256 or scram-sha-512"
                ));
            }
        }
        match (&self.client_cert, &self.client_key) {
            (Some(_), None) => return Err("kafka.client_cert requires kafka.client_key; set both or neither".into()),
            (None, Some(_)) => return Err("kafka.client_key requires kafka.client_cert; set both or neither".into()),
            _ => {}
        }
        for (key, file) in [("ca", &self.ca), ("client_cert", &self.client_cert)] {
            if file.is_some() && !self.tls {
                return Err(format!("kafka.{key} requires TLS; set kafka.tls = true"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::config::Config;
    use crate::config::load::ConfigError;

    /// Loads a file with `lines` in its `kafka` section.
    fn from_file(lines: &str) -> Result<Config, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("[kafka]\n{lines}")).unwrap();
        Config::load(Some(file.path()), std::iter::empty())
    }

    fn from_env(key: &str, value: &str) -> Result<Config, ConfigError> {
        Config::load(None, [(format!("TIDEGATE_KAFKA__{key}"), value.to_owned())].into_iter())
    }

    fn check(lines: &str) -> Result<(), String> {
        from_file(&format!("bootstrap_servers = 'kafka1'\n{lines}")).unwrap().kafka.check()
    }

    #[test]
    fn servers_are_hosts_with_optional_ports() {
        for good in ["localhost", "kafka-1.example:9093", "kafka_1:1, 10.0.0.1:65535", "[::1]", "[fd00::1]:9092"] {
            assert_eq!(from_env("BOOTSTRAP_SERVERS", good).unwrap().kafka.bootstrap_servers.as_deref(), Some(good));
        }
        for bad in ["", "a,", ":9092", "a:", "a:0", "a:+1", "a:65536", "a b", "a;b", "a:1/b", "::1", "[a]:1", "[::1]1"]
        {
            let error = from_env("BOOTSTRAP_SERVERS", bad).unwrap_err().to_string();
            assert!(error.contains("kafka.bootstrap_servers must be brokers as HOST or HOST:PORT"), "{error}");
        }
        for url in ["kafka://a:9092", "http://a:9092", "PLAINTEXT://a:9092", "a:9092,SSL://b:9093"] {
            let error = from_env("BOOTSTRAP_SERVERS", url).unwrap_err().to_string();
            assert!(
                error.contains(url) && error.contains("remove the prefix") && error.contains("kafka.tls"),
                "{error}"
            );
        }
        let servers = |list| from_file(&format!("bootstrap_servers = {list}")).unwrap().kafka.bootstrap_servers;
        assert_eq!(servers("['a:1', 'b:2']").as_deref(), Some("a:1,b:2"));
        assert_eq!(servers("[]"), None);
    }

    #[test]
    fn choices_select_their_variants() {
        for (word, mechanism) in [
            ("none", SaslMechanism::None),
            ("plain", SaslMechanism::Plain),
            ("scram-sha-256", SaslMechanism::ScramSha256),
            ("scram-sha-512", SaslMechanism::ScramSha512),
        ] {
            assert_eq!(from_env("SASL_MECHANISM", word).unwrap().kafka.sasl_mechanism, mechanism);
        }
        assert_eq!(from_env("ACKNOWLEDGE", "cluster").unwrap().kafka.acknowledge, KafkaAcknowledgement::Cluster);
    }

    #[test]
    fn credentials_from_the_environment_keep_their_text() {
        for text in ["007", "1.50", "1e3", "+5", "99999999999999999999999", "TRUE", " a,b ", "pässwörd"] {
            assert_eq!(from_env("PASSWORD", text).unwrap().kafka.password.as_deref(), Some(text));
            assert_eq!(from_env("USERNAME", text).unwrap().kafka.username.unwrap(), text);
        }
    }

    #[test]
    fn password_is_not_printed_with_the_configuration() {
        let config = from_file("password = 'hunter2'").unwrap();
        assert_eq!(config.kafka.password, Some("hunter2".into()));
        for text in [format!("{config:?}"), serde_json::to_string(&config).unwrap()] {
            assert!(!text.contains("hunter2") && text.contains("[redacted]"), "{text}");
        }
    }

    #[test]
    fn errors_do_not_quote_the_password() {
        for (lines, cause) in [
            ("password = 271828", "kafka.password must be non-empty text"),
            ("password = 271828.5", "kafka.password must be non-empty text"),
            ("password = ['271828']", "kafka.password must be non-empty text"),
            ("password = \"271828\\u0000\"", "kafka.password must be non-empty text"),
            ("password = 271828271828271828271828", "is not valid TOML"),
            ("password = x271828", "line 2"),
            ("password = \"271828", "line 2"),
            ("password = \"\"\"\n271828\\q\"\"\"", "line 3"),
            ("password = 'a'\npassword = '271828'", "line 3"),
            ("pasword = '271828'", "did you mean \"kafka.password\""),
            ("sasl.password = '271828'", "did you mean \"kafka.password\""),
            ("bootstrap_servers = 'kafka://user:271828@a:9092'", "kafka.username and kafka.password"),
            ("bootstrap_servers = ['a', 'user:271828@b']", "kafka.username and kafka.password"),
        ] {
            let error = from_file(lines).unwrap_err();
            assert!(!format!("{error} {error:?}").contains("271828"), "{error}");
            assert!(error.to_string().contains(cause), "{error}");
        }
    }

    #[test]
    fn check_accepts_complete_settings() {
        for lines in [
            "",
            "tls = true",
            "sasl_mechanism = 'plain'\nusername = 'u'\npassword = 'p'",
            "tls = true\nca = 'a'\nclient_cert = 'b'\nclient_key = 'c'",
        ] {
            assert_eq!(check(lines), Ok(()), "{lines}");
        }
        assert_eq!(from_file("username = 'u'").unwrap().kafka.check(), Ok(()), "Kafka is off");
    }

    #[test]
    fn check_names_the_missing_key() {
        for (lines, start) in [
            ("sasl_mechanism = 'plain'\npassword = 'p'", "kafka.sasl_mechanism requires kafka.username"),
            ("sasl_mechanism = 'scram-sha-256'\nusername = 'u'", "kafka.sasl_mechanism requires kafka.password"),
            ("username = 'u'", "kafka.username requires kafka.sasl_mechanism"),
            ("password = 'p'", "kafka.password requires kafka.sasl_mechanism"),
            ("tls = true\nclient_cert = 'a'", "kafka.client_cert requires kafka.client_key"),
            ("tls = true\nclient_key = 'a'", "kafka.client_key requires kafka.client_cert"),
            ("ca = 'a'", "kafka.ca requires TLS"),
            ("client_cert = 'a'\nclient_key = 'b'", "kafka.client_cert requires TLS"),
        ] {
            let error = check(lines).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
    }
}
