//! Restrictions in a REST token, and how they limit the MQTT tokens requested with it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::RawValue;

use super::permissions::Permissions;
use crate::base::json::{self, InvalidInput, JsonFields, JsonLimits, for_each_field};

/// Maximum lifetime of a REST token.
pub const REST_SECONDS: i64 = 30 * 86_400;
/// Maximum lifetime of an MQTT token.
pub const MQTT_SECONDS: i64 = 7 * 86_400;
const CLIENT_ID_CHARS: usize = 64;

/// Client-defined claims (`dshclc`). The gateway does not interpret their values.
pub type OwnClaims = BTreeMap<String, Box<RawValue>>;

/// Limits that a REST token places on the MQTT tokens requested with it. An absent field imposes no limit.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Restriction {
    /// The id of the API client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The only client id allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The latest expiry time, in seconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exp: Option<i64>,
    /// The maximum lifetime, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relexp: Option<i64>,
    /// The widest permissions allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claims: Option<Permissions>,
    /// Custom claims added to every token. They override requested claims of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dshclc: Option<OwnClaims>,
}

/// The body of a request for an MQTT token.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The id of the API client, if given.
    pub tenant: Option<String>,
    /// The client id.
    pub id: String,
    /// The requested expiry time, in seconds since the epoch.
    pub exp: Option<i64>,
    /// The requested permissions. If absent, all available permissions are granted.
    pub claims: Option<Permissions>,
    /// Custom claims to include.
    pub dshclc: Option<OwnClaims>,
}

/// The contents of an MQTT token after restrictions are applied.
#[derive(Debug)]
pub struct Granted {
    /// The expiry time, in seconds since the epoch.
    pub exp: i64,
    /// The granted permissions.
    pub claims: Permissions,
    /// The merged custom claims.
    pub dshclc: Option<OwnClaims>,
}

/// The request exceeds what the REST token allows. The message names the offending field.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Beyond(String);

impl Restriction {
    /// Parses a restriction. `raw` must be part of already validated JSON.
    ///
    /// # Errors
    /// The error names the invalid field. Unknown fields are rejected, because a misspelt restriction would have no
    /// effect.
    pub fn parse(raw: &str) -> Result<Self, InvalidInput> {
        let members = JsonFields::from_validated(raw, &JsonLimits::default())?;
        members.reject_unknown(&["tenant", "id", "exp", "relexp", "claims", "dshclc"])?;
        let relexp = seconds(&members, "relexp")?;
        if relexp.is_some_and(|seconds| seconds < 1) {
            return Err(InvalidInput::new("relexp", "must be at least 1 second"));
        }
        Ok(Self {
            tenant: text(&members, "tenant")?,
            id: text(&members, "id")?.map(client_id).transpose()?,
            exp: seconds(&members, "exp")?,
            relexp,
            claims: claims(&members)?,
            dshclc: own_claims(&members)?,
        })
    }

    /// Applies this restriction and the API client's `acl` to a token request. `rest_exp` is the REST token's expiry
    /// time.
    ///
    /// # Errors
    /// The error names the field that exceeds the restriction or the ACL.
    pub fn grant(&self, wanted: Wanted, acl: &Permissions, rest_exp: i64, now: i64) -> Result<Granted, Beyond> {
        if let Some(id) = self.id.as_ref().filter(|id| **id != wanted.id) {
            return Err(Beyond(format!("id: the REST token is only for the client id '{id}'")));
        }
        let claims = match (wanted.claims, &self.claims) {
            (Some(wanted), limits) => {
                for limits in limits.iter().chain([acl]) {
                    if let Some(place) = wanted.first_beyond(limits) {
                        return Err(Beyond(format!(
                            "claims[{place}]: is more than the REST token or its API client allows"
                        )));
                    }
                }
                wanted
            }
            // The ACL may have been narrowed since the REST token was issued.
            (None, Some(limits)) => limits.within(acl),
            (None, None) => acl.clone(),
        };
        let exp = expiry(now, rest_exp, self, wanted.exp);
        if exp <= now {
            return Err(Beyond("exp: the token would already be expired".to_owned()));
        }
        let dshclc = match (wanted.dshclc, self.dshclc.clone()) {
            (Some(mut wanted), Some(fixed)) => {
                wanted.extend(fixed);
                Some(wanted)
            }
            (wanted, fixed) => wanted.or(fixed),
        };
        Ok(Granted { exp, claims, dshclc })
    }
}

impl Wanted {
    /// Parses a request body.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse(body: &[u8]) -> Result<Self, InvalidInput> {
        let members = JsonFields::parse(body, &JsonLimits::default())?;
        no_relexp(&members)?;
        let id =
            text(&members, "id")?.ok_or_else(|| InvalidInput::new("id", "is required: the id of the MQTT client"))?;
        Ok(Self {
            tenant: text(&members, "tenant")?,
            id: client_id(id)?,
            exp: seconds(&members, "exp")?,
            claims: claims(&members)?,
            dshclc: own_claims(&members)?,
        })
    }
}

/// Returns an MQTT token's expiry time: the earliest of its five upper bounds.
fn expiry(now: i64, rest_exp: i64, restriction: &Restriction, wanted: Option<i64>) -> i64 {
    let relative = restriction.relexp.map(|seconds| now.saturating_add(seconds));
    let others = [restriction.exp, relative, wanted].into_iter().flatten();
    others.fold(rest_exp.min(now + MQTT_SECONDS), i64::min)
}

/// Rejects `relexp` outside a restriction. Ignoring it would give a long-lived token to a caller that wants a
/// short-lived one.
pub(super) fn no_relexp(members: &JsonFields<'_>) -> Result<(), InvalidInput> {
    match members.get("relexp") {
        Some(_) => Err(InvalidInput::new("relexp", "belongs in the restriction of a REST token; use exp here")),
        None => Ok(()),
    }
}

pub(super) fn text(members: &JsonFields<'_>, name: &str) -> Result<Option<String>, InvalidInput> {
    members.get(name).map(|raw| json::string(raw, name).map(Cow::into_owned)).transpose()
}

/// Reads a number of seconds, rounded down. Some languages produce fractional timestamps.
#[allow(clippy::cast_possible_truncation, reason = "out-of-range values saturate")]
pub(super) fn seconds(members: &JsonFields<'_>, name: &str) -> Result<Option<i64>, InvalidInput> {
    members.get(name).map(|raw| json::number(raw, name).map(|seconds| seconds.floor() as i64)).transpose()
}

fn claims(members: &JsonFields<'_>) -> Result<Option<Permissions>, InvalidInput> {
    members.get("claims").map(|raw| Permissions::parse_claims(raw, "claims")).transpose()
}

fn own_claims(members: &JsonFields<'_>) -> Result<Option<OwnClaims>, InvalidInput> {
    let Some(raw) = members.get("dshclc") else { return Ok(None) };
    let mut all = OwnClaims::new();
    for_each_field(raw, |name, raw| {
        let raw = RawValue::from_string(raw.to_owned()).map_err(|_| InvalidInput::new(&name, "cannot be read"))?;
        all.insert(name.into_owned(), raw);
        Ok(())
    })
    .map_err(|error| error.within("dshclc"))?;
    Ok(Some(all))
}

/// Checks a client id against the rules of the Messaging API.
fn client_id(id: String) -> Result<String, InvalidInput> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"@-_.:".contains(&byte);
    if id.is_empty() || id.len() > CLIENT_ID_CHARS || !id.bytes().all(is_allowed) {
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

    fn restriction(body: &Value) -> Restriction {
        Restriction::parse(&body.to_string()).unwrap()
    }

    fn wanted(body: &Value) -> Wanted {
        Wanted::parse(body.to_string().as_bytes()).unwrap()
    }

    fn claims(topics: &[&str]) -> Value {
        topics.iter().map(|topic| json!({"action": "subscribe", "resource": {"stream": "s", "topic": topic}})).collect()
    }

    fn permissions(topics: &[&str]) -> Permissions {
        Permissions::parse_claims(&claims(topics).to_string(), "claims").unwrap()
    }

    fn grant(restricted: &Value, asked: &Value) -> Result<Granted, Beyond> {
        restriction(restricted).grant(wanted(asked), &permissions(&["a/#", "b"]), NOW + REST_SECONDS, NOW)
    }

    #[test]
    fn without_restrictions_a_token_gets_all_for_a_week() {
        let granted = grant(&json!({}), &json!({"id": "x"})).unwrap();
        assert_eq!((granted.exp, granted.claims), (NOW + MQTT_SECONDS, permissions(&["a/#", "b"])));
        assert!(granted.dshclc.is_none());
    }

    proptest! {
        #[test]
        fn a_token_ends_at_the_earliest_of_the_bounds(
            rest in 1..2 * MQTT_SECONDS,
            absolute in prop::option::of(1..2 * MQTT_SECONDS),
            relative in prop::option::of(1..2 * MQTT_SECONDS),
            asked in prop::option::of(1..2 * MQTT_SECONDS),
        ) {
            let restricted = restriction(&json!({"exp": absolute.map(|exp| exp + NOW), "relexp": relative}));
            let asked_for = wanted(&json!({"id": "x", "exp": asked.map(|exp| exp + NOW)}));
            let granted = restricted.grant(asked_for, &Permissions::default(), NOW + rest, NOW).unwrap().exp - NOW;
            let bounds = [Some(rest), absolute, relative, asked, Some(MQTT_SECONDS)];
            prop_assert!(bounds.iter().flatten().all(|bound| granted <= *bound));
            prop_assert!(bounds.contains(&Some(granted)));
        }
    }

    #[test]
    fn what_goes_beyond_the_restriction_is_refused() {
        let only = json!({"id": "x", "claims": claims(&["a/+"])});
        for (restricted, asked, said) in [
            (&only, json!({"id": "y"}), "id: "),
            (&only, json!({"id": "x", "claims": claims(&["a/b", "a/b/c"])}), "claims[1]"),
            (&json!({}), json!({"id": "x", "claims": claims(&["#"])}), "claims[0]"),
            (&json!({}), json!({"id": "x", "exp": NOW}), "exp: "),
            (&json!({"exp": NOW - 1}), json!({"id": "x"}), "exp: "),
        ] {
            let Beyond(message) = grant(restricted, &asked).unwrap_err();
            assert!(message.starts_with(said), "{message}");
        }
        assert_eq!(grant(&only, &json!({"id": "x"})).unwrap().claims, permissions(&["a/+"]));
        let asked = json!({"id": "x", "claims": claims(&["a/b"])});
        assert_eq!(grant(&only, &asked).unwrap().claims, permissions(&["a/b"]));
        // The ACL allowed `c` when the REST token was issued, but no longer does.
        let old = json!({"claims": claims(&["a/b", "c"])});
        assert_eq!(grant(&old, &json!({"id": "x"})).unwrap().claims, permissions(&["a/b"]));
    }

    #[test]
    fn own_claims_are_merged_and_the_restriction_wins() {
        let fixed = json!({"dshclc": {"role": "reader", "n": [1]}});
        let granted = grant(&fixed, &json!({"id": "x", "dshclc": {"role": "admin", "more": 1.50}})).unwrap();
        let merged = serde_json::to_value(granted.dshclc).unwrap();
        assert_eq!(merged, json!({"role": "reader", "n": [1], "more": 1.5}));
    }

    #[test]
    fn wrong_members_are_named() {
        for (body, said) in [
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
            let error = Wanted::parse(body.to_string().as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(said), "{body}: {error}");
        }
        for (body, said) in
            [(json!({"relExp": 60}), "relExp"), (json!({"relexp": 0}), "relexp"), (json!({"id": "ä"}), "id")]
        {
            let error = Restriction::parse(&body.to_string()).unwrap_err().to_string();
            assert!(error.starts_with(said), "{body}: {error}");
        }
        assert_eq!(wanted(&json!({"id": "x".repeat(64), "exp": 12.9, "unknown": 1})).exp, Some(12));
    }
}
