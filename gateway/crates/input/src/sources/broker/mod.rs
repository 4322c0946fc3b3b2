//! Inputs that subscribe at another MQTT broker.

mod connection;
mod reader;
mod session;

use std::ops::Deref;

use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::Secret;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::mqtt::broker_uri::{BrokerProtocolVersion, MAX_STRING_BYTES, parse_broker_url};
use tidegate_client::mqtt::random_client_id;
use tidegate_core::App;

use self::reader::BrokerReader;
use super::{GeneratedSecret, InputAddress, InputSource, ReaderContext, SourceKind, SourceRequest, SpecOrigin};

pub(super) static KIND: SourceKind = SourceKind::new::<RemoteBrokerSpec>("broker", "mqtt");

/// How many filters of an input are remembered, including the current one.
const MAX_REMEMBERED_FILTERS: usize = 8;

/// Reads `topic` at another MQTT broker, with QoS 1 in a persistent session, so that the broker keeps the messages
/// while the gateway is down. `topic` cannot begin with `$share/`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields)]
struct RemoteBrokerSpec {
    /// `mqtt://HOST[:PORT]` or `mqtts://HOST[:PORT]`. The port defaults to 1883 or 8883. A broker in a private network
    /// must be allowed, for example with `tidegate destination create`, and `push.ca` names the CAs for `mqtts`.
    #[schemars(extend("x-missing" = "is required, and must begin with mqtt:// or mqtts://"))]
    url: String,
    /// The user to log in as. With `mqtt3.1.1`, a password needs a user.
    user: Option<String>,
    /// The password, which the gateway stores and never shows. An empty one removes it. A change without it keeps the
    /// password only if `url` and `user` stay the same; a site file without it removes it.
    password: Option<Secret>,
    /// Names the session at the broker. No other client or input may use it. Defaults to a random id.
    client_id: Option<String>,
    // Kept apart from `client_id`, so that a copy of the rendered input gets a session of its own.
    /// The random client id that is in use if there is no `clientId`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(extend("readOnly" = true))]
    generated_client_id: String,
    /// The MQTT version. With `mqtt5.0`, the decoder also gets the properties of each message.
    #[serde(default = "default_version")]
    version: BrokerProtocolVersion,
    /// The input's filters, from the current one to the oldest. The session may still be subscribed to any of them.
    #[serde(default)]
    #[schemars(skip)]
    filters: Vec<String>,
}

fn default_version() -> BrokerProtocolVersion {
    BrokerProtocolVersion::V3
}

impl InputSource for RemoteBrokerSpec {
    fn kind(&self) -> &'static SourceKind {
        &KIND
    }

    fn check_topic(&self, filter: &str) -> Result<(), &'static str> {
        // The prefix is not part of the topics, so the wildcards would be taken from the wrong levels.
        if filter.starts_with("$share/") { Err("must not be a shared subscription") } else { Ok(()) }
    }

    fn resolve(&mut self, request: &SourceRequest<'_>) -> Result<Option<GeneratedSecret>, InvalidInput> {
        let previous = request.previous_as::<Self>();
        let keeps_password = self.password.is_none() && request.origin == SpecOrigin::Api;
        normalize_mqtt_string("user", &mut self.user)?;
        normalize_mqtt_string("password", &mut self.password)?;
        normalize_mqtt_string("clientId", &mut self.client_id)?;
        if keeps_password {
            // Otherwise a user who may change the input could have the password sent to a server of their own.
            let same_login = previous.filter(|previous| previous.url == self.url && previous.user == self.user);
            self.password = same_login.and_then(|previous| previous.password.clone());
        }
        self.endpoint()?;
        if self.version == BrokerProtocolVersion::V3 && self.user.is_none() && self.password.is_some() {
            return Err(InvalidInput::new("user", "is required with a password, unless the version is mqtt5.0"));
        }
        self.continue_session(previous, request.filter);
        Ok(None)
    }

    fn check_allowed(&self, app: &App) -> Result<(), InvalidInput> {
        let checked = self.endpoint().and_then(|endpoint| app.outputs.check(&endpoint));
        checked.map_err(|error| InvalidInput { field: "broker.url".into(), ..error })
    }

    fn reader(&self, context: ReaderContext) -> Option<BoxFuture<'static, ()>> {
        let ReaderContext { context, queue, filter, outbox, stop } = context;
        Some(Box::pin(BrokerReader { context, queue, spec: self.clone(), filter, outbox, stop }.run()))
    }

    fn remote_broker(&self) -> Option<RemoteEndpoint> {
        self.endpoint().ok()
    }

    fn to_response(&self, _address: &InputAddress<'_>) -> Value {
        let mut shown = self.clone();
        if shown.client_id.is_some() {
            shown.generated_client_id.clear();
        }
        json!(shown)
    }

    fn summary(&self) -> String {
        self.url.clone()
    }

    fn peer_name(&self) -> &'static str {
        "broker"
    }
}

impl RemoteBrokerSpec {
    fn continue_session(&mut self, previous: Option<&Self>, filter: &str) {
        self.filters = vec![filter.to_owned()];
        let Some(previous) = previous else {
            self.generated_client_id = random_client_id();
            return;
        };
        self.generated_client_id.clone_from(&previous.generated_client_id);
        self.filters.extend(previous.filters.iter().filter(|earlier| *earlier != filter).cloned());
        self.filters.truncate(MAX_REMEMBERED_FILTERS);
    }

    fn endpoint(&self) -> Result<RemoteEndpoint, InvalidInput> {
        let parsed = parse_broker_url(&self.url, "use the fields 'user', 'password' and 'topic'");
        parsed.map_err(|reason| InvalidInput::new("url", reason))
    }

    fn client_id(&self) -> &str {
        self.client_id.as_deref().unwrap_or(&self.generated_client_id)
    }

    /// The filters that the input had before its current one.
    fn earlier_filters(&self) -> &[String] {
        self.filters.get(1..).unwrap_or_default()
    }
}

/// Checks that MQTT can carry the text, and turns an empty one into `None`.
fn normalize_mqtt_string(field: &str, text: &mut Option<impl Deref<Target = str>>) -> Result<(), InvalidInput> {
    text.take_if(|text| text.is_empty());
    if text.as_ref().is_some_and(|text| text.len() > MAX_STRING_BYTES || text.contains(char::is_control)) {
        let reason = format!("must have at most {MAX_STRING_BYTES} bytes, and no control characters");
        return Err(InvalidInput::new(field, reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn resolve(broker: &Value, filter: &str, previous: Option<&RemoteBrokerSpec>) -> RemoteBrokerSpec {
        let mut spec = RemoteBrokerSpec::deserialize(broker).unwrap();
        let previous = previous.map(|previous| previous as &dyn InputSource);
        spec.resolve(&SourceRequest { origin: SpecOrigin::Api, filter, previous }).unwrap();
        spec
    }

    #[test]
    fn password_is_kept_only_for_the_same_url_and_user() {
        let stored = resolve(&json!({"url": "mqtt://a", "user": "u", "password": "p"}), "#", None);
        for (changed, password) in [
            (json!({"url": "mqtt://a", "user": "u"}), Some("p")),
            (json!({"url": "mqtt://b", "user": "u"}), None),
            (json!({"url": "mqtt://a", "user": "v"}), None),
            (json!({"url": "mqtt://a", "user": "u", "password": ""}), None),
        ] {
            assert_eq!(resolve(&changed, "#", Some(&stored)).password.as_deref(), password, "{changed}");
        }
    }

    #[test]
    fn only_the_latest_filters_are_remembered() {
        let mut spec = None;
        for filter in ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "5"] {
            spec = Some(resolve(&json!({"url": "mqtt://a"}), filter, spec.as_ref()));
        }
        assert_eq!(spec.unwrap().earlier_filters(), ["9", "8", "7", "6", "4", "3", "2"]);
    }
}
