//! Messaging API tokens. A client exchanges its API key for a REST token, and the REST token for MQTT tokens.
//!
//! The claims match those of the Data Services Hub, because its client libraries read them.
//!
//! Nothing is stored per token. A token contains its API client's random `generation`, so deleting the client
//! invalidates the token, even if a new client gets the same name.

use std::sync::Arc;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidegate_base::clock::Clock;
use tidegate_server::access::{JwtCodec, SigningKey, is_unexpired};

use super::api_clients::{ApiClient, ApiClients};
use super::endpoint::Endpoint;
use super::permissions::Permissions;
use super::token_restriction::{CustomClaims, MqttTokenGrant, TokenRestriction};

/// A token must fit into the headers of an HTTP request.
pub(crate) const MAX_TOKEN_BYTES: usize = 48 << 10;
const ISSUER: &str = "tidegate";

/// Issues and verifies tokens. REST and MQTT tokens are signed with separate keys.
pub(crate) struct TokenIssuer {
    rest: JwtCodec,
    mqtt: JwtCodec,
    clients: Arc<ApiClients>,
    clock: Clock,
}

/// The owner and the limits of a REST token.
#[derive(Clone, Debug)]
pub(crate) struct RestClaims {
    /// The API client.
    pub(crate) client: Arc<ApiClient>,
    /// The expiry time, in seconds since the epoch.
    pub(crate) exp: i64,
    /// Limits on the MQTT tokens requested with this token.
    pub(crate) restriction: TokenRestriction,
}

/// The owner and the permissions of an MQTT token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MqttClaims {
    /// The id of the API client.
    pub(crate) tenant: Box<str>,
    /// The API client's [`ApiClient::generation`].
    pub(crate) generation: u32,
    /// The client id. It overrides the one in the CONNECT packet.
    pub(crate) client_id: Box<str>,
    /// The topics that the client may use.
    pub(crate) permissions: Permissions,
}

/// The reason why a token was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MessagingTokenError {
    /// The token was issued by another gateway or for another API.
    #[error("This is not a Messaging API token, or it was issued by another gateway.")]
    Unrecognized,
    /// A REST token was sent where an MQTT token is required.
    #[error("This is a REST token. Get an MQTT token with it: POST /datastreams/v0/mqtt/token.")]
    ExpectedMqttToken,
    /// An MQTT token was sent where a REST token is required.
    #[error("This is an MQTT token. Get a REST token with the API key: POST /auth/v0/token.")]
    ExpectedRestToken,
    /// The token has expired.
    #[error("The token has expired.")]
    Expired,
    /// The API client has been deleted.
    #[error("The token's API client was deleted.")]
    Revoked,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct RestPayload {
    #[serde(rename = "gen")]
    generation: u32,
    endpoint: String,
    iss: String,
    claims: RestScopes,
    exp: i64,
    /// Missing in the tokens of earlier versions, which therefore expire by `exp` alone.
    iat: Option<i64>,
    tenant_id: Box<str>,
}

#[derive(Serialize, Deserialize)]
struct RestScopes {
    /// A [`TokenRestriction`].
    #[serde(rename = "datastreams/v0/mqtt/token")]
    mqtt_tokens: Box<RawValue>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct MqttPayload {
    #[serde(rename = "gen")]
    generation: u32,
    endpoint: String,
    ports: AdvertisedPorts,
    iss: String,
    exp: i64,
    iat: i64,
    tenant_id: Box<str>,
    client_id: Box<str>,
    /// [`Permissions`].
    claims: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dshclc: Option<CustomClaims>,
}

#[derive(Serialize, Deserialize)]
struct AdvertisedPorts {
    mqtts: Vec<u16>,
    mqttwss: Vec<u16>,
}

impl TokenIssuer {
    /// Uses the keys of [`tidegate_server::access::KeyKind::MessagingRest`] and
    /// [`tidegate_server::access::KeyKind::MessagingMqtt`]. Setting `clock` forward does not shorten the lifetime of a
    /// token.
    #[must_use]
    pub(crate) fn new(rest: &SigningKey, mqtt: &SigningKey, clients: Arc<ApiClients>, clock: Clock) -> Self {
        Self {
            rest: JwtCodec::with_typ_header(rest, MAX_TOKEN_BYTES),
            mqtt: JwtCodec::with_typ_header(mqtt, MAX_TOKEN_BYTES),
            clients,
            clock,
        }
    }

    /// Issues a REST token at `now`. Returns `None` if it would exceed [`MAX_TOKEN_BYTES`].
    #[must_use]
    pub(crate) fn issue_rest(&self, claims: RestClaims, endpoint: &Endpoint, now: i64) -> Option<String> {
        let RestClaims { client, exp, restriction } = claims;
        let payload = RestPayload {
            generation: client.generation,
            endpoint: endpoint.api.clone(),
            iss: ISSUER.to_owned(),
            claims: RestScopes { mqtt_tokens: to_escaped_json(&restriction) },
            exp,
            iat: Some(now),
            tenant_id: (*client.id).into(),
        };
        sign(&self.rest, &payload)
    }

    /// Verifies a REST token at `now`, in seconds since the epoch, and returns its claims.
    ///
    /// # Errors
    /// Returns the reason why the token is rejected.
    pub(crate) fn verify_rest(&self, token: &str, now: i64) -> Result<RestClaims, MessagingTokenError> {
        let payload: RestPayload = self
            .rest
            .verify(token)
            .map_err(|_| classify_bad_token(token, &self.mqtt, MessagingTokenError::ExpectedRestToken))?;
        let mut restriction =
            TokenRestriction::parse(payload.claims.mqtt_tokens.get()).map_err(|_| MessagingTokenError::Unrecognized)?;
        self.check_expiry(payload.iat.unwrap_or(payload.exp), payload.exp, now.saturating_mul(1_000))?;
        let client = self.client(&payload.tenant_id, payload.generation)?;
        // These deadlines bound new MQTT tokens, so they have to move with the clock.
        let shift_seconds =
            payload.iat.map_or(0, |iat| self.clock.forward_jump_since_ms(iat.saturating_mul(1_000)) / 1_000);
        restriction.exp = restriction.exp.map(|exp| exp.saturating_add(shift_seconds));
        Ok(RestClaims { client, exp: payload.exp.saturating_add(shift_seconds), restriction })
    }

    /// Issues an MQTT token for `client_id`. Returns `None` if it would exceed [`MAX_TOKEN_BYTES`].
    #[must_use]
    pub(crate) fn issue_mqtt(
        &self,
        client: &ApiClient,
        client_id: &str,
        granted: MqttTokenGrant,
        endpoint: &Endpoint,
        now: i64,
    ) -> Option<String> {
        let payload = MqttPayload {
            generation: client.generation,
            endpoint: endpoint.mqtt.clone(),
            ports: AdvertisedPorts { mqtts: endpoint.mqtts.clone(), mqttwss: endpoint.mqttwss.clone() },
            iss: ISSUER.to_owned(),
            exp: granted.exp,
            iat: now,
            tenant_id: (*client.id).into(),
            client_id: client_id.into(),
            claims: to_escaped_json(&granted.claims),
            dshclc: granted.dshclc,
        };
        sign(&self.mqtt, &payload)
    }

    /// Verifies an MQTT token at `now_ms`, in milliseconds since the epoch, and returns its claims.
    ///
    /// # Errors
    /// Returns the reason why the token is rejected.
    pub(crate) fn verify_mqtt(&self, token: &str, now_ms: i64) -> Result<MqttClaims, MessagingTokenError> {
        let payload: MqttPayload = self
            .mqtt
            .verify(token)
            .map_err(|_| classify_bad_token(token, &self.rest, MessagingTokenError::ExpectedMqttToken))?;
        let permissions =
            Permissions::parse_claims(payload.claims.get(), "claims").map_err(|_| MessagingTokenError::Unrecognized)?;
        self.check_expiry(payload.iat, payload.exp, now_ms)?;
        self.client(&payload.tenant_id, payload.generation)?;
        let MqttPayload { tenant_id: tenant, generation, client_id, .. } = payload;
        Ok(MqttClaims { tenant, generation, client_id, permissions })
    }

    fn check_expiry(&self, iat: i64, exp: i64, now_ms: i64) -> Result<(), MessagingTokenError> {
        if is_unexpired(iat, exp, now_ms, &self.clock) { Ok(()) } else { Err(MessagingTokenError::Expired) }
    }

    /// Looks up the API client that a token was issued to.
    fn client(&self, id: &str, generation: u32) -> Result<Arc<ApiClient>, MessagingTokenError> {
        self.clients.get_with_generation(id, generation).ok_or(MessagingTokenError::Revoked)
    }
}

/// Returns `wrong_kind` if the token is of the other kind, since users often confuse REST and MQTT tokens.
fn classify_bad_token(token: &str, other_kind: &JwtCodec, wrong_kind: MessagingTokenError) -> MessagingTokenError {
    if other_kind.verify::<IgnoredAny>(token).is_ok() { wrong_kind } else { MessagingTokenError::Unrecognized }
}

fn sign(codec: &JwtCodec, payload: &impl Serialize) -> Option<String> {
    Some(codec.sign(&to_escaped_json(payload))).filter(|token| token.len() <= MAX_TOKEN_BYTES)
}

/// Serializes to JSON whose base64url encoding contains neither `-` nor `_`, because clients decode tokens with the
/// standard alphabet. In ASCII text, only `>`, `?`, `~` and DEL produce those characters. They occur only inside
/// strings, so they can be escaped.
fn to_escaped_json(value: &impl Serialize) -> Box<RawValue> {
    let text = serde_json::to_string(value).expect("invariant: claims have string keys");
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        if char.is_ascii() && !matches!(char, '>' | '?' | '~' | '\x7f') {
            escaped.push(char);
        } else {
            char.encode_utf16(&mut [0; 2]).iter().for_each(|unit| escaped.push_str(&format!("\\u{unit:04x}")));
        }
    }
    RawValue::from_string(escaped).expect("invariant: only characters inside strings are escaped")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD_NO_PAD;
    use serde_json::{Value, json};

    use super::*;

    const NOW: i64 = 1_796_000_000;

    fn client(generation: u32) -> ApiClient {
        let acl = json!([{"action": "subscribe", "stream": "s", "topic": "\u{1f4a7}~?>/#"}]).to_string();
        let acl = Permissions::parse_entries(&acl, "acl").unwrap();
        ApiClient { id: "plant".into(), generation, acl, key_hash: None, created_ms: 0 }
    }

    fn tokens() -> TokenIssuer {
        let clients = Arc::new(ApiClients::new([client(7)]));
        TokenIssuer::new(&SigningKey::ephemeral(), &SigningKey::ephemeral(), clients, Clock::manual(NOW * 1_000))
    }

    fn endpoint() -> Endpoint {
        Endpoint { api: "box:8443".into(), mqtt: "box".into(), mqtts: vec![8883], mqttwss: vec![8443] }
    }

    fn rest(client: ApiClient, restriction: &Value) -> RestClaims {
        let restriction = TokenRestriction::parse(&restriction.to_string()).unwrap();
        RestClaims { client: client.into(), exp: NOW + 60, restriction }
    }

    fn mqtt(tokens: &TokenIssuer, client: &ApiClient, dshclc: &Value) -> String {
        let dshclc = serde_json::from_value(dshclc.clone()).unwrap();
        let granted = MqttTokenGrant { exp: NOW + 60, claims: client.acl.clone(), dshclc };
        tokens.issue_mqtt(client, "d1", granted, &endpoint(), NOW).unwrap()
    }

    /// Decodes the payload with the standard base64 alphabet, as clients do.
    fn payload(token: &str) -> Value {
        serde_json::from_slice(&STANDARD_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap()).unwrap()
    }

    #[test]
    fn rest_token_has_the_dsh_claims() {
        let tokens = tokens();
        let token = tokens.issue_rest(rest(client(7), &json!({"id": "d1", "relexp": 60})), &endpoint(), NOW).unwrap();
        assert_eq!(
            payload(&token),
            json!({
                "gen": 7, "endpoint": "box:8443", "iss": "tidegate", "exp": NOW + 60, "iat": NOW,
                "tenant-id": "plant", "claims": {"datastreams/v0/mqtt/token": {"id": "d1", "relexp": 60}},
            })
        );
        let claims = tokens.verify_rest(&token, NOW + 59).unwrap();
        assert_eq!((&*claims.client.id, claims.restriction.id.as_deref()), ("plant", Some("d1")));
        assert_eq!(tokens.verify_rest(&token, NOW + 60).unwrap_err(), MessagingTokenError::Expired);
    }

    #[test]
    fn mqtt_token_has_the_dsh_claims() {
        let tokens = tokens();
        let custom = json!({"\u{e4}?~>": "\u{7f}\u{1f600}"});
        let token = mqtt(&tokens, &client(7), &custom);
        assert_eq!(
            payload(&token),
            json!({
                "gen": 7, "endpoint": "box", "ports": {"mqtts": [8883], "mqttwss": [8443]}, "iss": "tidegate",
                "exp": NOW + 60, "iat": NOW, "tenant-id": "plant", "client-id": "d1", "dshclc": custom,
                "claims": [{
                    "action": "subscribe",
                    "resource": {"type": "topic", "stream": "s", "prefix": "/tt", "topic": "\u{1f4a7}~?>/#"},
                }],
            })
        );
        let claims = tokens.verify_mqtt(&token, NOW * 1_000).unwrap();
        assert_eq!((&*claims.tenant, &*claims.client_id), ("plant", "d1"));
        assert!(claims.permissions.may_subscribe("/tt/s/\u{1f4a7}~?>/a"));
        assert_eq!(tokens.verify_mqtt(&token, (NOW + 60) * 1_000), Err(MessagingTokenError::Expired));
    }

    #[test]
    fn token_is_bound_to_its_kind_gateway_and_api_client() {
        let tokens = tokens();
        let token = tokens.issue_rest(rest(client(7), &json!({})), &endpoint(), NOW).unwrap();
        assert_eq!(tokens.verify_mqtt(&token, NOW * 1_000), Err(MessagingTokenError::ExpectedMqttToken));
        let mqtt_token = mqtt(&tokens, &client(7), &Value::Null);
        assert_eq!(tokens.verify_rest(&mqtt_token, NOW).unwrap_err(), MessagingTokenError::ExpectedRestToken);
        assert_eq!(self::tokens().verify_mqtt(&mqtt_token, NOW * 1_000), Err(MessagingTokenError::Unrecognized));
        // The API client was deleted and recreated with the same id.
        let old = mqtt(&tokens, &client(6), &Value::Null);
        assert_eq!(tokens.verify_mqtt(&old, NOW * 1_000), Err(MessagingTokenError::Revoked));
    }

    #[test]
    fn oversized_token_is_not_issued() {
        let long = json!({"dshclc": {"x": "x".repeat(MAX_TOKEN_BYTES)}});
        assert!(tokens().issue_rest(rest(client(7), &long), &endpoint(), NOW).is_none());
    }
}
