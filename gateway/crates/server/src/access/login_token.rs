//! Tokens that stand in for a user's password in the REST API.
//!
//! A device gets one over MQTT. It is self-contained, and survives a restart. A user gets one by logging in with a
//! password over HTTP, or with the secret of a lasting session. It names an entry of the [`LoginTable`], so it can be
//! renewed and revoked.
//!
//! Every request checks the token against its user, so changes to roles and passwords take effect at once, and revoking
//! a device's token needs no stored state.

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_base::random::random;

use super::jwt::{JwtCodec, is_unexpired};
use super::login_table::{LoginId, LoginTable, UserKey};
use super::signing_keys::SigningKey;
use super::stored_hash::StoredHash;
use super::{AuthError, Authenticator, Principal, SessionLogin};

/// The lifetime of a device's token; the same as in Cumulocity.
const LIFETIME_SECONDS: i64 = 3_600;
/// Tells the secret of a lasting session from a token, and from everything else that is hashed with the same key.
const SECRET_PREFIX: &str = "tgs_";

/// The JWT claims, with Cumulocity's names for tenant and user.
#[derive(Serialize, Deserialize)]
struct LoginClaims {
    /// The gateway's host without a port: thin-edge.io compares it with the host that it was configured with. Empty
    /// for a password login.
    iss: String,
    sub: String,
    ten: String,
    /// An HMAC of the user's password hash, so that a password change revokes the token.
    pwd: String,
    iat: i64,
    exp: i64,
    /// The password login that the token belongs to. Devices' tokens have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    sid: Option<LoginId>,
}

/// A token of a password login.
pub struct IssuedToken {
    /// The value for `Authorization: Bearer`.
    pub token: String,
    /// How long the token is valid.
    pub lifetime_seconds: i64,
}

/// The password login that a token belongs to.
pub struct PasswordLogin {
    id: LoginId,
    user: UserKey,
    password_tag: String,
}

/// Issues and verifies login tokens.
pub struct LoginTokens {
    codec: JwtCodec,
    password_key: hmac::Key,
    clock: Clock,
    logins: Mutex<LoginTable>,
}

impl LoginTokens {
    /// Creates the issuer from the [`super::KeyKind::Login`] key. A forward jump of `clock` does not shorten the
    /// lifetime of a token.
    #[must_use]
    pub fn new(key: &SigningKey, clock: Clock) -> Self {
        let password_key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
        Self { codec: JwtCodec::new(key), password_key, clock, logins: Mutex::default() }
    }

    /// Extracts the token from an `Authorization` header value, if its scheme is `Bearer`.
    #[must_use]
    pub fn parse_bearer(header: &[u8]) -> Option<&[u8]> {
        let (scheme, token) = header.split_at_checked(b"Bearer".len())?;
        let is_bearer = scheme.eq_ignore_ascii_case(b"Bearer") && token.first().is_none_or(|byte| *byte == b' ');
        is_bearer.then(|| token.trim_ascii())
    }

    /// Issues a device's token, valid for an hour from `now_ms` (milliseconds since the epoch). Returns `None` if the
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
            sid: None,
        }))
    }

    /// Generates the secret of a lasting session. Returns the session's id and the secret.
    #[must_use]
    pub fn new_session(&self) -> (String, String) {
        let secret = format!("{SECRET_PREFIX}{}", URL_SAFE_NO_PAD.encode(random::<32>()));
        (self.hash_secret(secret.as_bytes()), secret)
    }

    /// The id of the session that has this secret, whether or not it exists. `None` if `bearer` is not a secret.
    #[must_use]
    pub fn session_id(&self, bearer: &[u8]) -> Option<String> {
        bearer.starts_with(SECRET_PREFIX.as_bytes()).then(|| self.hash_secret(bearer))
    }

    /// The hash has a key, so that replacing the key file revokes sessions together with tokens.
    fn hash_secret(&self, secret: &[u8]) -> String {
        let tag = hmac::sign(&self.password_key, secret);
        let prefix = tag.as_ref().first_chunk().expect("invariant: SHA-256 has 32 bytes");
        format!("{:032x}", u128::from_be_bytes(*prefix))
    }

    /// Starts a password login, and issues its first token. The caller must have verified the password itself, or the
    /// secret of the session with the id `session`.
    #[must_use]
    pub fn log_in(&self, login: &SessionLogin, session: Option<String>, now_ms: i64) -> IssuedToken {
        let user = (login.principal.tenant.clone(), login.principal.user.clone());
        let (id, lifetime_ms) = self.logins.lock().start(user.clone(), session, self.clock.monotonic_ms());
        let password_tag = self.password_tag(&login.password_hash);
        self.sign(PasswordLogin { id, user, password_tag }, lifetime_ms, now_ms)
    }

    /// Returns the password login that a token belongs to, or `None` for any other token. Only [`Self::verify`] checks
    /// that the token is still valid.
    #[must_use]
    pub fn password_login(&self, token: &[u8]) -> Option<PasswordLogin> {
        let LoginClaims { sub, ten, pwd, sid, .. } = self.claims(token).ok()?;
        Some(PasswordLogin { id: sid?, user: (ten.as_str().into(), sub.into()), password_tag: pwd })
    }

    /// Extends a password login, and issues another token for it.
    ///
    /// # Errors
    /// [`AuthError::ExpiredToken`] if the login has ended.
    pub fn renew(&self, login: PasswordLogin, now_ms: i64) -> Result<IssuedToken, AuthError> {
        let lifetime_ms = self.logins.lock().renew(&login.user, login.id, self.clock.monotonic_ms());
        Ok(self.sign(login, lifetime_ms.ok_or(AuthError::ExpiredToken)?, now_ms))
    }

    /// Ends a password login, which revokes all of its tokens. Returns the id of its session, if it has one.
    pub fn log_out(&self, login: &PasswordLogin) -> Option<String> {
        self.logins.lock().end(&login.user, login.id)
    }

    /// Ends all logins of a session.
    pub fn log_out_session(&self, tenant: &Tenant, user: &str, session: &str) {
        self.logins.lock().end_session(&(tenant.clone(), user.into()), session);
    }

    fn sign(&self, login: PasswordLogin, lifetime_ms: i64, now_ms: i64) -> IssuedToken {
        let PasswordLogin { id, user: (tenant, user), password_tag } = login;
        let (now_seconds, lifetime_seconds) = (now_ms.div_euclid(1_000), lifetime_ms / 1_000);
        let token = self.codec.sign(&LoginClaims {
            iss: String::new(),
            sub: user.to_string(),
            ten: tenant.to_string(),
            pwd: password_tag,
            iat: now_seconds,
            exp: now_seconds + lifetime_seconds,
            sid: Some(id),
        });
        IssuedToken { token, lifetime_seconds }
    }

    /// Verifies a token and returns its user with the user's current roles.
    ///
    /// # Errors
    /// [`AuthError::ForeignToken`], [`AuthError::ExpiredToken`] and [`AuthError::RevokedToken`].
    /// [`AuthError::BadCredentials`] for an MQTT-only user.
    pub fn verify(&self, token: &[u8], auth: &Authenticator, now_ms: i64) -> Result<Principal, AuthError> {
        let LoginClaims { sub, ten, pwd, iat, exp, sid, .. } = self.claims(token)?;
        let key: UserKey = (ten.as_str().into(), sub.into());
        // An ended login counts as expired and not as wrong credentials: after a restart, the requests of open consoles
        // must not slow down their users' next logins.
        let has_ended = sid.is_some_and(|id| !self.logins.lock().is_active(&key, id, self.clock.monotonic_ms()));
        if has_ended || !is_unexpired(iat, exp, now_ms, &self.clock) {
            return Err(AuthError::ExpiredToken);
        }
        let (tenant, name) = key;
        match auth.user(&tenant, &name) {
            Some(user) if user.is_mqtt_only => Err(AuthError::BadCredentials),
            Some(user) if self.password_tag(&user.hash) == pwd => {
                let password_version = user.password_version;
                Ok(Principal { tenant, user: name, roles: user.roles, password_version, uses_token: true })
            }
            _ => Err(AuthError::RevokedToken),
        }
    }

    fn claims(&self, token: &[u8]) -> Result<LoginClaims, AuthError> {
        let token = str::from_utf8(token).map_err(|_| AuthError::ForeignToken)?;
        self.codec.verify(token).map_err(|_| AuthError::ForeignToken)
    }

    fn password_tag(&self, hash: &StoredHash) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.password_key, hash.text.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::access::passwords::cheap_hash;
    use crate::access::{AccountId, ConsumerClaims, ConsumerTokens, MAX_USER_CHARS, Role, Roles, UserMap, UserRow};

    const NOW_MS: i64 = 1_796_000_000_123;

    fn row(tenant: &str, name: &str, hash: &str, roles: Roles) -> UserRow {
        UserRow {
            id: AccountId::random(),
            tenant: tenant.into(),
            name: name.into(),
            hash: hash.into(),
            roles,
            is_mqtt_only: false,
        }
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
        let ann = Principal { roles, uses_token: true, ..auth.principal(&"edge".into(), "ann").unwrap() };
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
    async fn password_login_lasts_15_minutes_and_is_renewable_for_12_hours() {
        const MINUTE_MS: i64 = 60_000;
        let clock = Clock::manual(NOW_MS);
        let tokens = LoginTokens::new(&SigningKey::ephemeral(), clock.clone());
        let auth = Authenticator::new(UserMap::load([row("edge", "ann", &cheap_hash("x"), Roles::NONE)]).unwrap());
        let error = |issued: &IssuedToken| tokens.verify(issued.token.as_bytes(), &auth, clock.now_ms()).err();
        let renew = |issued: &IssuedToken| {
            tokens.renew(tokens.password_login(issued.token.as_bytes()).unwrap(), clock.now_ms())
        };

        let abandoned = tokens.log_in(&login(&auth, "edge", "ann"), None, NOW_MS);
        let first = tokens.log_in(&login(&auth, "edge", "ann"), None, NOW_MS);
        clock.advance(14 * MINUTE_MS);
        let mut latest = renew(&first).unwrap();
        assert_eq!((error(&first), error(&abandoned)), (None, None));
        clock.advance(MINUTE_MS);
        assert_eq!(error(&first), Some(AuthError::ExpiredToken), "a renewal does not extend earlier tokens");
        assert_eq!(renew(&abandoned).err(), Some(AuthError::ExpiredToken));

        for minute in 15..12 * 60 {
            assert_eq!(error(&latest), None, "minute {minute}");
            latest = renew(&latest).unwrap();
            assert_eq!(latest.lifetime_seconds, (12 * 60 - minute).min(15) * 60);
            clock.advance(MINUTE_MS);
        }
        // Setting the clock back does not extend the login.
        clock.jump(-60 * MINUTE_MS);
        assert_eq!(error(&latest), Some(AuthError::ExpiredToken));
        assert_eq!(renew(&latest).err(), Some(AuthError::ExpiredToken));
    }

    #[tokio::test]
    async fn other_tokens_are_rejected() {
        let key = SigningKey::ephemeral();
        let tokens = LoginTokens::new(&key, Clock::manual(NOW_MS));
        let auth = Authenticator::new(UserMap::load([row("edge", "ann", &cheap_hash("x"), Roles::NONE)]).unwrap());
        let foreign = LoginTokens::new(&SigningKey::ephemeral(), Clock::manual(NOW_MS));
        let foreign = foreign.issue(&login(&auth, "edge", "ann"), "gateway", NOW_MS).unwrap();
        let claims = ConsumerClaims {
            issued_to: None,
            tenant: "edge".into(),
            subscriber: "ann".into(),
            subscription: "ann".into(),
            shared: false,
            non_persistent: false,
        };
        // Rejected even though it is signed with the same key.
        let consumer_token = ConsumerTokens::new(&key, Clock::manual(NOW_MS), Authenticator::new(UserMap::default()))
            .mint(&claims, 60, NOW_MS)
            .unwrap();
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
