//! Tokens that let a device use the REST API as the user that it logged in as over MQTT.

use argon2::password_hash::phc::PasswordHash;
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use super::jwt::{JwtCodec, is_unexpired};
use super::signing_keys::SigningKey;
use super::{AuthError, Authenticator, Principal, SessionLogin};
use crate::base::clock::Clock;

/// Token lifetime; the same as in Cumulocity.
const LIFETIME_SECONDS: i64 = 3_600;

/// The JWT claims, with Cumulocity's names for tenant and user.
#[derive(Serialize, Deserialize)]
struct LoginClaims {
    /// The gateway's host without a port: thin-edge.io compares it with the host that it was configured with.
    iss: String,
    sub: String,
    ten: String,
    /// An HMAC of the user's password hash, so that a password change revokes the token.
    pwd: String,
    iat: i64,
    exp: i64,
}

/// Issues and verifies login tokens.
pub struct LoginTokens {
    codec: JwtCodec,
    password_key: hmac::Key,
    clock: Clock,
}

impl LoginTokens {
    /// Creates the issuer from the [`super::KeyKind::Login`] key. A forward jump of `clock` does not shorten the
    /// lifetime of a token.
    #[must_use]
    pub fn new(key: &SigningKey, clock: Clock) -> Self {
        Self { codec: JwtCodec::new(key), password_key: hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), clock }
    }

    /// Extracts the token from an `Authorization` header value, if its scheme is `Bearer`.
    #[must_use]
    pub fn parse_bearer(header: &[u8]) -> Option<&[u8]> {
        let (scheme, token) = header.split_at_checked(b"Bearer".len())?;
        let is_bearer = scheme.eq_ignore_ascii_case(b"Bearer") && token.first().is_none_or(|byte| *byte == b' ');
        is_bearer.then(|| token.trim_ascii())
    }

    /// Issues a token that is valid for an hour from `now_ms` (milliseconds since the epoch). Returns `None` if the
    /// login is no longer valid. `authority` is the gateway's `HOST[:PORT]` as clients know it.
    #[must_use]
    pub fn issue(&self, login: &SessionLogin, authority: &str, now_ms: i64) -> Option<String> {
        let Principal { tenant, user, .. } = login.principal()?;
        let now_seconds = now_ms.div_euclid(1_000);
        let has_port = |(_, port): &(&str, &str)| port.parse::<u16>().is_ok();
        let host = authority.rsplit_once(':').filter(has_port).map_or(authority, |(host, _)| host);
        Some(self.codec.sign(&LoginClaims {
            iss: host.to_owned(),
            sub: user.to_string(),
            ten: tenant.to_string(),
            pwd: self.password_tag(&login.password_hash),
            iat: now_seconds,
            exp: now_seconds + LIFETIME_SECONDS,
        }))
    }

    /// Verifies a token and returns its user with the user's current roles.
    ///
    /// # Errors
    /// [`AuthError::ForeignToken`], [`AuthError::ExpiredToken`] and [`AuthError::RevokedToken`].
    pub fn verify(&self, token: &[u8], auth: &Authenticator, now_ms: i64) -> Result<Principal, AuthError> {
        let token = str::from_utf8(token).map_err(|_| AuthError::ForeignToken)?;
        let LoginClaims { sub, ten, pwd, iat, exp, .. } =
            self.codec.verify(token).map_err(|_| AuthError::ForeignToken)?;
        if !is_unexpired(iat, exp, now_ms, &self.clock) {
            return Err(AuthError::ExpiredToken);
        }
        let tenant = ten.as_str().into();
        match auth.user(&tenant, &sub) {
            Some(user) if self.password_tag(&user.hash) == pwd => {
                Ok(Principal { tenant, user: sub.into(), roles: user.roles, password_version: user.password_version })
            }
            _ => Err(AuthError::RevokedToken),
        }
    }

    fn password_tag(&self, hash: &PasswordHash) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.password_key, hash.to_string().as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::access::passwords::cheap_hash;
    use crate::access::{ConsumerClaims, ConsumerTokens, MAX_USER_CHARS, Role, Roles, UserMap, UserRow};

    const NOW_MS: i64 = 1_796_000_000_123;

    fn row(tenant: &str, name: &str, hash: &str, roles: Roles) -> UserRow {
        UserRow { tenant: tenant.into(), name: name.into(), hash: hash.into(), roles }
    }

    fn login(auth: &Authenticator, tenant: &str, user: &str) -> SessionLogin {
        SessionLogin::new(auth, auth.principal(&tenant.into(), user).unwrap()).unwrap()
    }

    #[tokio::test]
    async fn token_authenticates_its_user_for_an_hour() {
        let tokens = LoginTokens::new(&SigningKey::ephemeral(), Clock::manual(NOW_MS));
        let hash = cheap_hash("x");
        let auth = Authenticator::new(UserMap::load([row("edge", "ann", &hash, Roles::NONE)]).unwrap());
        let token = tokens.issue(&login(&auth, "edge", "ann"), "gateway", NOW_MS).unwrap();
        let verify = |token: &str, now_ms| tokens.verify(token.as_bytes(), &auth, now_ms);

        let roles = Roles::NONE.with(Role::AlarmRead);
        auth.put_user(row("edge", "ann", &hash, roles)).unwrap();
        let ann = Principal { roles, ..auth.principal(&"edge".into(), "ann").unwrap() };
        let end_ms = (NOW_MS / 1_000 + LIFETIME_SECONDS) * 1_000;
        assert_eq!(verify(&token, end_ms - 1), Ok(ann), "the token has the user's current roles");
        assert_eq!(verify(&token, end_ms), Err(AuthError::ExpiredToken));

        // Any new hash revokes the token, even a hash of the same password.
        auth.put_user(row("edge", "ann", &cheap_hash("y"), roles)).unwrap();
        assert_eq!(verify(&token, NOW_MS), Err(AuthError::RevokedToken));
        auth.remove_user(&"edge".into(), "ann");
        assert_eq!(verify(&token, NOW_MS), Err(AuthError::RevokedToken));
    }

    #[tokio::test]
    async fn other_tokens_are_rejected() {
        let key = SigningKey::ephemeral();
        let tokens = LoginTokens::new(&key, Clock::manual(NOW_MS));
        let auth = Authenticator::new(UserMap::load([row("edge", "ann", &cheap_hash("x"), Roles::NONE)]).unwrap());
        let foreign = LoginTokens::new(&SigningKey::ephemeral(), Clock::manual(NOW_MS));
        let foreign = foreign.issue(&login(&auth, "edge", "ann"), "gateway", NOW_MS).unwrap();
        let claims = ConsumerClaims {
            tenant: "edge".into(),
            subscriber: "ann".into(),
            subscription: "ann".into(),
            shared: false,
            non_persistent: false,
        };
        // Rejected even though it is signed with the same key.
        let consumer_token = ConsumerTokens::new(&key, Clock::manual(NOW_MS)).mint(&claims, 60, NOW_MS).unwrap();
        for token in [&*foreign, &consumer_token, "", "a.b.c", &"x".repeat(100_000), "\u{e4}"] {
            assert_eq!(tokens.verify(token.as_bytes(), &auth, NOW_MS), Err(AuthError::ForeignToken), "{token:.99}");
        }
        assert_eq!(tokens.verify(b"\xff", &auth, NOW_MS), Err(AuthError::ForeignToken));
    }

    #[tokio::test]
    async fn longest_names_fit_in_a_token() {
        let tokens = LoginTokens::new(&SigningKey::ephemeral(), Clock::manual(NOW_MS));
        let long_name = "\u{1f4a7}".repeat(MAX_USER_CHARS);
        let auth =
            Authenticator::new(UserMap::load([row(&long_name, &long_name, &cheap_hash("x"), Roles::NONE)]).unwrap());
        let token = tokens.issue(&login(&auth, &long_name, &long_name), &"h".repeat(255), NOW_MS).unwrap();
        assert_eq!(*tokens.verify(token.as_bytes(), &auth, NOW_MS).unwrap().user, *long_name);
    }

    #[test]
    fn scheme_is_case_insensitive() {
        for (header, expected) in [
            ("Bearer abc", Some("abc")),
            ("bearer  abc ", Some("abc")),
            ("Bearer ", Some("")),
            ("Bearer", Some("")),
            ("Bearers abc", None),
            ("Basic abc", None),
            ("", None),
        ] {
            assert_eq!(LoginTokens::parse_bearer(header.as_bytes()), expected.map(str::as_bytes), "{header}");
        }
    }
}
