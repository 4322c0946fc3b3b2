//! Parses Basic credentials, and finds the user that they name.

use std::sync::Arc;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use tidegate_base::message::Tenant;

use super::passwords::{MAX_PASSWORD_BYTES, dummy_hash, verify};
use super::user_map::{UserMap, UserRecord};
use super::{AuthError, DEFAULT_TENANT, Principal};

pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The unverified credentials from a header.
pub(super) struct Credentials {
    pub(super) tenant: Tenant,
    pub(super) user: Arc<str>,
    password: Vec<u8>,
}

/// Splits a login of the form `[TENANT/]USER` into the tenant and the user name.
pub fn split_login(login: &str) -> (&str, &str) {
    login.split_once('/').unwrap_or((DEFAULT_TENANT, login))
}

/// Like [`split_login`], but also finds a user of the default tenant whose name contains a slash.
pub(super) fn resolve_login<'a>(login: &'a str, users: &UserMap) -> (&'a str, &'a str) {
    let exists = |(tenant, user): (&str, &str)| users.get(&tenant.into(), user).is_some();
    let split = split_login(login);
    let whole = (DEFAULT_TENANT, login);
    if !exists(split) && exists(whole) { whole } else { split }
}

/// Returns the bytes of `LOGIN:PASSWORD` in the value of an `Authorization: Basic` header.
fn decode_basic_bytes(header: &[u8]) -> Option<Vec<u8>> {
    let space = header.iter().position(|byte| *byte == b' ')?;
    let (scheme, encoded) = header.split_at(space);
    if !scheme.eq_ignore_ascii_case(b"basic") {
        return None;
    }
    BASE64.decode(encoded.trim_ascii()).ok()
}

/// Returns the login and the password in the value of an `Authorization: Basic` header.
pub fn decode_basic(header: &[u8]) -> Option<(String, String)> {
    let decoded = decode_basic_bytes(header)?;
    // Python's `requests`, and thus c8y_api, sends Latin-1, while curl sends UTF-8. RFC 7617, section 2, allows both.
    let text =
        String::from_utf8(decoded).unwrap_or_else(|latin_1| latin_1.into_bytes().into_iter().map(char::from).collect());
    let (login, password) = text.split_once(':')?;
    Some((login.to_owned(), password.to_owned()))
}

impl Credentials {
    pub(super) fn parse(header: &[u8], users: &UserMap) -> Option<Self> {
        let credentials = Self::of_mqtt_only_user(header, users).or_else(|| Self::of_other_user(header));
        credentials.filter(|credentials| credentials.password.len() <= MAX_PASSWORD_BYTES)
    }

    /// The password is taken as the bytes that another broker has hashed, and may be empty.
    fn of_mqtt_only_user(header: &[u8], users: &UserMap) -> Option<Self> {
        let decoded = decode_basic_bytes(header)?;
        let mut parts = decoded.splitn(2, |byte| *byte == b':');
        let (tenant, user) = resolve_login(str::from_utf8(parts.next()?).ok()?, users);
        let credentials = Self { tenant: tenant.into(), user: user.into(), password: parts.next()?.to_vec() };
        users.get(&credentials.tenant, user)?.is_mqtt_only.then_some(credentials)
    }

    fn of_other_user(header: &[u8]) -> Option<Self> {
        let (name, password) = decode_basic(header)?;
        let (tenant, user) = split_login(&name);
        if tenant.is_empty() || user.is_empty() || password.is_empty() {
            return None;
        }
        Some(Self { tenant: tenant.into(), user: user.into(), password: password.into_bytes() })
    }

    pub(super) fn verify(self, user: Option<&UserRecord>) -> Result<Principal, AuthError> {
        let fallback_hash;
        let hash = match user {
            Some(user) => &*user.hash,
            None => {
                fallback_hash = dummy_hash();
                &fallback_hash
            }
        };
        match (verify(&self.password, hash), user) {
            (true, Some(user)) => Ok(Principal {
                tenant: self.tenant,
                user: self.user,
                roles: user.roles,
                password_version: user.password_version,
                uses_token: false,
            }),
            _ => Err(AuthError::BadCredentials),
        }
    }
}
