//! The fields of an output to an MQTT broker.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::secret::Secret;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::field_checks::default_qos;
use tidegate_client::mqtt::broker_uri::{BrokerProtocolVersion, MqttAddress};
use tidegate_client::mqtt::login_options::LoginFields;

use crate::output::kinds::destination::{Destination, KindConfig, KindSelector};
use crate::output::placeholders::{Template, TemplateKind};
use crate::output::services::{OutputServices, TransportContext};
use crate::output::shared_fields::{InFlightLimit, SharedFields};
use crate::output::transport::{OutgoingMessage, Transport};

/// Publishes each message to an MQTT broker. The broker's acknowledgement confirms the delivery.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(title = "MQTT")]
pub(crate) struct MqttConfig {
    /// `mqtts://[user[:password]@]host[:port]/topic`, or `mqtt://` if the gateway's settings allow that. The default
    /// port is 8883 for `mqtts` and 1883 for `mqtt`. The topic can contain the placeholders `{device}`, `{source}`,
    /// `{api}` and `{type}`. It cannot begin with `$SYS` or `$share`, or contain wildcards or control characters.
    /// Percent-encode `?`, `#`, `%`, spaces and non-ASCII characters, and in the user and password also `@`, `:` and
    /// `/`. Responses show the password as `***`.
    #[schemars(extend("pattern" = "^[mM][qQ][tT][tT][sS]?://[^#]+$"))]
    uri: String,
    /// The user at the broker, unless it is in the URI. With `sasKey`, the default is
    /// `HOST/CLIENT_ID/?api-version=2021-04-12`.
    user: Option<String>,
    /// The password at the broker, unless it is in the URI. Responses show it as `***`.
    password: Option<Secret>,
    /// The protocol version. A broker without MQTT 5 refuses the connection unless this is `mqtt3.1.1`. Default:
    /// `mqtt5.0`, or `mqtt3.1.1` with `sasKey`.
    mqtt_version: Option<BrokerProtocolVersion>,
    /// The quality of service. With 0, messages in flight are lost if the connection breaks. With 1, and also with 2,
    /// they are sent again and can arrive twice. Default: 1.
    #[serde(default = "default_qos")]
    #[schemars(range(max = 2), extend("x-error" = "must be 0, 1 or 2"))]
    qos: u8,
    /// Whether the broker retains the messages. Test messages and late ones are never retained. Default: `false`.
    #[serde(default)]
    retained: bool,
    #[serde(flatten)]
    login: LoginFields,
    #[serde(flatten)]
    in_flight: InFlightLimit,
    #[serde(flatten)]
    shared: SharedFields,
}

impl KindConfig for MqttConfig {
    const SELECTOR: KindSelector = KindSelector::Schemes(&["mqtt://", "mqtts://"]);

    fn build(self) -> Result<Arc<dyn Destination>, InvalidInput> {
        let address = self.to_address()?;
        Ok(Arc::new(MqttDestination { config: self, address }))
    }
}

impl MqttConfig {
    fn to_address(&self) -> Result<MqttAddress, InvalidInput> {
        // Azure IoT Hub supports only MQTT 3.1.1.
        let default_version =
            if self.login.sas_key.is_some() { BrokerProtocolVersion::V3 } else { BrokerProtocolVersion::V5 };
        let mut address = MqttAddress::parse(&self.uri, self.mqtt_version.unwrap_or(default_version), self.qos)?;
        address.login.complete(&self.uri, self.user.as_deref(), self.password.as_deref(), &self.login)?;
        if self.qos == 2 && address.login.has_sas_key() {
            return Err(InvalidInput::new("qos", "must be 0 or 1 with sasKey, because Azure IoT Hub has no QoS 2"));
        }
        address.retained = self.retained;
        address.blames_closes = true;
        Ok(address)
    }
}

struct MqttDestination {
    config: MqttConfig,
    address: MqttAddress,
}

impl Destination for MqttDestination {
    fn shared(&self) -> &SharedFields {
        &self.config.shared
    }

    fn endpoint(&self) -> RemoteEndpoint {
        self.address.login.endpoint.clone()
    }

    fn check(&self, services: &OutputServices, _tenant: &Tenant) -> Result<(), InvalidInput> {
        self.address.check()?;
        let login = &self.address.login;
        login.connector(&services.connector).check(&login.endpoint)
    }

    fn transport(&self, context: &TransportContext<'_>) -> Transport {
        Transport::Single(context.services.brokers.transport(self.address.clone(), context.headers.to_vec()))
    }

    fn topic_at_input<'a>(&'a self, message: &'a OutgoingMessage) -> Option<&'a str> {
        Some(message.destination.as_deref().unwrap_or(&self.address.topic))
    }

    fn normalize(&self, stored: &mut Value) {
        stored["mqttVersion"] = self.address.login.version.name().into();
        stored["qos"] = self.address.qos.into();
    }

    fn template(&self) -> Result<Option<Template>, InvalidInput> {
        // The topic is taken from the URI, where a literal brace is still percent-encoded.
        match self.config.uri.splitn(4, '/').nth(3) {
            Some(topic) => Template::parse(topic, TemplateKind::MqttTopic),
            None => Ok(None),
        }
    }

    fn max_in_flight(&self) -> Option<usize> {
        self.config.in_flight.max_in_flight
    }

    fn wraps_body(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::spec;
    use tidegate_client::mqtt::broker_uri::{BrokerLogin, MAX_STRING_BYTES};

    use super::*;

    fn with_options(uri: &str, qos: u8, object: &str) -> Result<MqttAddress, String> {
        let object = format!(r#"{{"uri":"{uri}","qos":{qos},"mqttVersion":"mqtt3.1.1",{}"#, &object[1..]);
        spec::parse::<MqttConfig>(&object).and_then(|config| config.to_address()).map_err(|error| error.to_string())
    }

    #[test]
    fn options_set_the_login_and_the_default_port() {
        for (uri, port) in
            [("mqtts://h/t:1", 443), ("mqtt://u:1@[::1]/t", 80), ("mqtts://h:8883/t", 8883), ("mqtt://[::1]:1/t", 1)]
        {
            assert_eq!(
                with_options(uri, 1, r#"{"webSocket":"/mqtt?a=b"}"#).unwrap().login.endpoint.port,
                port,
                "{uri}"
            );
        }
        let address = with_options("mqtt://u@h/t", 1, r#"{"password":"p"}"#).unwrap();
        assert_eq!((address.login.password.as_deref(), &*address.to_string()), (Some("p"), "mqtt://u@h/t"));
        let is_shared = |object| with_options("mqtt://h/t", 1, object).unwrap().login == plain_login();
        assert!(is_shared(r#"{"retained":true}"#) && !is_shared(r#"{"keepAliveSeconds":60}"#));
    }

    fn plain_login() -> BrokerLogin {
        MqttAddress::parse("mqtt://h/other", BrokerProtocolVersion::V3, 0).unwrap().login
    }

    #[test]
    fn invalid_options_name_the_field() {
        let long = |template: &str, bytes: usize| template.replace('@', &"x".repeat(bytes));
        for (object, error) in [
            (r#"{"password":"p"}"#, "user: is missing"),
            (r#"{"clientId":""}"#, "clientId: must not be empty"),
            (r#"{"clientId":"a\n"}"#, "clientId: must not be empty"),
            (&long(r#"{"clientId":"@"}"#, MAX_STRING_BYTES + 1), "clientId: must have at most"),
            (r#"{"keepAliveSeconds":0}"#, "keepAliveSeconds: must be a whole number from 1 to 65535"),
            (r#"{"retained":1}"#, "retained: must be true or false"),
            (r#"{"will":{}}"#, "will.topic: is missing"),
            (r#"{"will":{"topic":"a/#"}}"#, "will.topic: must not contain the wildcards"),
            (r#"{"will":{"topic":"{device}"}}"#, "will.topic: must not contain placeholders"),
            (r#"{"will":{"topic":"a","qos":3}}"#, "will.qos: must be a whole number from 0 to 2"),
            (r#"{"will":{"topic":"a","retain":true}}"#, "will.retain: is not a known field"),
            (r#"{"webSocket":"mqtt"}"#, "webSocket: must be a URL path"),
            (r#"{"webSocket":"/a b"}"#, "webSocket: must be a URL path"),
            (&long(r#"{"webSocket":"/@"}"#, 2048), "webSocket: must have at most"),
            (r#"{"sasKey":"a2V5"}"#, "clientId: is missing"),
            (&long(r#"{"sasKey":"a2V5","clientId":"@"}"#, 129), "clientId: must have at most 128"),
            (&long(r#"{"sasKey":"@","clientId":"d"}"#, 260), "sasKey: must have at most"),
            (r#"{"sasKey":"HostName=h;DeviceId=d","clientId":"d"}"#, "sasKey: must be the device's key"),
            (r#"{"sasKey":"a2V5","clientId":"d","password":"p"}"#, "sasKey: cannot be combined"),
            (r#"{"sasKey":"a2V5","clientId":"d","sasTokenSeconds":3}"#, "sasTokenSeconds: must be a whole number"),
            (r#"{"sasTokenSeconds":60}"#, "sasTokenSeconds: only applies with sasKey"),
        ] {
            let found = with_options("mqtt://h/t", 1, object).unwrap_err();
            assert!(found.starts_with(error), "{error}: {found}");
        }
        assert!(with_options("mqtt://u@h/t", 1, r#"{"user":"v"}"#).unwrap_err().starts_with("user: is also in"));
        assert!(with_options("mqtt://h/t", 2, r#"{"sasKey":"a2V5","clientId":"d"}"#).unwrap_err().starts_with("qos: "));
    }
}
