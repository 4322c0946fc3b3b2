//! The sections `dsh` and `kafka` of the configuration, and the rules that involve several of their keys.

use std::net::Ipv6Addr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tidegate_base::config::{KIB, ListRule, MAX_BUDGET_BYTES, MIB, SettingsSection};
use tidegate_base::secret::Secret;
use tidegate_base::settings;

/// This crate's sections of the configuration.
pub(crate) const SETTINGS: &[SettingsSection] =
    &[SettingsSection::of::<DshConfig>().with_site_file_sections(&["streams"]), SettingsSection::of::<KafkaConfig>()];

const BROKERS: ListRule = ListRule {
    expected: "brokers as HOST or HOST:PORT, in a list or separated by commas, as in kafka1.example:9092,10.0.0.7",
    accepts: is_broker,
    describe_rejected: describe_rejected_brokers,
};

settings! {
    /// These keys apply to [streams](../compatibility/dsh/streams.md) and the
    /// [DSH Messaging API](../compatibility/dsh/messaging-api.md).
    pub struct DshConfig as "dsh" {
        /// Maximum number of streams. Exceeding it returns 422.
        pub streams: usize = 100, Number(1..=10_000);
        /// Maximum number of API clients. Exceeding it returns 422.
        pub api_clients: usize = 1_000, Number(1..=10_000);
        /// Publish rate limit for each Messaging API client, over MQTT and HTTP combined. Above it, HTTP requests get
        /// 429 and MQTT publications are delayed.
        pub messages_per_second: u32 = 10, Number(1..=1_000_000);
        /// The port for MQTT over TLS that is advertised in tokens. Set it if clients reach `mqtt.mqtts_addr` through a
        /// different port. With 0, tokens contain the port of `mqtt.mqtts_addr`.
        pub mqtts_port: u16 = 0, Number(0..=65_535);
        /// A Messaging API client that stops reading from its MQTT connection for this long is disconnected, and loses
        /// the messages queued for it.
        pub stalled_seconds: u64 = 30, Number(1..=3_600);
        /// Maximum size of a record, including its [envelopes](../compatibility/dsh/streams.md#write-records). A larger
        /// one gets 413.
        pub record_bytes: usize = MIB as usize, Number(1_024..=16 * MIB);
        /// Memory for the latest values of each stream. At the limit, a value for a new topic is refused: an HTTP
        /// request gets 507, and an MQTT client is disconnected. Existing values can always be cleared. They can be
        /// replaced as long as the total stays within twice the limit. Values that are waiting to be committed use up
        /// to 32 MiB more.
        pub latest_bytes: usize = 32 * MIB as usize, Number(1_024..=MAX_BUDGET_BYTES),
            small(4 * MIB as usize, "34 MB → 4 MB per stream", "Fewer latest values per stream.");
    }
}

settings! {
    /// These keys [back the streams with a Kafka cluster](../compatibility/dsh/kafka.md). Without
    /// `kafka.bootstrap_servers`, the others have no effect. They do not apply to outputs.
    pub struct KafkaConfig as "kafka" {
        /// The brokers to contact first, without a prefix such as `PLAINTEXT://`. The default port is 9092. Put an IPv6
        /// address in brackets. A gateway that was built without `--features kafka` refuses to start with this key.
        pub bootstrap_servers: Option<String> = None, List(BROKERS);
        /// Connects over TLS, and verifies the brokers' certificates and host names.
        pub tls: bool = false, Flag;
        /// PEM file with CA certificates to trust instead of the system's. Requires `kafka.tls`.
        pub ca: Option<PathBuf> = None, Path;
        /// PEM file with the certificate that the gateway presents to the brokers. Requires `kafka.tls` and
        /// `kafka.client_key`.
        pub client_cert: Option<PathBuf> = None, Path;
        /// PEM file with the private key for `kafka.client_cert`.
        pub client_key: Option<PathBuf> = None, Path;
        /// How the gateway logs in. All but `none` require `kafka.username` and `kafka.password`. Without `kafka.tls`,
        /// `plain` exposes the password to the network.
        pub sasl_mechanism: SaslMechanism = SaslMechanism::None,
            Choice(&["none", "plain", "scram-sha-256", "scram-sha-512"]);
        /// The SASL user name. Requires `kafka.sasl_mechanism`.
        pub username: Option<String> = None, Text;
        /// The SASL password. Requires `kafka.sasl_mechanism`. The gateway never prints it. If it is in the
        /// configuration file, make that file unreadable for other users.
        #[serde(serialize_with = "Secret::serialize_redacted")]
        pub password: Option<Secret> = None, Secret;
        /// File with further [librdkafka properties](../compatibility/dsh/kafka.md#tls-and-authentication), one
        /// `name=value` per line. They override the keys above.
        pub properties_file: Option<PathBuf> = None, Path;
        /// When a publication is acknowledged: once it is on the local disk, or
        /// [once all in-sync replicas have it](../compatibility/dsh/kafka.md#when-kafka-is-unreachable).
        pub acknowledge: KafkaAcknowledgement = KafkaAcknowledgement::Disk, Choice(&["disk", "cluster"]);
        /// Maximum size of each stream's spool, which holds records until Kafka has them. At the limit, publications
        /// wait for free space. The spools count towards `store.max_bytes`.
        pub spool_bytes: usize = 64 * MIB as usize, Number(64 * KIB..=MAX_BUDGET_BYTES),
            small(
                16 * MIB as usize,
                "67 MB → 17 MB of disk space per stream",
                "Publications are refused sooner while Kafka is unreachable."
            );
        /// How long a publication waits for space in the spool, or for the cluster's acknowledgement. After that, an
        /// HTTP request gets 503, and an MQTT client is disconnected.
        pub timeout_seconds: u64 = 20, Number(1..=600);
        /// The interval at which the gateway lists the Kafka topics and their offsets, to find new topics and to
        /// measure the lag.
        pub discovery_seconds: u64 = 5, Number(1..=3_600);
        /// The replication factor of Kafka topics that the gateway creates. 0 uses the cluster's default.
        pub replication_factor: u16 = 0, Number(0..=32_767);
    }
}

/// How the gateway logs in to Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SaslMechanism {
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
#[serde(rename_all = "lowercase")]
pub(crate) enum KafkaAcknowledgement {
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
    pub(crate) fn check(&self) -> Result<(), String> {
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

/// Whether `text` is a host name, an IPv4 address or an IPv6 address in brackets, with an optional port.
fn is_broker(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let is_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        // Container names may contain underscores.
        None => !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)),
    };
    is_host && port.is_none_or(|port| !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port != 0))
}

fn describe_rejected_brokers(text: &str, quoted: String) -> String {
    if text.contains('@') {
        "an address with a login; use kafka.username and kafka.password for that".to_owned()
    } else if text.contains("://") {
        quoted + "; remove the prefix that ends in ://, and select the protocol with kafka.tls and kafka.sasl_mechanism"
    } else {
        quoted
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::config::{Config, ConfigError};

    use super::*;

    /// Loads a file with `lines` in its `kafka` section.
    fn from_file(lines: &str) -> Result<Config, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("[kafka]\n{lines}")).unwrap();
        Config::load(SETTINGS, Some(file.path()), std::iter::empty())
    }

    fn from_env(key: &str, value: &str) -> Result<Config, ConfigError> {
        Config::load(SETTINGS, None, [(format!("TIDEGATE_KAFKA__{key}"), value.to_owned())].into_iter())
    }

    fn check(lines: &str) -> Result<(), String> {
        from_file(&format!("bootstrap_servers = 'kafka1'\n{lines}")).unwrap().section::<KafkaConfig>().check()
    }

    #[test]
    fn servers_are_hosts_with_optional_ports() {
        for good in ["localhost", "kafka-1.example:9093", "kafka_1:1, 10.0.0.1:65535", "[::1]", "[fd00::1]:9092"] {
            assert_eq!(
                from_env("BOOTSTRAP_SERVERS", good).unwrap().section::<KafkaConfig>().bootstrap_servers.as_deref(),
                Some(good)
            );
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
        let servers = |list| {
            from_file(&format!("bootstrap_servers = {list}"))
                .unwrap()
                .section::<KafkaConfig>()
                .bootstrap_servers
                .clone()
        };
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
            assert_eq!(from_env("SASL_MECHANISM", word).unwrap().section::<KafkaConfig>().sasl_mechanism, mechanism);
        }
        assert_eq!(
            from_env("ACKNOWLEDGE", "cluster").unwrap().section::<KafkaConfig>().acknowledge,
            KafkaAcknowledgement::Cluster
        );
    }

    #[test]
    fn credentials_from_the_environment_keep_their_text() {
        for text in ["007", "1.50", "1e3", "+5", "99999999999999999999999", "TRUE", " a,b ", "pässwörd"] {
            assert_eq!(from_env("PASSWORD", text).unwrap().section::<KafkaConfig>().password.as_deref(), Some(text));
            assert_eq!(from_env("USERNAME", text).unwrap().section::<KafkaConfig>().username.as_deref(), Some(text));
        }
    }

    #[test]
    fn password_is_not_printed_with_the_configuration() {
        let config = from_file("password = 'hunter2'").unwrap();
        assert_eq!(config.section::<KafkaConfig>().password, Some("hunter2".into()));
        for text in [format!("{config:?}"), format!("{:?}", config.changed_settings())] {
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
    fn streams_belong_in_the_site_file() {
        let error = from_file("[streams.weather]\npartitions = 1").unwrap_err().to_string();
        assert!(error.contains("it belongs in a site file"), "{error}");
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
        assert_eq!(from_file("username = 'u'").unwrap().section::<KafkaConfig>().check(), Ok(()), "Kafka is off");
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
