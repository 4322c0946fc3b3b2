//! Tokens of notification consumers. They are HS256 JWTs with the claims of Cumulocity's Notifications 2.0, because the
//! Java and Go clients parse them.
//!
//! A token ends with the user that has requested it. A further claim could break those clients, so the user's
//! [`AccountId`] is a part of `jti`.

use serde::{Deserialize, Serialize};
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_base::random::random;
use tokio_util::sync::CancellationToken;

use super::jwt::{JwtCodec, JwtError, MAX_TOKEN_BYTES, is_unexpired};
use super::signing_keys::SigningKey;
use super::{AccountId, Authenticator};
use crate::access::limits::ConnectionOwner;

/// Maximum token lifetime: 100 years. Longer requests are capped rather than refused, because one Cumulocity client
/// asks for 60 times the intended time when it renews a token.
pub(crate) const MAX_TOKEN_MINUTES: u64 = 100 * 365 * 24 * 60;

/// The middle segment of the `topic` claim.
const TOPIC_KIND: &str = "relnotif";

/// The consumer and topic that a token grants access to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerClaims {
    /// The tenant that owns the topic.
    pub tenant: Tenant,
    /// The consumer's name, unique within the topic. Only letters and digits.
    pub subscriber: String,
    /// The subscription's name, which is also the topic's name. Only letters and digits.
    pub subscription: String,
    /// Whether several connections share the consumer.
    pub shared: bool,
    /// Whether the token is for the non-persistent topic of that name.
    pub non_persistent: bool,
    /// The user that has requested the token. Tokens of version 0.5 do not record it.
    pub issued_to: Option<AccountId>,
}

impl ConsumerClaims {
    /// The party that connections with this token count against.
    pub fn connection_owner(&self) -> ConnectionOwner {
        ConnectionOwner::Consumers(self.tenant.clone(), self.subscription.as_str().into())
    }

    /// Signals that the token's user has been removed or has lost the role for tokens, which may already be the case.
    ///
    /// Removing a whole tenant revokes no further token, so that its consumers can still fetch their backlogs.
    pub fn revocation(&self, auth: &Authenticator) -> CancellationToken {
        let Some(account) = self.issued_to else { return CancellationToken::new() };
        auth.removal_of(&self.tenant, account).unwrap_or_else(|| {
            let revocation = CancellationToken::new();
            revocation.cancel();
            revocation
        })
    }
}

/// Why a token was rejected. The text is safe to send to the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsumerTokenError {
    /// The token is not in this gateway's format, or contains an invalid name.
    #[error("The token is malformed.")]
    Malformed,
    /// The token was signed by another gateway or for another purpose, or was modified.
    #[error("The signature of the token is not valid.")]
    BadSignature,
    /// The signature is valid, but the token is not for a notification consumer.
    #[error("The token is not for a notification consumer.")]
    WrongKind,
    /// See [`ConsumerClaims::revocation`].
    #[error("The token's user was removed, or lacks ROLE_NOTIFICATION_2_ADMIN.")]
    Revoked,
    /// The signature is valid, but the token expired at `expired_at`. It can still be used to unsubscribe its consumer.
    #[error("The token has expired.")]
    Expired {
        /// The token's claims.
        claims: ConsumerClaims,
        /// Seconds since the epoch.
        expired_at: i64,
    },
}

/// The claims on the wire, in Cumulocity's order. A flag is the string `"true"` or absent, because a JSON boolean
/// breaks the Go client.
#[derive(Serialize, Deserialize)]
struct ConsumerTokenPayload {
    sub: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shared: Option<TrueFlag>,
    topic: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    volatile: Option<TrueFlag>,
    jti: String,
    iat: i64,
    exp: i64,
}

#[derive(Serialize, Deserialize)]
enum TrueFlag {
    #[serde(rename = "true")]
    True,
}

impl From<JwtError> for ConsumerTokenError {
    fn from(error: JwtError) -> Self {
        match error {
            JwtError::Malformed => Self::Malformed,
            JwtError::BadSignature => Self::BadSignature,
        }
    }
}

/// Mints and verifies consumer tokens.
pub struct ConsumerTokens {
    codec: JwtCodec,
    clock: Clock,
    auth: Authenticator,
}

impl ConsumerTokens {
    /// Creates the issuer from the [`super::KeyKind::Consumer`] key. A forward jump of `clock` does not shorten the
    /// lifetime of a token.
    #[must_use]
    pub fn new(key: &SigningKey, clock: Clock, auth: Authenticator) -> Self {
        Self { codec: JwtCodec::new(key), clock, auth }
    }

    /// Mints a token that is valid for `minutes` (capped at [`MAX_TOKEN_MINUTES`]) from `now_ms`, in milliseconds since
    /// the epoch. Its encoded payload contains only letters and digits, because clients decode it with the standard
    /// base64 alphabet.
    ///
    /// # Errors
    /// [`ConsumerTokenError::Malformed`] if [`ConsumerTokens::verify`] would not accept one of the names.
    pub fn mint(&self, claims: &ConsumerClaims, minutes: u64, now_ms: i64) -> Result<String, ConsumerTokenError> {
        if !claims.are_valid() {
            return Err(ConsumerTokenError::Malformed);
        }
        let now_seconds = now_ms.div_euclid(1_000);
        let lifetime_seconds =
            i64::try_from(minutes.min(MAX_TOKEN_MINUTES)).expect("invariant: far below the limit") * 60;
        let payload = ConsumerTokenPayload {
            sub: claims.subscriber.clone(),
            shared: claims.shared.then_some(TrueFlag::True),
            topic: format!("{}/{TOPIC_KIND}/{}", claims.tenant, claims.subscription),
            volatile: claims.non_persistent.then_some(TrueFlag::True),
            jti: new_jti(claims.issued_to),
            iat: now_seconds,
            exp: now_seconds.saturating_add(lifetime_seconds),
        };
        let token = self.codec.sign(&payload);
        if token.len() > MAX_TOKEN_BYTES { Err(ConsumerTokenError::Malformed) } else { Ok(token) }
    }

    /// Verifies a token's signature, its user and its expiry at `now_ms` (milliseconds since the epoch), and returns its claims.
    ///
    /// # Errors
    /// [`ConsumerTokenError`]. [`ConsumerTokenError::Expired`] still carries the claims.
    pub fn verify(&self, token: &str, now_ms: i64) -> Result<ConsumerClaims, ConsumerTokenError> {
        self.decode_valid(token, now_ms).map(|(_, claims)| claims)
    }

    /// Verifies a token and returns its payload as JSON.
    ///
    /// # Errors
    /// As for [`ConsumerTokens::verify`].
    pub fn describe(&self, token: &str, now_ms: i64) -> Result<String, ConsumerTokenError> {
        let (payload, _) = self.decode_valid(token, now_ms)?;
        Ok(serde_json::to_string(&payload).expect("invariant: strings and numbers serialize"))
    }

    fn decode_valid(
        &self,
        token: &str,
        now_ms: i64,
    ) -> Result<(ConsumerTokenPayload, ConsumerClaims), ConsumerTokenError> {
        let payload: ConsumerTokenPayload = self.codec.verify(token)?;
        let claims = payload.claims()?;
        if claims.revocation(&self.auth).is_cancelled() {
            Err(ConsumerTokenError::Revoked)
        } else if is_unexpired(payload.iat, payload.exp, now_ms, &self.clock) {
            Ok((payload, claims))
        } else {
            Err(ConsumerTokenError::Expired { claims, expired_at: payload.exp })
        }
    }
}

impl ConsumerClaims {
    /// Whether the names keep the topic unambiguous and the base64 payload free of `-` and `_`.
    fn are_valid(&self) -> bool {
        let is_valid = |name: &str, punctuation: &[u8]| {
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
        };
        is_valid(&self.subscriber, b"") && is_valid(&self.subscription, b"-_") && is_valid(self.tenant.as_str(), b"-_.")
    }
}

impl ConsumerTokenPayload {
    fn claims(&self) -> Result<ConsumerClaims, ConsumerTokenError> {
        let mut parts = self.topic.split('/');
        let (Some(tenant), Some(kind), Some(subscription), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(ConsumerTokenError::Malformed);
        };
        if kind != TOPIC_KIND {
            return Err(ConsumerTokenError::WrongKind);
        }
        let claims = ConsumerClaims {
            tenant: tenant.into(),
            subscriber: self.sub.clone(),
            subscription: subscription.to_owned(),
            shared: self.shared.is_some(),
            non_persistent: self.volatile.is_some(),
            issued_to: account_of_jti(&self.jti),
        };
        if claims.are_valid() { Ok(claims) } else { Err(ConsumerTokenError::Malformed) }
    }
}

/// A UUID (RFC 9562) of version 8 whose first 48 bits are the account, or without an account a random one of version 4.
fn new_jti(account: Option<AccountId>) -> String {
    let mut id = u128::from_be_bytes(random());
    id = id & !(3 << 62) | 2 << 62;
    let hex = format!("{id:032x}");
    let (head, version) = match account {
        Some(AccountId(account)) => (format!("{account:012x}"), '8'),
        None => (hex[..12].to_owned(), '4'),
    };
    format!("{}-{}-{version}{}-{}-{}", &head[..8], &head[8..], &hex[13..16], &hex[16..20], &hex[20..])
}

fn account_of_jti(jti: &str) -> Option<AccountId> {
    let [high, low, version, ..] = jti.split('-').collect::<Vec<_>>()[..] else { return None };
    let account = i64::from_str_radix(&[high, low].concat(), 16).ok()?;
    version.starts_with('8').then_some(AccountId(account))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use base64::Engine as _;
    use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
    use jsonwebtoken::Algorithm;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, TestRunner};
    use serde_json::{Value, json};

    use super::*;
    use crate::access::UserMap;
    use crate::access::jwt::HEADER;

    const NOW_MS: i64 = 1_796_000_000_123;
    const NOW: i64 = 1_796_000_000;

    fn tokens() -> ConsumerTokens {
        ConsumerTokens::new(&SigningKey::ephemeral(), Clock::manual(NOW_MS), Authenticator::new(UserMap::default()))
    }

    fn claims() -> ConsumerClaims {
        ConsumerClaims {
            tenant: "edge".into(),
            subscriber: "sub1".into(),
            subscription: "Sub2".into(),
            shared: false,
            non_persistent: false,
            issued_to: None,
        }
    }

    fn payload() -> Value {
        json!({"sub": "sub1", "topic": "edge/relnotif/Sub2", "jti": "x", "iat": NOW, "exp": NOW + 60})
    }

    fn decode_part(token: &str, index: usize) -> String {
        let part = token.split('.').nth(index).unwrap();
        String::from_utf8(STANDARD_NO_PAD.decode(part).unwrap()).unwrap()
    }

    /// Signs an arbitrary header and payload with the real key.
    fn sign(tokens: &ConsumerTokens, header: &str, payload: &str) -> String {
        let message = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(payload));
        let signature =
            jsonwebtoken::crypto::sign(message.as_bytes(), &tokens.codec.encoding_key, Algorithm::HS256).unwrap();
        format!("{message}.{signature}")
    }

    fn verify_payload(payload: &Value) -> Result<ConsumerClaims, ConsumerTokenError> {
        let tokens = tokens();
        tokens.verify(&sign(&tokens, r#"{"alg":"HS256"}"#, &payload.to_string()), NOW_MS)
    }

    #[test]
    fn layout_matches_cumulocity() {
        let tokens = tokens();
        let token = tokens.mint(&claims(), 1_440, NOW_MS).unwrap();
        assert_eq!(decode_part(&token, 0), r#"{"alg":"HS256"}"#);
        let text = decode_part(&token, 1);
        let jti = serde_json::from_str::<Value>(&text).unwrap()["jti"].as_str().unwrap().to_owned();
        let exp = NOW + 86_400;
        assert_eq!(
            text,
            format!(r#"{{"sub":"sub1","topic":"edge/relnotif/Sub2","jti":"{jti}","iat":{NOW},"exp":{exp}}}"#)
        );
        let flags = ConsumerClaims { shared: true, non_persistent: true, ..claims() };
        let text = decode_part(&tokens.mint(&flags, 1, NOW_MS).unwrap(), 1);
        assert!(
            text.starts_with(r#"{"sub":"sub1","shared":"true","topic":"edge/relnotif/Sub2","volatile":"true","jti":""#),
            "{text}"
        );
    }

    #[test]
    fn jti_is_a_random_uuid() {
        let (first, second) = (new_jti(None), new_jti(None));
        assert_ne!(first, second);
        let groups: Vec<_> = first.split('-').collect();
        assert_eq!(groups.iter().map(|group| group.len()).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
        assert!(groups[2].starts_with('4') && groups[3].starts_with(['8', '9', 'a', 'b']), "{first}");
        assert!(groups.concat().bytes().all(|byte| byte.is_ascii_hexdigit()));
        assert_eq!(account_of_jti(&first), None);
        for account in [AccountId(0), AccountId::random()] {
            assert_eq!(account_of_jti(&new_jti(Some(account))), Some(account));
        }
    }

    #[test]
    fn token_is_valid_until_it_expires() {
        let tokens = tokens();
        for (shared, non_persistent) in [(false, false), (true, false), (false, true), (true, true)] {
            let claims = ConsumerClaims { shared, non_persistent, ..claims() };
            let token = tokens.mint(&claims, 1, NOW_MS).unwrap();
            assert_eq!(tokens.verify(&token, NOW_MS), Ok(claims.clone()));
            let end_ms = (NOW + 60) * 1_000;
            assert_eq!(tokens.verify(&token, end_ms - 1), Ok(claims.clone()));
            let expired = ConsumerTokenError::Expired { claims, expired_at: NOW + 60 };
            assert_eq!(tokens.verify(&token, end_ms), Err(expired));
        }
    }

    #[test]
    fn clock_jump_does_not_shorten_the_lifetime() {
        const YEAR_MS: i64 = 365 * 86_400_000;
        let tokens = tokens();
        let token = tokens.mint(&claims(), 1, NOW_MS).unwrap();
        let is_valid = || tokens.verify(&token, tokens.clock.now_ms()).is_ok();
        tokens.clock.jump(YEAR_MS);
        tokens.clock.advance(59_000);
        assert!(is_valid());
        tokens.clock.advance(2_000);
        assert!(!is_valid());
    }

    #[test]
    fn expired_token_needs_a_valid_signature() {
        let (tokens, other_tokens) = (tokens(), tokens());
        let token = other_tokens.mint(&claims(), 1, 0).unwrap();
        assert_eq!(tokens.verify(&token, NOW_MS), Err(ConsumerTokenError::BadSignature));
        assert!(matches!(other_tokens.verify(&token, NOW_MS), Err(ConsumerTokenError::Expired { .. })));
    }

    #[test]
    fn lifetime_is_capped() {
        let tokens = tokens();
        let expiry = |minutes| {
            let token = tokens.mint(&claims(), minutes, NOW_MS).unwrap();
            serde_json::from_str::<Value>(&decode_part(&token, 1)).unwrap()["exp"].as_i64().unwrap()
        };
        assert_eq!(expiry(86_400), NOW + 86_400 * 60);
        assert_eq!(expiry(u64::MAX), NOW + 100 * 365 * 86_400);
    }

    #[test]
    fn encoded_payload_is_alphanumeric() {
        let tokens = tokens();
        let name = "[A-Za-z0-9]{1,24}";
        let strategy = (name, name, "[A-Za-z0-9_-]{1,24}", any::<bool>(), any::<bool>(), 1..=MAX_TOKEN_MINUTES);
        let mut runner = TestRunner::new(Config { cases: 10_000, failure_persistence: None, ..Config::default() });
        runner
            .run(&strategy, |(tenant, subscriber, subscription, shared, non_persistent, minutes)| {
                let claims = ConsumerClaims {
                    tenant: tenant.as_str().into(),
                    subscriber,
                    subscription,
                    shared,
                    non_persistent,
                    issued_to: None,
                };
                let token = tokens.mint(&claims, minutes, NOW_MS).unwrap();
                let payload = token.split('.').nth(1).unwrap();
                prop_assert!(payload.bytes().all(|byte| byte.is_ascii_alphanumeric()), "{}", payload);
                prop_assert_eq!(tokens.verify(&token, NOW_MS), Ok(claims));
                Ok(())
            })
            .unwrap();
    }

    #[test]
    fn invalid_names_are_not_minted() {
        let tokens = tokens();
        for bad in ["", "a b", "a/b", "a.b", "a~b", "a?b", "größe", "a>b", "a\nb"] {
            let subscriber = ConsumerClaims { subscriber: bad.into(), ..claims() };
            let subscription = ConsumerClaims { subscription: bad.into(), ..claims() };
            for claims in [subscriber, subscription] {
                assert_eq!(tokens.mint(&claims, 1, NOW_MS), Err(ConsumerTokenError::Malformed), "{bad:?}");
            }
        }
        for bad in ["", "a/b", "a~b", "ä"] {
            let claims = ConsumerClaims { tenant: bad.into(), ..claims() };
            assert_eq!(tokens.mint(&claims, 1, NOW_MS), Err(ConsumerTokenError::Malformed), "{bad:?}");
        }
        let claims = ConsumerClaims { tenant: "my-plant_1.north".into(), ..claims() };
        let token = tokens.mint(&claims, 1, NOW_MS).unwrap();
        assert_eq!(tokens.verify(&token, NOW_MS), Ok(claims));
    }

    #[test]
    fn other_jwt_headers_are_rejected() {
        let tokens = tokens();
        for header in [
            r#"{"alg":"none"}"#,
            r#"{"alg":"HS384"}"#,
            r#"{"alg":"RS256"}"#,
            r#"{"alg":"HS256","typ":"JWT"}"#,
            r#"{"alg":"HS256","crit":["exp"]}"#,
            r#"{"typ":"JWT","alg":"HS256"}"#,
            r#"{ "alg":"HS256"}"#,
            "{}",
        ] {
            let token = sign(&tokens, header, &payload().to_string());
            assert_eq!(tokens.verify(&token, NOW_MS), Err(ConsumerTokenError::Malformed), "{header}");
        }
    }

    #[test]
    fn modified_tokens_are_rejected() {
        let tokens = tokens();
        let token = tokens.mint(&claims(), 1, NOW_MS).unwrap();
        for i in 0..token.len() {
            let mut changed = token.clone().into_bytes();
            changed[i] = if changed[i] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap();
            assert!(
                matches!(
                    tokens.verify(&changed, NOW_MS),
                    Err(ConsumerTokenError::BadSignature | ConsumerTokenError::Malformed)
                ),
                "byte {i}"
            );
        }
        let (unsigned, signature) = token.rsplit_once('.').unwrap();
        for bad in [
            String::new(),
            ".".into(),
            "..".into(),
            unsigned.into(),
            format!("{unsigned}."),
            format!("{unsigned}.{}", &signature[..signature.len() - 1]),
            format!("{token}="),
            format!("{token}."),
            format!("{token} "),
            format!("{token}.{signature}"),
            format!("Bearer {token}"),
        ] {
            assert!(
                matches!(
                    tokens.verify(&bad, NOW_MS),
                    Err(ConsumerTokenError::BadSignature | ConsumerTokenError::Malformed)
                ),
                "{bad}"
            );
        }
    }

    #[test]
    fn claim_types_are_checked() {
        assert_eq!(verify_payload(&payload()), Ok(claims()));
        let mut bad = Vec::new();
        for claim in ["sub", "topic", "jti", "iat", "exp"] {
            let mut missing = payload();
            missing.as_object_mut().unwrap().remove(claim);
            bad.push(missing);
            let mut null = payload();
            null[claim] = Value::Null;
            bad.push(null);
        }
        for (claim, value) in [
            ("sub", json!(1)),
            ("sub", json!("")),
            ("sub", json!("a/b")),
            ("topic", json!("edge/relnotif")),
            ("topic", json!("edge/relnotif/a/b")),
            ("topic", json!("/relnotif/a")),
            ("topic", json!("edge/relnotif/")),
            ("shared", json!(true)),
            ("shared", json!("false")),
            ("shared", json!("")),
            ("volatile", json!(1)),
            ("iat", json!("1")),
            ("exp", json!("1796000060")),
            ("exp", json!(1.5)),
            ("exp", json!(u64::MAX)),
        ] {
            let mut wrong = payload();
            wrong[claim] = value;
            bad.push(wrong);
        }
        bad.push(json!([]));
        for payload in bad {
            assert_eq!(verify_payload(&payload), Err(ConsumerTokenError::Malformed), "{payload}");
        }
    }

    #[test]
    fn other_token_kinds_are_rejected() {
        let mut mqtt = payload();
        mqtt["topic"] = json!("edge/mqtt/Sub2");
        assert_eq!(verify_payload(&mqtt), Err(ConsumerTokenError::WrongKind));
    }

    #[test]
    fn duplicate_claims_are_rejected() {
        let tokens = tokens();
        let duplicated = payload().to_string().replacen('{', r#"{"sub":"other","#, 1);
        assert_eq!(
            tokens.verify(&sign(&tokens, r#"{"alg":"HS256"}"#, &duplicated), NOW_MS),
            Err(ConsumerTokenError::Malformed)
        );
    }

    #[test]
    fn oversized_tokens_are_rejected() {
        let tokens = tokens();
        let mut long = payload();
        long["jti"] = json!("x".repeat(MAX_TOKEN_BYTES));
        let token = sign(&tokens, r#"{"alg":"HS256"}"#, &long.to_string());
        assert_eq!(tokens.verify(&token, NOW_MS), Err(ConsumerTokenError::Malformed));
        let huge = ConsumerClaims { subscriber: "x".repeat(MAX_TOKEN_BYTES), ..claims() };
        assert_eq!(tokens.mint(&huge, 1, NOW_MS), Err(ConsumerTokenError::Malformed));
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,200}") {
            let tokens = tokens();
            prop_assert!(tokens.verify(&text, NOW_MS).is_err());
            let token = format!("{HEADER}.{text}");
            prop_assert!(tokens.verify(&token, NOW_MS).is_err());
        }
    }
}
