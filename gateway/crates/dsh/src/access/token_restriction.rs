//! Restrictions in a REST token, and how they limit the MQTT tokens requested with it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::RawValue;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, for_each_field};

use super::permissions::Permissions;

/// Maximum lifetime of a REST token.
pub(crate) const MAX_REST_TOKEN_SECONDS: i64 = 30 * 86_400;
/// Maximum lifetime of an MQTT token.
pub(crate) const MAX_MQTT_TOKEN_SECONDS: i64 = 7 * 86_400;
const MAX_CLIENT_ID_CHARS: usize = 64;

/// Client-defined claims (`dshclc`). The gateway does not interpret their values.
pub(crate) type CustomClaims = BTreeMap<String, Box<RawValue>>;

/// Limits that a REST token places on the MQTT tokens requested with it. An absent field imposes no limit.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct TokenRestriction {
    /// The id of the API client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tenant: Option<String>,
    /// The only client id allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    /// The latest expiry time, in seconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exp: Option<i64>,
    /// The maximum lifetime, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) relexp: Option<i64>,
    /// The widest permissions allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claims: Option<Permissions>,
    /// Custom claims added to every token. They override requested claims of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dshclc: Option<CustomClaims>,
}

/// The body of a request for an MQTT token.
#[derive(Clone, Debug)]
pub(crate) struct MqttTokenRequest {
    /// The id of the API client, if given.
    pub(crate) tenant: Option<String>,
    /// The client id.
    pub(crate) id: String,
    /// The requested expiry time, in seconds since the epoch.
    pub(crate) exp: Option<i64>,
    /// The requested permissions. If absent, all available permissions are granted.
    pub(crate) claims: Option<Permissions>,
    /// Custom claims to include.
    pub(crate) dshclc: Option<CustomClaims>,
}

/// The contents of an MQTT token after restrictions are applied.
#[derive(Debug)]
pub(crate) struct MqttTokenGrant {
    /// The expiry time, in seconds since the epoch.
    pub(crate) exp: i64,
    /// The granted permissions.
    pub(crate) claims: Permissions,
    /// The merged custom claims.
    pub(crate) dshclc: Option<CustomClaims>,
}

/// The request exceeds what the REST token allows. The message names the offending field.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct RestrictionViolation(String);

impl TokenRestriction {
    /// Parses a restriction. `raw` must be part of already validated JSON.
    ///
    /// # Errors
    /// The error names the invalid field. Unknown fields are rejected, because a misspelt restriction would have no
    /// effect.
    pub(crate) fn parse(raw: &str) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(raw, &JsonLimits::default())?;
        fields.reject_unknown(&["tenant", "id", "exp", "relexp", "claims", "dshclc"])?;
        let relexp = seconds_field(&fields, "relexp")?;
        if relexp.is_some_and(|seconds| seconds < 1) {
            return Err(InvalidInput::new("relexp", "must be at least 1 second"));
        }
        Ok(Self {
            tenant: text_field(&fields, "tenant")?,
            id: text_field(&fields, "id")?.map(validate_client_id).transpose()?,
            exp: seconds_field(&fields, "exp")?,
            relexp,
            claims: parse_claims(&fields)?,
            dshclc: parse_custom_claims(&fields)?,
        })
    }

    /// Applies this restriction and the API client's `acl` to a token request. `rest_exp` is the REST token's expiry
    /// time.
    ///
    /// # Errors
    /// The error names the field that exceeds the restriction or the ACL.
    pub(crate) fn grant(
        &self,
        requested: MqttTokenRequest,
        acl: &Permissions,
        rest_exp: i64,
        now: i64,
    ) -> Result<MqttTokenGrant, RestrictionViolation> {
        if let Some(id) = self.id.as_ref().filter(|id| **id != requested.id) {
            return Err(RestrictionViolation(format!("id: the REST token is only for the client id '{id}'")));
        }
        let claims = match (requested.claims, &self.claims) {
            (Some(requested), limits) => {
                for limits in limits.iter().chain([acl]) {
                    if let Some(index) = requested.first_exceeding(limits) {
                        return Err(RestrictionViolation(format!(
                            "claims[{index}]: exceeds the permissions of the REST token or its API client"
                        )));
                    }
                }
                requested
            }
            // The ACL may have been narrowed since the REST token was issued.
            (None, Some(limits)) => limits.restricted_to(acl),
            (None, None) => acl.clone(),
        };
        let exp = expiry(now, rest_exp, self, requested.exp);
        if exp <= now {
            return Err(RestrictionViolation("exp: the token would already be expired".to_owned()));
        }
        let dshclc = match (requested.dshclc, self.dshclc.clone()) {
            (Some(mut requested), Some(fixed)) => {
                requested.extend(fixed);
                Some(requested)
            }
            (requested, fixed) => requested.or(fixed),
        };
        Ok(MqttTokenGrant { exp, claims, dshclc })
    }
}

impl MqttTokenRequest {
    /// Parses a request body.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub(crate) fn parse(body: &[u8]) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, &JsonLimits::default())?;
        reject_relexp(&fields)?;
        let id = text_field(&fields, "id")?
            .ok_or_else(|| InvalidInput::new("id", "is required: the id of the MQTT client"))?;
        Ok(Self {
            tenant: text_field(&fields, "tenant")?,
            id: validate_client_id(id)?,
            exp: seconds_field(&fields, "exp")?,
            claims: parse_claims(&fields)?,
            dshclc: parse_custom_claims(&fields)?,
        })
    }
}

/// Returns an MQTT token's expiry time: the earliest of its five upper bounds.
fn expiry(now: i64, rest_exp: i64, restriction: &TokenRestriction, requested: Option<i64>) -> i64 {
    let relative = restriction.relexp.map(|seconds| now.saturating_add(seconds));
    let other_bounds = [restriction.exp, relative, requested].into_iter().flatten();
    other_bounds.fold(rest_exp.min(now + MAX_MQTT_TOKEN_SECONDS), i64::min)
}

/// Rejects `relexp` outside a restriction. Ignoring it would give a long-lived token to a caller that wants a
/// short-lived one.
pub(super) fn reject_relexp(fields: &JsonFields<'_>) -> Result<(), InvalidInput> {
    match fields.get("relexp") {
        Some(_) => Err(InvalidInput::new("relexp", "belongs in the restriction of a REST token; use exp here")),
        None => Ok(()),
    }
}

pub(super) fn text_field(fields: &JsonFields<'_>, name: &str) -> Result<Option<String>, InvalidInput> {
    fields.get(name).map(|raw| json::string(raw, name).map(Cow::into_owned)).transpose()
}

/// Reads a number of seconds, rounded down. Some languages produce fractional timestamps.
#[allow(clippy::cast_possible_truncation, reason = "out-of-range values saturate")]
pub(super) fn seconds_field(fields: &JsonFields<'_>, name: &str) -> Result<Option<i64>, InvalidInput> {
    fields.get(name).map(|raw| json::number(raw, name).map(|seconds| seconds.floor() as i64)).transpose()
}

fn parse_claims(fields: &JsonFields<'_>) -> Result<Option<Permissions>, InvalidInput> {
    fields.get("claims").map(|raw| Permissions::parse_claims(raw, "claims")).transpose()
}

fn parse_custom_claims(fields: &JsonFields<'_>) -> Result<Option<CustomClaims>, InvalidInput> {
    let Some(raw) = fields.get("dshclc") else { return Ok(None) };
    let mut claims = CustomClaims::new();
    for_each_field(raw, |name, raw| {
        let raw = RawValue::from_string(raw.to_owned()).map_err(|_| InvalidInput::new(&name, "cannot be read"))?;
        claims.insert(name.into_owned(), raw);
        Ok(())
    })
    .map_err(|error| error.within("dshclc"))?;
    Ok(Some(claims))
}

/// Checks a client id against the rules of the Messaging API.
fn validate_client_id(id: String) -> Result<String, InvalidInput> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"@-_.:".contains(&byte);
    if id.is_empty() || id.len() > MAX_CLIENT_ID_CHARS || !id.bytes().all(is_allowed) {
        return Err(InvalidInput::new("id", "must have 1 to 64 letters, digits and @ - _ . :"));
    }
    Ok(id)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    const NOW: i64 = 1_796_000_000;

    fn restriction(body: &Value) -> TokenRestriction {
        TokenRestriction::parse(&body.to_string()).unwrap()
    }

    fn request(body: &Value) -> MqttTokenRequest {
        MqttTokenRequest::parse(body.to_string().as_bytes()).unwrap()
    }

    fn claims(topics: &[&str]) -> Value {
        topics.iter().map(|topic| json!({"action": "subscribe", "resource": {"stream": "s", "topic": topic}})).collect()
    }

    fn permissions(topics: &[&str]) -> Permissions {
        Permissions::parse_claims(&claims(topics).to_string(), "claims").unwrap()
    }

    fn grant(restricted: &Value, requested: &Value) -> Result<MqttTokenGrant, RestrictionViolation> {
        restriction(restricted).grant(
            request(requested),
            &permissions(&["a/#", "b"]),
            NOW + MAX_REST_TOKEN_SECONDS,
            NOW,
        )
    }

    #[test]
    fn unrestricted_token_gets_all_permissions_for_a_week() {
        let granted = grant(&json!({}), &json!({"id": "x"})).unwrap();
        assert_eq!((granted.exp, granted.claims), (NOW + MAX_MQTT_TOKEN_SECONDS, permissions(&["a/#", "b"])));
        assert!(granted.dshclc.is_none());
    }

    proptest! {
        #[test]
        fn token_expires_at_the_earliest_bound(
            rest in 1..2 * MAX_MQTT_TOKEN_SECONDS,
            absolute in prop::option::of(1..2 * MAX_MQTT_TOKEN_SECONDS),
            relative in prop::option::of(1..2 * MAX_MQTT_TOKEN_SECONDS),
            requested in prop::option::of(1..2 * MAX_MQTT_TOKEN_SECONDS),
        ) {
            let restricted = restriction(&json!({"exp": absolute.map(|exp| exp + NOW), "relexp": relative}));
            let token_request = request(&json!({"id": "x", "exp": requested.map(|exp| exp + NOW)}));
            let granted = restricted.grant(token_request, &Permissions::default(), NOW + rest, NOW).unwrap().exp - NOW;
            let bounds = [Some(rest), absolute, relative, requested, Some(MAX_MQTT_TOKEN_SECONDS)];
            prop_assert!(bounds.iter().flatten().all(|bound| granted <= *bound));
            prop_assert!(bounds.contains(&Some(granted)));
        }
    }

    #[test]
    fn requests_exceeding_the_restriction_are_refused() {
        let narrow_restriction = json!({"id": "x", "claims": claims(&["a/+"])});
        for (restricted, requested, expected) in [
            (&narrow_restriction, json!({"id": "y"}), "id: "),
            (&narrow_restriction, json!({"id": "x", "claims": claims(&["a/b", "a/b/c"])}), "claims[1]"),
            (&json!({}), json!({"id": "x", "claims": claims(&["#"])}), "claims[0]"),
            (&json!({}), json!({"id": "x", "exp": NOW}), "exp: "),
            (&json!({"exp": NOW - 1}), json!({"id": "x"}), "exp: "),
        ] {
            let RestrictionViolation(message) = grant(restricted, &requested).unwrap_err();
            assert!(message.starts_with(expected), "{message}");
        }
        assert_eq!(grant(&narrow_restriction, &json!({"id": "x"})).unwrap().claims, permissions(&["a/+"]));
        let requested = json!({"id": "x", "claims": claims(&["a/b"])});
        assert_eq!(grant(&narrow_restriction, &requested).unwrap().claims, permissions(&["a/b"]));
        // The ACL allowed `c` when the REST token was issued, but no longer does.
        let old = json!({"claims": claims(&["a/b", "c"])});
        assert_eq!(grant(&old, &json!({"id": "x"})).unwrap().claims, permissions(&["a/b"]));
    }

    #[test]
    fn custom_claims_are_merged_and_the_restriction_wins() {
        let fixed = json!({"dshclc": {"role": "reader", "n": [1]}});
        let granted = grant(&fixed, &json!({"id": "x", "dshclc": {"role": "admin", "more": 1.50}})).unwrap();
        let merged = serde_json::to_value(granted.dshclc).unwrap();
        assert_eq!(merged, json!({"role": "reader", "n": [1], "more": 1.5}));
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (body, expected) in [
            (json!({}), "id: is required"),
            (json!({"id": ""}), "id: must have 1 to 64"),
            (json!({"id": "a/b"}), "id: must have"),
            (json!({"id": "x".repeat(65)}), "id: must have"),
            (json!({"id": 1}), "id: must be a string"),
            (json!({"id": "x", "exp": "tomorrow"}), "exp: must be a number"),
            (json!({"id": "x", "relexp": 60}), "relexp: belongs"),
            (json!({"id": "x", "dshclc": 1}), "dshclc"),
            (json!({"id": "x", "claims": {}}), "claims: must be an array"),
        ] {
            let error = MqttTokenRequest::parse(body.to_string().as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{body}: {error}");
        }
        for (body, expected) in
            [(json!({"relExp": 60}), "relExp"), (json!({"relexp": 0}), "relexp"), (json!({"id": "ä"}), "id")]
        {
            let error = TokenRestriction::parse(&body.to_string()).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{body}: {error}");
        }
        assert_eq!(request(&json!({"id": "x".repeat(64), "exp": 12.9, "unknown": 1})).exp, Some(12));
    }
}
