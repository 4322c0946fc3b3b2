//! Topic permissions of API clients and their tokens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, for_each_element};
use tidegate_server::http::open_enum::OpenEnum;

use super::topic_pattern::AclTopicPattern;

/// The prefix of every topic: `/tt/<stream>/...`.
pub(crate) const TOPIC_PREFIX: &str = "/tt";
const MAX_STREAM_NAME_BYTES: usize = 143;

/// An operation on a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum AclAction {
    /// Write to a topic.
    Publish,
    /// Read from a topic.
    Subscribe,
}

/// Permission for some topics of one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Permission {
    /// The permitted operation.
    pub(crate) action: AclAction,
    /// The stream's name.
    pub(crate) stream: Box<str>,
    /// The permitted topics, relative to the stream.
    pub(crate) pattern: AclTopicPattern,
}

/// One permission of an API client.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AclEntry {
    /// The permitted operation.
    pub action: OpenEnum<AclAction>,
    /// The name of the stream.
    pub stream: String,
    /// A topic pattern, relative to the stream. `+` stands for one level, for which clients must give a specific value.
    /// A trailing `#` matches all remaining levels.
    #[schemars(extend("examples" = ["z/+/#"]))]
    pub topic: String,
}

/// An allowlist: an operation is permitted if any entry permits it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Permissions(pub(crate) Box<[Permission]>);

/// Splits a topic or filter such as `/tt/weather/a/#` into the stream name and the remainder.
#[must_use]
pub(crate) fn split_topic(topic: &str) -> Option<(&str, &str)> {
    topic.strip_prefix(TOPIC_PREFIX)?.strip_prefix('/')?.split_once('/')
}

impl AclAction {
    fn as_str(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
        }
    }

    /// Also accepts the capitalized form, which some clients send.
    fn parse(raw: &str) -> Result<Self, InvalidInput> {
        match &*json::string(raw, "action")? {
            "publish" | "Publish" => Ok(Self::Publish),
            "subscribe" | "Subscribe" => Ok(Self::Subscribe),
            _ => Err(InvalidInput::new("action", "must be publish or subscribe")),
        }
    }
}

impl Permission {
    fn new(action: &str, stream: &str, topic: &str) -> Result<Self, InvalidInput> {
        let action = AclAction::parse(action)?;
        let stream = json::string(stream, "stream")?;
        let is_forbidden = |char: char| char.is_control() || ['/', '+', '#'].contains(&char);
        if stream.is_empty() || stream.len() > MAX_STREAM_NAME_BYTES || stream.contains(is_forbidden) {
            return Err(InvalidInput::new("stream", "must be the name of one stream, without / + and #"));
        }
        let topic = json::string(topic, "topic")?;
        if topic.starts_with("/tt/") {
            return Err(InvalidInput::new("topic", "must be relative to the stream: start as in z/+/#, not with /tt"));
        }
        let pattern = AclTopicPattern::parse(&topic).map_err(|reason| InvalidInput::new("topic", reason))?;
        Ok(Self { action, stream: (*stream).into(), pattern })
    }

    /// Parses an ACL entry: `{"action","stream","topic"}`.
    fn parse_entry(raw: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(raw, limits)?;
        fields.reject_unknown(&["action", "stream", "topic"])?;
        Self::new(
            required_field(&fields, "action")?,
            required_field(&fields, "stream")?,
            required_field(&fields, "topic")?,
        )
    }

    /// Parses a token claim: `{"action","resource":{"type","stream","prefix","topic"}}`.
    fn parse_claim(raw: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(raw, limits)?;
        fields.reject_unknown(&["action", "resource"])?;
        let resource = JsonFields::from_validated(required_field(&fields, "resource")?, limits)
            .map_err(|error| error.within("resource"))?;
        let parse_resource = || {
            resource.reject_unknown(&["type", "stream", "prefix", "topic"])?;
            for (name, expected) in [("type", "topic"), ("prefix", TOPIC_PREFIX)] {
                if resource.get(name).is_some_and(|raw| !json::string(raw, name).is_ok_and(|text| text == expected)) {
                    return Err(InvalidInput::new(name, format!("must be {expected}")));
                }
            }
            Ok((required_field(&resource, "stream")?, required_field(&resource, "topic")?))
        };
        let (stream, topic) = parse_resource().map_err(|error: InvalidInput| error.within("resource"))?;
        Self::new(required_field(&fields, "action")?, stream, topic)
            .map_err(|error| if error.field == "action" { error } else { error.within("resource") })
    }

    fn is_subset_of(&self, limit: &Self) -> bool {
        self.action == limit.action && self.stream == limit.stream && self.pattern.is_subset_of(&limit.pattern)
    }
}

impl Permissions {
    /// Parses an API client's ACL. `field` is its name in error messages. `raw` must be part of already validated JSON.
    ///
    /// # Errors
    /// The error names the invalid entry.
    pub(crate) fn parse_entries(raw: &str, field: &str) -> Result<Self, InvalidInput> {
        Self::parse(raw, field, Permission::parse_entry)
    }

    /// Like [`Permissions::parse_entries`], but for the claims format used in tokens and token requests.
    ///
    /// # Errors
    /// The error names the invalid claim.
    pub(crate) fn parse_claims(raw: &str, field: &str) -> Result<Self, InvalidInput> {
        Self::parse(raw, field, Permission::parse_claim)
    }

    fn parse(
        raw: &str,
        field: &str,
        parse: impl Fn(&str, &JsonLimits) -> Result<Permission, InvalidInput>,
    ) -> Result<Self, InvalidInput> {
        let (limits, mut permissions) = (JsonLimits::default(), Vec::new());
        for_each_element(raw, |element| {
            permissions.push(
                parse(element, &limits).map_err(|error| error.within(&format!("{field}[{}]", permissions.len())))?,
            );
            Ok(())
        })
        .map_err(|error| if error.field.is_empty() { InvalidInput::new(field, "must be an array") } else { error })?;
        Ok(Self(permissions.into()))
    }

    /// Serializes to the format that [`Permissions::parse_entries`] accepts.
    #[must_use]
    pub(crate) fn to_entries(&self) -> Vec<AclEntry> {
        let entry = |permission: &Permission| AclEntry {
            action: permission.action.into(),
            stream: permission.stream.to_string(),
            topic: permission.pattern.as_str().to_owned(),
        };
        self.0.iter().map(entry).collect()
    }

    /// Whether publishing to a topic such as `/tt/weather/a` is permitted.
    #[must_use]
    pub(crate) fn may_publish(&self, topic: &str) -> bool {
        self.allows(AclAction::Publish, topic, AclTopicPattern::may_publish)
    }

    /// Whether subscribing to a filter such as `/tt/weather/a/#` is permitted.
    #[must_use]
    pub(crate) fn may_subscribe(&self, filter: &str) -> bool {
        self.allows(AclAction::Subscribe, filter, AclTopicPattern::may_subscribe)
    }

    fn allows(&self, action: AclAction, topic: &str, matches: impl Fn(&AclTopicPattern, &str) -> bool) -> bool {
        split_topic(topic).is_some_and(|(stream, rest)| {
            let mut candidates =
                self.0.iter().filter(|permission| permission.action == action && *permission.stream == *stream);
            candidates.any(|permission| matches(&permission.pattern, rest))
        })
    }

    /// Returns the index of the first permission that no single entry of `limits` covers.
    #[must_use]
    pub(crate) fn first_exceeding(&self, limits: &Self) -> Option<usize> {
        self.0.iter().position(|permission| !limits.covers(permission))
    }

    /// Returns the permissions that are covered by an entry of `limits`.
    #[must_use]
    pub(crate) fn restricted_to(&self, limits: &Self) -> Self {
        Self(self.0.iter().filter(|permission| limits.covers(permission)).cloned().collect())
    }

    fn covers(&self, permission: &Permission) -> bool {
        self.0.iter().any(|limit| permission.is_subset_of(limit))
    }
}

/// Serializes to the claims format used in tokens.
impl Serialize for Permissions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|Permission { action, stream, pattern }| {
            let resource =
                json!({"type": "topic", "stream": stream, "prefix": TOPIC_PREFIX, "topic": pattern.as_str()});
            json!({"action": action.as_str(), "resource": resource})
        }))
    }
}

fn required_field<'a>(fields: &JsonFields<'a>, name: &str) -> Result<&'a str, InvalidInput> {
    fields.get(name).ok_or_else(|| InvalidInput::new(name, "is required"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::generated_docs::repository_root;

    use serde_json::Value;

    use super::*;

    fn permissions(claims: &Value) -> Result<Permissions, InvalidInput> {
        Permissions::parse_claims(&claims.to_string(), "claims")
    }

    fn claim(action: &str, stream: &str, topic: &str) -> Value {
        json!({"action": action, "resource": {"type": "topic", "prefix": "/tt", "stream": stream, "topic": topic}})
    }

    #[test]
    fn access_matches_the_test_vectors() {
        let cases = repository_root().join("tests/vectors/topic-access.json");
        let cases: Vec<Value> = serde_json::from_slice(&std::fs::read(cases).unwrap()).unwrap();
        assert!(cases.len() > 10);
        for case in cases {
            let text = |name: &str| case[name].as_str().unwrap();
            let both = ["publish", "subscribe"].map(|action| claim(action, text("stream"), text("pattern")));
            let (both, topic) = (permissions(&json!(both)).unwrap(), text("topic"));
            assert_eq!(both.may_publish(topic), case["publish"], "{case}");
            assert_eq!(both.may_subscribe(topic), case["subscribe"], "{case}");
        }
    }

    #[test]
    fn each_action_needs_its_own_permission() {
        let reader = permissions(&json!([claim("Subscribe", "s", "#")])).unwrap();
        assert!(reader.may_subscribe("/tt/s/a") && !reader.may_publish("/tt/s/a"));
        assert!(!reader.may_subscribe("/tt/t/a") && !reader.may_subscribe("/tt/s") && !reader.may_subscribe("/tt/+/a"));
        assert!(!Permissions::default().may_subscribe("/tt/s/a"));
    }

    #[test]
    fn claims_and_entries_round_trip() {
        let claims = json!([claim("publish", "s", "a/+"), claim("subscribe", "s", "a/#")]);
        let parsed = permissions(&claims).unwrap();
        assert_eq!(serde_json::to_value(&parsed).unwrap(), claims);
        let entries = json!([
            {"action": "publish", "stream": "s", "topic": "a/+"},
            {"action": "subscribe", "stream": "s", "topic": "a/#"},
        ]);
        assert_eq!(json!(parsed.to_entries()), entries);
        assert_eq!(Permissions::parse_entries(&entries.to_string(), "acl").unwrap(), parsed);
    }

    #[test]
    fn errors_name_the_invalid_claim() {
        let mut other_prefix = claim("publish", "s", "#");
        other_prefix["resource"]["prefix"] = json!("/xx");
        for (invalid, expected) in [
            (json!({}), "claims: must be an array"),
            (json!([1]), "claims[0]"),
            (json!([{"action": "publish"}]), "claims[0].resource: is required"),
            (json!([claim("publish", "s", "#"), claim("read", "s", "#")]), "claims[1].action: must be"),
            (json!([claim("publish", "a/b", "#")]), "claims[0].resource.stream"),
            (json!([claim("publish", "s", "#/a")]), "claims[0].resource.topic"),
            (json!([claim("publish", "s", "/tt/s/a")]), "not with /tt"),
            (json!([other_prefix]), "claims[0].resource.prefix: must be /tt"),
        ] {
            let error = permissions(&invalid).unwrap_err().to_string();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }

    #[test]
    fn permissions_exceeding_the_limits_are_found() {
        let limits = permissions(&json!([claim("publish", "s", "a/#"), claim("subscribe", "s", "b/+")])).unwrap();
        let requested = permissions(&json!([
            claim("publish", "s", "a/b"),
            claim("subscribe", "s", "a/b"),
            claim("subscribe", "s", "b/x"),
        ]))
        .unwrap();
        assert_eq!(requested.first_exceeding(&limits), Some(1));
        let restricted = requested.restricted_to(&limits);
        assert_eq!((restricted.0.len(), restricted.first_exceeding(&limits)), (2, None));
    }
}
