//! The fields of a bridge, and their validation.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, LazyLock};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::Secret;
use tidegate_base::spec;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::mqtt::broker_uri::{BrokerLogin, BrokerProtocolVersion, parse_broker_url};
use tidegate_client::mqtt::login_options::LoginFields;
use tidegate_client::target_secrets;

use super::notification::{Notification, NotificationFields};
use super::routes::{RouteFields, Routes};
use crate::topics::subscriptions::Qos0Queueing;

const MAX_NAME_BYTES: usize = 64;
const MAX_BRIDGES_PER_TENANT: usize = 32;
const MAX_FALLBACKS: usize = 8;
const DEFAULT_QUEUE_BYTES: usize = 64 << 20;

/// Forwards MQTT topics to and from another broker.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("additionalProperties" = false, "x-suggest" = true))]
struct BridgeSpec {
    /// `mqtts://HOST[:PORT]` or `mqtt://HOST[:PORT]`. The same addresses are allowed as for outputs.
    uri: String,
    /// Up to 8 addresses to try in order if `uri` fails, with the same login and rules. The bridge returns to `uri` when
    /// that works again, and uses at most QoS 1.
    #[serde(default)]
    fallback_uris: Vec<String>,
    /// Whether the bridge stays at a fallback address until that fails. Default: `false`.
    round_robin: Option<bool>,
    /// The user at the other broker.
    user: Option<String>,
    /// The password at the other broker. Responses show it as `***`.
    password: Option<Secret>,
    #[serde(flatten)]
    routes: RouteFields,
    /// Whether outgoing QoS 0 messages also wait on disk. They are then sent with QoS 1. By default they do, except
    /// for those that match a filter with `maxQos` 0.
    queue_qos0: Option<bool>,
    /// The size of the outgoing queue, above which the oldest messages are dropped. Default: 64 MiB.
    #[schemars(range(min = 1024, max = 2_147_483_648_u32))]
    queue_bytes: Option<usize>,
    /// With `false`, the bridge does not connect, and outgoing messages wait in its queue. Default: `true`.
    enabled: Option<bool>,
    /// Whether the other broker discards the bridge's session, and so incoming messages, while the bridge is
    /// disconnected. Default: `false`.
    clean_session: Option<bool>,
    /// The protocol version. Default: the highest that the other broker accepts, or `mqtt3.1.1` with `sasKey`.
    mqtt_version: Option<BrokerProtocolVersion>,
    /// Whether to try Mosquitto's bridge flag with MQTT 3.1.1. Default: `true`, except with `sasKey`.
    bridge_flag: Option<bool>,
    #[serde(flatten)]
    notification: NotificationFields,
    #[serde(flatten)]
    login: LoginFields,
}

/// How a bridge logs in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    V5,
    V3WithBridgeFlag,
    /// The other broker sends the bridge's messages back, and clears the retain flag of live messages.
    V3,
}

impl Dialect {
    pub(super) fn version(self) -> BrokerProtocolVersion {
        if self == Self::V5 { BrokerProtocolVersion::V5 } else { BrokerProtocolVersion::V3 }
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Self::V5 => "MQTT 5",
            Self::V3WithBridgeFlag => "MQTT 3.1.1 with the bridge flag",
            Self::V3 => "MQTT 3.1.1",
        }
    }
}

impl BridgeSpec {
    fn dialects(&self, is_azure: bool) -> Vec<Dialect> {
        let version = self.mqtt_version.or(is_azure.then_some(BrokerProtocolVersion::V3));
        let tries_flag = self.bridge_flag.unwrap_or(!is_azure);
        let mut dialects = vec![Dialect::V5, Dialect::V3WithBridgeFlag, Dialect::V3];
        dialects.retain(|dialect| version.is_none_or(|version| dialect.version() == version));
        dialects.retain(|dialect| tries_flag || *dialect != Dialect::V3WithBridgeFlag);
        dialects
    }

    fn to_logins(&self, notification: Option<&Notification>) -> Result<Vec<BrokerLogin>, InvalidInput> {
        if self.fallback_uris.len() > MAX_FALLBACKS {
            return Err(InvalidInput::new("fallbackUris", format!("must have at most {MAX_FALLBACKS} addresses")));
        }
        let mut logins = vec![self.to_login(&self.uri, notification)?];
        for uri in &self.fallback_uris {
            let index = logins.len();
            // Otherwise an attacker could get the password by blocking the first address.
            if logins[0].endpoint.scheme == "mqtts" && uri.to_ascii_lowercase().starts_with("mqtt://") {
                return Err(name_address(InvalidInput::new("uri", "must begin with mqtts://, as uri does"), index));
            }
            logins.push(self.to_login(uri, notification).map_err(|error| name_address(error, index))?);
        }
        Ok(logins)
    }

    fn to_login(&self, uri: &str, notification: Option<&Notification>) -> Result<BrokerLogin, InvalidInput> {
        let endpoint = parse_broker_url(uri, "use the fields 'user', 'password' and 'remotePrefix'");
        let endpoint = endpoint.map_err(|reason| InvalidInput::new("uri", reason))?;
        let mut login = BrokerLogin::new(endpoint, self.mqtt_version.unwrap_or(BrokerProtocolVersion::V5), None, None);
        login.complete(uri, self.user.as_deref(), self.password.as_deref(), &self.login)?;
        if let Some(will) = notification.and_then(Notification::will) {
            let options = Arc::get_mut(&mut login.options).expect("invariant: the login is new");
            if options.will.replace(will).is_some() {
                let reason = "needs the connection's only will; remove will, or set notificationsLocalOnly";
                return Err(InvalidInput::new("notificationTopic", reason));
            }
        }
        Ok(login)
    }
}

/// Makes an error about `uri` name the field of the address with this index in [`BridgeDefinition::logins`].
pub(super) fn name_address(mut error: InvalidInput, index: usize) -> InvalidInput {
    if index > 0 && error.field == "uri" {
        error.field = format!("fallbackUris[{}]", index - 1);
    }
    error
}

/// A valid bridge.
pub struct BridgeDefinition {
    /// Unique within the tenant.
    pub name: String,
    /// As the user gave them, with their secrets.
    pub fields: Value,
    /// The size of the outgoing queue, above which the oldest messages are dropped.
    pub queue_bytes: usize,
    /// One for `uri`, and then one for each fallback address.
    pub(super) logins: Vec<BrokerLogin>,
    pub(super) is_round_robin: bool,
    pub(super) notification: Option<Notification>,
    /// In the order in which to try them. Never empty.
    pub(super) dialects: Vec<Dialect>,
    pub(super) routes: Routes,
    pub(super) qos_0_queueing: Qos0Queueing,
    /// If false, the bridge does not connect, and outgoing messages wait in its queue.
    pub is_enabled: bool,
    pub(super) has_clean_session: bool,
}

impl BridgeDefinition {
    /// The JSON Schema of the fields that users write.
    pub fn schema() -> &'static Value {
        static SCHEMA: LazyLock<Value> = LazyLock::new(spec::schema::<BridgeSpec>);
        &SCHEMA
    }

    /// Whether the other broker can publish at the gateway through this bridge, once it is enabled.
    #[must_use]
    pub fn has_incoming_routes(&self) -> bool {
        !self.routes.incoming.is_empty()
    }

    /// A secret that is given as `***` is taken from `previous`.
    pub fn parse(name: &str, mut fields: Value, previous: Option<&Self>) -> Result<Self, InvalidInput> {
        check_name(name)?;
        let stored = previous.map_or(&Value::Null, |previous| &previous.fields);
        let restored_field = target_secrets::restore(&mut fields, stored, Self::schema())?;
        let spec: BridgeSpec = spec::parse(&fields.to_string())?;
        remove_nulls(&mut fields);
        let notification = Notification::new(&spec.notification)?;
        let logins = spec.to_logins(notification.as_ref())?;
        let known_logins = previous.map_or(&[][..], |previous| &previous.logins);
        let is_known = |login: &BrokerLogin| known_logins.iter().any(|known| known.endpoint == login.endpoint);
        target_secrets::check_same_peer(restored_field.as_deref(), logins.iter().all(is_known), &fields, stored)?;
        // Azure IoT Hub has neither MQTT 5 nor QoS 2.
        let is_azure = logins[0].has_sas_key();
        let mut routes = Routes::new(&spec.routes, if is_azure { 1 } else { 2 })?;
        if logins.len() > 1 {
            routes.limit_qos(1);
        }
        let dialects = spec.dialects(is_azure);
        if dialects == [Dialect::V3] {
            routes.check_one_way().map_err(|reason| InvalidInput::new("in", reason))?;
        }
        Ok(Self {
            name: name.to_owned(),
            fields,
            queue_bytes: spec.queue_bytes.unwrap_or(DEFAULT_QUEUE_BYTES),
            logins,
            is_round_robin: spec.round_robin.unwrap_or(false),
            notification,
            dialects,
            qos_0_queueing: match spec.queue_qos0 {
                None => Qos0Queueing::ByFilter,
                Some(true) => Qos0Queueing::Always,
                Some(false) => Qos0Queueing::Never,
            },
            routes,
            is_enabled: spec.enabled.unwrap_or(true),
            has_clean_session: spec.clean_session.unwrap_or(false),
        })
    }

    /// `None` if it is left to the gateway.
    pub(super) fn client_id(&self) -> Option<&str> {
        self.logins[0].client_id()
    }

    fn shares_broker_with(&self, other: &Self) -> bool {
        self.logins.iter().any(|own| other.logins.iter().any(|login| is_same_broker(&own.endpoint, &login.endpoint)))
    }

    /// The fields for a response, with `***` in place of each secret.
    pub fn redacted_fields(&self) -> Value {
        target_secrets::redact(&self.fields, Self::schema())
    }

    /// Checks that the bridge fits with the tenant's `bridges`, where it replaces the one of its name.
    pub fn check_among(&self, bridges: &[Arc<Self>]) -> Result<(), InvalidInput> {
        let others = || bridges.iter().filter(|other| other.name != self.name);
        if others().count() >= MAX_BRIDGES_PER_TENANT {
            let reason = format!("a tenant can have at most {MAX_BRIDGES_PER_TENANT} bridges; delete one first");
            return Err(InvalidInput::new("name", reason));
        }
        for other in others().filter(|other| self.shares_broker_with(other)) {
            let name = &other.name;
            if self.client_id().is_some() && self.client_id() == other.client_id() {
                return Err(InvalidInput::new("clientId", format!("is in use by the bridge '{name}'; choose another")));
            }
            if self.routes.loop_through(&other.routes) || other.routes.loop_through(&self.routes) {
                let reason =
                    format!("messages would loop through the bridge '{name}'; use one bridge for both directions");
                return Err(InvalidInput::new("uri", reason));
            }
        }
        Ok(())
    }
}

/// Resolves no names, because different brokers can share an address, and the network may be down.
fn is_same_broker(one: &RemoteEndpoint, other: &RemoteEndpoint) -> bool {
    one.port == other.port && canonical_host(&one.host) == canonical_host(&other.host)
}

fn canonical_host(host: &str) -> String {
    match host.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) if address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST => "localhost".to_owned(),
        Ok(address) => address.to_string(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
    }
}

fn check_name(name: &str) -> Result<(), InvalidInput> {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.');
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.starts_with('.') || !name.chars().all(is_allowed) {
        let reason =
            format!("must have 1 to {MAX_NAME_BYTES} letters, digits, '-', '_' and '.', and no '.' at its start");
        return Err(InvalidInput::new("name", reason));
    }
    Ok(())
}

/// A null field counts as absent, and a site file could not express it.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(elements) => elements.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_fields_are_explained() {
        for (changes, reason) in [
            (json!({"uri": "mqtt://a.example/topic"}), "uri: must have only a host and a port"),
            (json!({"out": []}), "needs 1 to 256 filters"),
            (json!({"out": vec!["a"; 257]}), "needs 1 to 256 filters"),
            (json!({"out": ["x".repeat(1025)]}), "out[0]: must have 1 to 1024 bytes"),
            (json!({"out": ["#"], "remotePrefix": "site"}), "end the prefix with /"),
            (json!({"localPrefix": "+/"}), "prefixes without the wildcards"),
            (json!({"in": ["$SYS/#"]}), "reserved on the gateway"),
            (json!({"topics": [{"filter": "a", "direction": "out", "qos": 1}]}), "topics[0].qos: is not a known field"),
            (json!({"remotePrefx": "a/"}), "remotePrefix"),
            (json!({"fallbackUris": ["mqtt://b", "c"]}), "fallbackUris[1]: must begin with mqtt:// or"),
            (json!({"fallbackUris": vec!["mqtt://b"; 9]}), "at most 8 addresses"),
            (json!({"uri": "mqtts://a", "fallbackUris": ["MQTT://b"]}), "fallbackUris[0]: must begin with mqtts://"),
            (json!({"notificationTopic": "$SYS/broker/uptime"}), "is reserved"),
            (json!({"notificationTopic": "$SYS/broker/connection/+/state"}), "wildcards"),
            (json!({"notificationTopic": "x".repeat(1025)}), "at most 1024 bytes"),
            (json!({"notificationTopic": "a", "will": {"topic": "b"}}), "the connection's only will"),
            (json!({"notificationsLocalOnly": true}), "only applies with notificationTopic"),
            (json!({"password": "***"}), "no stored secret"),
            (json!({"in": ["+/b"], "mqttVersion": "mqtt3.1.1", "bridgeFlag": false}), "messages would come back"),
        ] {
            let mut fields = json!({"uri": "mqtt://a.example", "out": ["a/#"], "enabled": false});
            fields.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            let error = BridgeDefinition::parse("bad", fields, None).err().unwrap();
            assert!(!error.is_unreadable && error.to_string().contains(reason), "{changes}: {error}");
        }
    }
}
