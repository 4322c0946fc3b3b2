//! The fields of an output to Home Assistant.
//!
//! It publishes current values instead of messages, so nothing enters its queue, and its transport only tests the
//! login.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::secret::Secret;
use tidegate_client::connector::ClientConnector;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::failure::ClientFailure;
use tidegate_client::mqtt::broker_uri::{BrokerLogin, BrokerProtocolVersion, parse_broker_url};
use tidegate_client::mqtt::login_options::{LoginFields, WillOptions};
use tidegate_client::mqtt::{ClientOptions, MqttClient, random_client_id};
use tidegate_engine::output::kinds::{CountCheck, Destination, KindConfig, KindSelector, TargetRight};
use tidegate_engine::output::shared_fields::SharedFields;
use tidegate_engine::output::transport::{OutgoingMessage, OutputTransport, Transport};
use tidegate_engine::output::{OutputServices, TransportContext};

use crate::gateway_ids::{GatewayIds, STATE_PREFIX};

const HOME_ASSISTANT: &str = "homeassistant";
/// Each output has its own copy of all announcements.
const MAX_OUTPUTS_PER_TENANT: usize = 4;
/// The limit for the outputs to Home Assistant of all tenants.
pub(crate) const MAX_OUTPUTS: usize = 16;
const MAX_LISTED_DEVICES: usize = 1000;
const MAX_NAME_BYTES: usize = 64;
const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails if a tenant, or the gateway, cannot have this many outputs to Home Assistant.
///
/// # Errors
/// The error names the limits.
pub(crate) fn check_output_count(of_tenant: usize, total: usize) -> Result<(), String> {
    if of_tenant > MAX_OUTPUTS_PER_TENANT || total > MAX_OUTPUTS {
        return Err(format!(
            "a tenant can have {MAX_OUTPUTS_PER_TENANT} outputs to Home Assistant, and the gateway {MAX_OUTPUTS}; \
             delete one"
        ));
    }
    Ok(())
}

/// Announces devices to Home Assistant by MQTT discovery, and publishes their current values. It has no use for the
/// fields of the queue. The user who sets it up must be allowed to publish on its topics.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(title = "Home Assistant")]
pub(crate) struct HomeAssistantConfig {
    /// `homeassistant`.
    #[schemars(extend("enum" = [HOME_ASSISTANT]))]
    #[expect(dead_code, reason = "it has selected this kind, and is only here for the schema")]
    format: String,
    /// Home Assistant's broker, as `mqtt[s]://host[:port]`. Default: the gateway's own broker, which needs no login.
    uri: Option<String>,
    /// The user at that broker.
    user: Option<String>,
    /// The password at that broker. Responses show it as `***`.
    password: Option<Secret>,
    /// The protocol version of that broker. Default: `mqtt5.0`.
    mqtt_version: Option<BrokerProtocolVersion>,
    /// The ids of the devices to announce. Default: all except InfluxDB series. Of a device that Home Assistant
    /// discovers by itself, the default has only the values that rules compute.
    #[schemars(length(min = 1, max = MAX_LISTED_DEVICES))]
    pub(crate) devices: Option<Vec<String>>,
    /// The ids of the devices whose values Home Assistant may set, or `true` for all that are announced. At another
    /// broker, any client that may publish on the command topics can then set them. Needs
    /// `ROLE_TIDEGATE_VALUE_SET`. Default: `false`.
    set_values: Option<SettableDevices>,
    /// The second level of the state topics: up to 64 letters, digits, `_` and `-`. Each gateway at a broker needs its
    /// own. Default: a random id that is part of the database.
    gateway_id: Option<String>,
    /// The discovery prefix that Home Assistant uses. Default: `homeassistant`.
    discovery_prefix: Option<String>,
    #[serde(flatten)]
    login: LoginFields,
    #[serde(flatten)]
    shared: SharedFields,
}

#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum SettableDevices {
    All(bool),
    Listed(#[schemars(length(max = MAX_LISTED_DEVICES))] Vec<String>),
}

impl HomeAssistantConfig {
    /// The first levels of the announcements' topics.
    pub(crate) fn discovery_prefix(&self) -> &str {
        self.discovery_prefix.as_deref().unwrap_or("homeassistant")
    }

    /// The level that tells this gateway's topics from those of others.
    pub(crate) fn gateway_id(&self, ids: &GatewayIds, tenant: &Tenant) -> String {
        self.gateway_id.clone().unwrap_or_else(|| ids.default_id(tenant))
    }

    /// Whether Home Assistant may set the values of the device whose addresses `is_device` accepts.
    pub(crate) fn sets_values_of(&self, is_device: impl Fn(&str) -> bool) -> bool {
        match &self.set_values {
            Some(SettableDevices::All(is_allowed)) => *is_allowed,
            Some(SettableDevices::Listed(addresses)) => addresses.iter().any(|address| is_device(address)),
            None => false,
        }
    }

    /// The login at another broker, whose will is a retained `(topic, payload)`. `None` for the gateway's own broker.
    pub(crate) fn login(&self, will: Option<(&str, &str)>) -> Option<BrokerLogin> {
        let mut login = self.parse_login().expect("invariant: `build` has checked the login")?;
        if let Some((topic, payload)) = will {
            let options = Arc::get_mut(&mut login.options).expect("invariant: the options are new");
            options.will =
                Some(WillOptions { topic: topic.to_owned(), payload: payload.to_owned(), qos: 1, retained: true });
        }
        Some(login)
    }

    fn parse_login(&self) -> Result<Option<BrokerLogin>, InvalidInput> {
        let Some(uri) = &self.uri else {
            if self.user.is_some() || self.password.is_some() {
                return Err(InvalidInput::new("uri", "is missing; the gateway's own broker needs no user or password"));
            }
            return Ok(None);
        };
        let endpoint = parse_broker_url(uri, "give the login in user and password");
        let endpoint = endpoint.map_err(|reason| InvalidInput::new("uri", reason))?;
        let mut login = BrokerLogin::new(endpoint, self.mqtt_version.unwrap_or(BrokerProtocolVersion::V5), None, None);
        login.complete(uri, self.user.as_deref(), self.password.as_deref(), &self.login)?;
        Ok(Some(login))
    }
}

/// Home Assistant accepts no other characters in the levels of an announcement's topic.
fn is_plain_level(level: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&level.len()) && level.bytes().all(is_allowed)
}

impl KindConfig for HomeAssistantConfig {
    const SELECTOR: KindSelector = KindSelector::Format(HOME_ASSISTANT);
    const CHECK_COUNT: Option<CountCheck> = Some(check_output_count);

    fn build(self) -> Result<Arc<dyn Destination>, InvalidInput> {
        let prefix = self.discovery_prefix();
        for (field, is_valid) in [
            ("gatewayId", self.gateway_id.as_deref().is_none_or(is_plain_level)),
            ("discoveryPrefix", prefix.len() <= MAX_NAME_BYTES && prefix.split('/').all(is_plain_level)),
        ] {
            if !is_valid {
                return Err(InvalidInput::new(
                    field,
                    format!("must have 1 to {MAX_NAME_BYTES} letters, digits, _ and -"),
                ));
            }
        }
        let login = self.parse_login()?;
        for (field, is_given) in [
            ("will", login.as_ref().is_some_and(|login| login.options.will.is_some())),
            ("sasKey", self.login.sas_key.is_some()),
            ("headers", !self.shared.headers.is_empty()),
            ("maxPerSecond", self.shared.max_per_second.is_some()),
            ("maxMessageBytes", self.shared.max_message_bytes.is_some()),
        ] {
            if is_given {
                return Err(InvalidInput::new(field, format!("is not for the format {HOME_ASSISTANT}")));
            }
        }
        Ok(Arc::new(self))
    }
}

impl Destination for HomeAssistantConfig {
    fn shared(&self) -> &SharedFields {
        &self.shared
    }

    fn endpoint(&self) -> RemoteEndpoint {
        let own_broker = || RemoteEndpoint { scheme: "broker", host: "gateway".to_owned(), port: 0 };
        self.login(None).map_or_else(own_broker, |login| login.endpoint)
    }

    fn check(&self, services: &OutputServices, _tenant: &Tenant) -> Result<(), InvalidInput> {
        self.login(None).map_or(Ok(()), |login| login.connector(&services.connector).check(&login.endpoint))
    }

    fn transport(&self, context: &TransportContext<'_>) -> Transport {
        Transport::Single(Arc::new(LoginTest {
            login: self.login(None),
            connector: context.services.connector.clone(),
        }))
    }

    fn topic_at_input<'a>(&'a self, _message: &'a OutgoingMessage) -> Option<&'a str> {
        None
    }

    fn normalize(&self, _stored: &mut Value) {}

    fn required_rights(&self, services: &OutputServices, tenant: &Tenant) -> Vec<(&'static str, TargetRight)> {
        let id = self.gateway_id(&services.get::<GatewayIds>(), tenant);
        let filters = [format!("{}/+/{id}/+/config", self.discovery_prefix()), format!("{STATE_PREFIX}{id}/#")];
        filters.map(|filter| ("has its own topics", TargetRight::Publish(filter))).into()
    }

    fn sets_values(&self) -> bool {
        self.sets_values_of(|_| true)
    }

    fn named_devices(&self) -> Vec<&str> {
        let settable = match &self.set_values {
            Some(SettableDevices::Listed(addresses)) => addresses.as_slice(),
            _ => &[],
        };
        self.devices.iter().flatten().chain(settable).map(String::as_str).collect()
    }
}

/// Answers a test message by logging in.
struct LoginTest {
    login: Option<BrokerLogin>,
    connector: ClientConnector,
}

impl OutputTransport for LoginTest {
    fn window(&self) -> usize {
        1
    }

    fn send(&self, _message: OutgoingMessage) -> BoxFuture<'static, Result<(), ClientFailure>> {
        let Some(login) = self.login.clone() else { return Box::pin(ready(Ok(()))) };
        let connector = self.connector.clone();
        Box::pin(async move {
            let options = ClientOptions {
                client_id: random_client_id(),
                session_seconds: None,
                is_bridge: false,
                max_payload_bytes: 0,
                timeout: TEST_TIMEOUT,
            };
            let (client, _) = MqttClient::connect(&connector, &login, &options).await.map_err(|it| it.failure)?;
            client.close().await;
            Ok(())
        })
    }
}
