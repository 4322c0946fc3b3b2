//! What a client may ask for in an MQTT token, and what it gets: the rules between the two kinds of tokens.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::RawValue;

use super::permissions::Permissions;
use crate::base::json::{self, Invalid, Limits, Members, each_member};

/// How long tokens are valid at most, in seconds: those for the REST API, and those for MQTT.
pub const REST_SECONDS: i64 = 30 * 86_400;
/// See [`REST_SECONDS`].
pub const MQTT_SECONDS: i64 = 7 * 86_400;
/// The longest client id.
const CLIENT_ID_CHARS: usize = 64;

/// A client's own claims, whose values nobody reads here.
pub type OwnClaims = BTreeMap<String, Box<RawValue>>;

/// What a REST token allows in the MQTT tokens that are asked for with it. What is absent restricts nothing.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Restriction {
    /// The API client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The only client id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The latest end, in seconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exp: Option<i64>,
    /// The longest life, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relexp: Option<i64>,
    /// The widest permissions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claims: Option<Permissions>,
    /// Claims of the client's own that every token gets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dshclc: Option<OwnClaims>,
}

/// What is asked for in an MQTT token.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The API client, if it is named.
    pub tenant: Option<String>,
    /// The client id.
    pub id: String,
    /// The end, in seconds since the epoch.
    pub exp: Option<i64>,
    /// The permissions; absent, all that there are.
    pub claims: Option<Permissions>,
    /// The client's own claims.
    pub dshclc: Option<OwnClaims>,
}

/// What an MQTT token gets.
#[derive(Debug)]
pub struct Granted {
    /// The end, in seconds since the epoch.
    pub exp: i64,
    /// The permissions.
    pub claims: Permissions,
    /// The client's own claims.
    pub dshclc: Option<OwnClaims>,
}

/// The REST token does not allow what was asked for. Names the member at fault.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Beyond(String);

impl Restriction {
    /// Reads a restriction. The text must lie within a body that was parsed.
    ///
    /// # Errors
    /// Names the member at fault. Unknown ones are refused: a misspelt restriction would restrict nothing.
    pub fn parse(raw: &str) -> Result<Self, Invalid> {
        let members = Members::of(raw, &Limits::default())?;
        members.only(&["tenant", "id", "exp", "relexp", "claims", "dshclc"])?;
        let relexp = seconds(&members, "relexp")?;
        if relexp.is_some_and(|seconds| seconds < 1) {
            return Err(Invalid::new("relexp", "must be at least 1 second"));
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

    /// What a token gets that is asked for at `now` with a REST token that ends at `rest_exp`, by an API client that may do `acl`.
    ///
    /// # Errors
    /// Names what goes beyond the restriction, or beyond what the API client may do.
    pub fn grant(&self, wanted: Wanted, acl: &Permissions, rest_exp: i64, now: i64) -> Result<Granted, Beyond> {
        if let Some(id) = self.id.as_ref().filter(|id| **id != wanted.id) {
            return Err(Beyond(format!("id: the REST token is for the client id '{id}' alone")));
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
            // The API client may have lost some meanwhile.
            (None, Some(limits)) => limits.within(acl),
            (None, None) => acl.clone(),
        };
        let exp = expiry(now, rest_exp, self, wanted.exp);
        if exp <= now {
            return Err(Beyond("exp: the token would have ended already".to_owned()));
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
    /// Reads the body of a request.
    ///
    /// # Errors
    /// Names the member at fault.
    pub fn parse(body: &[u8]) -> Result<Self, Invalid> {
        let members = Members::parse(body, &Limits::default())?;
        no_relexp(&members)?;
        let id = text(&members, "id")?.ok_or_else(|| Invalid::new("id", "is required: the id of the MQTT client"))?;
        Ok(Self {
            tenant: text(&members, "tenant")?,
            id: client_id(id)?,
            exp: seconds(&members, "exp")?,
            claims: claims(&members)?,
            dshclc: own_claims(&members)?,
        })
    }
}

/// The end of an MQTT token: the earliest of the five that bound it.
fn expiry(now: i64, rest_exp: i64, restriction: &Restriction, wanted: Option<i64>) -> i64 {
    let relative = restriction.relexp.map(|seconds| now.saturating_add(seconds));
    let others = [restriction.exp, relative, wanted].into_iter().flatten();
    others.fold(rest_exp.min(now + MQTT_SECONDS), i64::min)
}

/// Whoever sets it outside of a restriction wants a short life, and would get a long one.
pub(super) fn no_relexp(members: &Members<'_>) -> Result<(), Invalid> {
    match members.get("relexp") {
        Some(_) => Err(Invalid::new("relexp", "belongs into the restriction of a REST token; here it is exp")),
        None => Ok(()),
    }
}

pub(super) fn text(members: &Members<'_>, name: &str) -> Result<Option<String>, Invalid> {
    members.get(name).map(|raw| json::string(raw, name).map(Cow::into_owned)).transpose()
}

/// A number of seconds. Some languages tell time with fractions.
#[allow(clippy::cast_possible_truncation, reason = "what is beyond the range becomes its end")]
pub(super) fn seconds(members: &Members<'_>, name: &str) -> Result<Option<i64>, Invalid> {
    members.get(name).map(|raw| json::number(raw, name).map(|seconds| seconds.floor() as i64)).transpose()
}

fn claims(members: &Members<'_>) -> Result<Option<Permissions>, Invalid> {
    members.get("claims").map(|raw| Permissions::parse_claims(raw, "claims")).transpose()
}

fn own_claims(members: &Members<'_>) -> Result<Option<OwnClaims>, Invalid> {
    let Some(raw) = members.get("dshclc") else { return Ok(None) };
    let mut all = OwnClaims::new();
    each_member(raw, |name, raw| {
        let raw = RawValue::from_string(raw.to_owned()).map_err(|_| Invalid::new(&name, "cannot be read"))?;
        all.insert(name.into_owned(), raw);
        Ok(())
    })
    .map_err(|error| error.within("dshclc"))?;
    Ok(Some(all))
}

/// A client id as the protocol has it.
fn client_id(id: String) -> Result<String, Invalid> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"@-_.:".contains(&byte);
    if id.is_empty() || id.len() > CLIENT_ID_CHARS || !id.bytes().all(is_allowed) {
        return Err(Invalid::new("id", "must have 1 to 64 letters, digits and @ - _ . :"));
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
        // Allowed when the REST token was made, but not any more.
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
